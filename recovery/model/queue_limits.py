"""The rate, concurrency and backlog limits of a queue (section 17 of the contract)."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, NamedTuple

from recovery.model.access.rates import parse_rate

RUNNING_MAX: Final = 10_000
BACKLOG_MAX: Final = 1_000_000_000
HOLD_SECONDS_MAX: Final = 3_600.0


class Unchanged(Enum):
    """Marks that `Queue.limit` was called without a limit, which then stays. None would remove it."""

    UNCHANGED = "unchanged"


UNCHANGED: Final = Unchanged.UNCHANGED


@dataclass(frozen=True, slots=True)
class TenantPause:
    """A stored pause of one tenant.

    `until` is the end of a pause that a handler has asked for. It is None for an operator's, which `unpause` ends.
    """

    tenant: str
    until: float | None
    by: str | None
    why: str | None = field(repr=False)

    def describe(self, now: float) -> str:
        """Say who has paused the tenant and why, as in `paused by ada: revoked key`."""
        if self.until is not None:
            text = f"paused by a handler for {math.ceil(max(0.0, self.until - now))} s more"
        else:
            text = f"paused by {self.by}" if self.by else "paused"
        return f"{text}: {self.why}" if self.why else text


@dataclass(frozen=True, slots=True)
class QueueLimit:
    """The limits of a queue, as set by `Queue.limit`.

    - `held_until`: set while a handler has paused the queue for all workers, by raising `Postponed(everywhere=True)`.
    - `reason`: set if a limit keeps the waiting tasks from starting, and says why.
    - `paused_tenants`: the tenants that an operator or a handler has paused, sorted by name.
    """

    rate: str | None = None
    running: int | None = None
    fair: bool = False
    held_until: float | None = None
    reason: str | None = field(default=None, repr=False)
    backlog: int | None = None
    per_tenant: int | None = None
    paused_tenants: tuple[TenantPause, ...] = field(default=(), kw_only=True, repr=False, compare=False)

    def operators_pauses(self) -> dict[str, TenantPause]:
        """Return the pauses that last until `unpause`, by tenant."""
        return {pause.tenant: pause for pause in self.paused_tenants if pause.until is None}

    def __str__(self) -> str:
        turns = f"{self.per_tenant} at a time for each tenant" if self.per_tenant else self.fair and "keys take turns"
        limits = [self.rate, self.running and f"{self.running} at a time", turns]
        limits.append(self.backlog and f"a backlog of {self.backlog:,}")
        return ", ".join(text for text in limits if text) or "none"


class Pace(NamedTuple):
    """A queue's rate limit, expressed as an interval between task starts and a burst size.

    `burst` is the number of tasks that may start at once after the queue has been idle.
    """

    interval_seconds: float
    burst: int

    @classmethod
    def of(cls, rate: str) -> Pace:
        """Parse a rate such as `600/minute`. Raise InvalidEnvelope if the text is not a valid rate."""
        count, seconds = parse_rate(rate)
        return cls(seconds / count, max(1, count // seconds))

    def first_start(self, next_at: float | None, now: float) -> float:
        """Return the earliest time at which the rate limit allows the next task to start.

        The time is in the past if the queue has unused burst capacity.
        """
        if next_at is not None and next_at > now + self.interval_seconds + 1:
            return now  # The clock was set back. Do not stall the queue until the clock catches up.
        return max(-math.inf if next_at is None else next_at, now - (self.burst - 1) * self.interval_seconds)

    def starts(self, next_at: float | None, now: float) -> int:
        """Return how many tasks the rate limit allows to start now."""
        saved_seconds = now - self.first_start(next_at, now) + 1e-6  # Allow for the rounding error of float timestamps.
        return max(0, min(self.burst, math.floor(saved_seconds / self.interval_seconds) + 1))
