"""Warns, with the cause, if tasks are waiting but the calls of a function stay far below its `batch` (clause 4.43)."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from recovery.errors import RecoveryError
from recovery.model.inputs.new_limits import start_limits_of
from recovery.model.messages import FUNCTION_KEY, Claim
from recovery.queue import Queue
from recovery.storage.log import warn_once
from recovery.worker.execution.attempt import Attempt
from recovery.worker.execution.callees import Callee

SMALL_SHARE: Final = 1 / 4
SMALL_CLAIMS_MAX: Final = 5
SMALL: Final = "Tasks of {name} are waiting, but its calls stay far below batch={batch}, because {cause}"
LIMITED: Final = (
    "the queue's limit ({limit}) counts tasks, not calls. Raise or remove it. To limit the requests to a provider, "
    "use few slots and Postponed."
)
DIFFERS: Final = "their argument {argument!r} differs. Put that value inside the items, and pass a tenant with using()."


class SmallCalls:
    """Watches the claims for one function."""

    def __init__(self, queue: Queue, callee: Callee) -> None:
        self._queue = queue
        self._callee = callee
        self._small_items = SMALL_SHARE * (callee.batch or 0)
        self._claimed_at = -math.inf
        self._limited_claims = 0
        self._has_read_limit = False
        self._has_warned = False

    def notice(self, groups: Sequence[Sequence[Attempt]], *, is_cut_by_limit: bool) -> None:
        """Look at the calls that one claim has yielded."""
        if self._has_warned or not groups:
            return
        sizes = [sum(attempt.item_count or 0 for attempt in group) for group in groups]
        first = groups[0][0].claim
        was_left_behind = first.available_at < self._claimed_at and first.key is None
        self._claimed_at = first.lease_until - self._queue.settings.lease_seconds
        is_held_back = is_cut_by_limit and was_left_behind and sum(sizes) <= self._small_items
        self._limited_claims = self._limited_claims + 1 if is_held_back else 0
        if self._limited_claims >= SMALL_CLAIMS_MAX and not self._has_read_limit:
            self._has_read_limit = True  # That counts the tasks of all queues, so it is done only once.
            if (limit := self._reached_limit(first.queue)) is not None:
                self._warn(LIMITED.format(limit=limit))
        elif max(sizes) <= self._small_items <= sum(sizes) / 2:
            argument = self._differing_argument([group[0].claim for group in groups if group[0].item_count])
            if argument is not None:
                self._warn(DIFFERS.format(argument=argument))

    def _differing_argument(self, claims: Sequence[Claim]) -> str | None:
        """Return the argument with the most values, if that explains at least half of these calls."""
        values = {(name, repr(value)) for claim in claims for name, value in claim.payload.items()}
        counts = Counter(name for name, _ in values if name not in (FUNCTION_KEY, self._callee.list_name))
        name = max(sorted(counts), key=counts.__getitem__, default=None)
        return name if name is not None and counts[name] >= max(2, len(claims) / 2) else None

    def _reached_limit(self, queue: str) -> str | None:
        """Describe the queue's limits, or return None if they keep no task waiting."""
        with suppress(RecoveryError):
            for status in self._queue.queues(with_ended=False):
                if status.queue == queue:
                    # Without a limit, the claims were cut short by the size of their payloads.
                    if (limit := status.limit) is None or limit.reason is None:
                        return None
                    values = start_limits_of(limit)
                    return ", ".join(f"{name}={value}" for name, value in values.items() if name != "fair")
        return "rate, running or per_tenant"

    def _warn(self, cause: str) -> None:
        self._has_warned = True
        warn_once(SMALL.format(name=self._callee.name, batch=self._callee.batch, cause=cause))
