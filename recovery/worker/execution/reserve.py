"""Holds the tasks that a worker has claimed beyond its free slots, because it has `prefetch=` (clause 4.50)."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from typing import Final

from recovery.model.exchange import WAITING_ATTEMPTS_MIN, PrefetchDemand
from recovery.worker.execution.attempt import WAIT_SECONDS_MAX, Attempt
from recovery.worker.execution.callees import Callee

STORE_SECONDS: Final = 0.04
"""How long the slots go on with tasks from a reserve before their successes are stored."""


class Reserve:
    """The claimed tasks that wait for one group of slots. Callers must hold the scheduler's lock."""

    def __init__(self, size: int, callees: Iterable[Callee]) -> None:
        self.size = size
        # A task that has the default of three attempts gets its function's lower number only when it begins.
        has_fewer = any((callee.max_attempts or math.inf) < WAITING_ATTEMPTS_MIN for callee in callees)
        self._attempts_min = WAITING_ATTEMPTS_MIN + has_fewer
        self.tasks: deque[Attempt] = deque()
        self._has_moved = False
        """Whether a task has begun since the last claim. If all slots are stuck, other workers should get the tasks."""

    def demand(self, queues: tuple[str, ...], free: int) -> PrefetchDemand | None:
        """Return the demand that fills the free slots and this reserve, or None if the reserve needs no tasks."""
        if not (self.size and (free or self._has_moved)) or len(self.tasks) > self.size // 2:
            return None
        self._has_moved = False
        return PrefetchDemand(queues, free + self.size - len(self.tasks), free, self._attempts_min)

    def add(self, attempt: Attempt) -> None:
        """Keep a task until a slot is free."""
        attempt.wait_for_call()
        self.tasks.append(attempt)

    def take_next(self, now: float) -> Attempt:
        """Remove the oldest task, which is about to begin."""
        self._has_moved = True
        attempt = self.tasks.popleft()
        attempt.leave_reserve(now)
        return attempt

    def late_at(self) -> float:
        """Return when the tasks must be given back, or infinity if there are none."""
        return self.tasks[0].began_at + WAIT_SECONDS_MAX if self.tasks else math.inf

    def take_all(self) -> list[Attempt]:
        """Remove all tasks in order to give them back."""
        self._has_moved = False
        tasks = list(self.tasks)
        self.tasks.clear()
        return tasks
