"""Holds the tasks that a worker has claimed beyond its free slots, because it has `prefetch=` (clause 4.50)."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from typing import Final

from recovery.model.exchange import WAITING_ATTEMPTS_MIN, PrefetchDemand, may_wait
from recovery.worker.execution.attempt import WAIT_SECONDS_MAX, Attempt
from recovery.worker.execution.callees import Callee

STORE_SECONDS: Final = 0.04
"""How long the slots go on with tasks from a reserve before their successes are stored."""


class Reserve:
    """The claimed tasks that wait for one group of slots. Callers must hold the scheduler's lock."""

    def __init__(self, size: int, slot_count: int, callees: Iterable[Callee]) -> None:
        self._slot_count = slot_count
        self.size = size
        # A task that has the default of three attempts gets its function's lower number only when it begins.
        has_fewer = any((callee.max_attempts or math.inf) < WAITING_ATTEMPTS_MIN for callee in callees)
        self._attempts_min = WAITING_ATTEMPTS_MIN + has_fewer
        self.tasks: deque[Attempt] = deque()
        self.pays_off = False
        """Whether tasks like the last one may wait here, and are quick enough to share an exchange."""
        self._wanted = 0
        """How many tasks the next claim fills this up to. A worker that is idle or stuck leaves them to others."""

    def notice_end(self, attempt: Attempt, now: float) -> None:
        """Let the next claim ask for as many tasks like this one as the slots could begin in time."""
        claim = attempt.claim
        seconds = max(now - attempt.began_at, 1e-6) / self._slot_count
        shares_exchange = 2 * seconds <= STORE_SECONDS
        self.pays_off = shares_exchange and may_wait(claim, claim.attempt, claim.lease_until, self._attempts_min)
        self._wanted = min(self.size, int(WAIT_SECONDS_MAX / 2 / seconds)) if self.pays_off else 0

    def drop_demand(self) -> None:
        """Prefetch nothing until another task has ended."""
        self._wanted = 0

    def take_demand(self, queues: tuple[str, ...], free: int) -> PrefetchDemand | None:
        """Return the demand that fills the free slots and this reserve, once. None means that it needs no tasks."""
        wanted = self._wanted
        self.drop_demand()
        if not wanted or len(self.tasks) > wanted // 2:
            return None
        return PrefetchDemand(queues, free + wanted - len(self.tasks), free, self._attempts_min)

    def add(self, attempt: Attempt) -> None:
        """Keep a task until a slot is free."""
        attempt.wait_for_call()
        self.tasks.append(attempt)

    def take_next(self, now: float) -> Attempt:
        """Remove the oldest task, which is about to begin."""
        attempt = self.tasks.popleft()
        attempt.leave_reserve(now)
        return attempt

    def late_at(self) -> float:
        """Return when the tasks must be given back, or infinity if there are none."""
        return self.tasks[0].began_at + WAIT_SECONDS_MAX if self.tasks else math.inf

    def take_all(self) -> list[Attempt]:
        """Remove all tasks in order to give them back."""
        self.drop_demand()
        tasks = list(self.tasks)
        self.tasks.clear()
        return tasks
