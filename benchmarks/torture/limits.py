"""Whether a limited queue has kept its limits, judged by the times of all claims that its tables know."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate
from typing import NamedTuple

from recovery.testing import Violation
from recovery.testing.tables import QueueRows, Row

ROUNDING_SECONDS = 0.001


class Limits(NamedTuple):
    """The limits of a queue: starts per second, tasks at a time, and tasks of one tenant at a time."""

    queue: str
    per_second: int
    running: int
    per_tenant: int | None = None


class Span(NamedTuple):
    """When a claim began, and when its end was stored."""

    began_at: float
    ended_at: float


def starts(rows: QueueRows, queue: str, tenant: str | None = None) -> list[Span]:
    """Return the claims on the tasks of a queue, or of one of its tenants, in order. Leave out possible resumes."""
    claims: dict[int, dict[int, Row]] = defaultdict(dict)
    numbers = {task["number"] for task in rows.tasks if task["queue"] == queue and tenant in (None, task["tenant"])}
    for row in (*rows.tasks, *(entry for entry in rows.journal if entry["subject"] == "task")):
        if row["number"] in numbers and row["claimed_at"] is not None:
            claims[row["number"]][row["fence"]] = row  # The journal knows better when an attempt has ended.
    spans = []
    for by_fence in claims.values():
        for fence, claim in by_fence.items():
            before = by_fence.get(fence - 1, {})
            if before.get("kind") not in ("lease_expired", "resumed") or before["owner"] != claim["owner"]:
                spans.append(Span(claim["claimed_at"], claim["ended_at"] or math.inf))
    return sorted(spans)


def violations(rows: QueueRows, limits: Limits) -> Iterator[Violation]:
    """Yield what breaks clause 17.2, 17.4 or 17.10."""
    spans = starts(rows, limits.queue)
    subject = f"queue {limits.queue}"
    yield from _too_many(spans, limits.running, subject)
    if limits.per_tenant is not None:
        for tenant in sorted({task["tenant"] for task in rows.tasks} - {None}):
            yield from _too_many(starts(rows, limits.queue, tenant), limits.per_tenant, f"tenant {tenant}")
    leads = [place / limits.per_second - span.began_at for place, span in enumerate(spans)]
    most_seconds = max((lead - least for lead, least in zip(leads, accumulate(leads, min), strict=True)), default=0.0)
    if most_seconds > 1 - 1 / limits.per_second + ROUNDING_SECONDS:
        yield Violation("limits hold", subject, f"its starts were {most_seconds:.3f} s ahead of its rate")


def _too_many(spans: list[Span], limit: int, subject: str) -> Iterator[Violation]:
    changes = sorted([*((span.began_at, 1) for span in spans), *((span.ended_at, -1) for span in spans)])
    if (most := max(accumulate(change for _, change in changes), default=0)) > limit:
        yield Violation("limits hold", subject, f"{most} claims were valid at a time, and {limit} are allowed")
