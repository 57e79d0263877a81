"""Detect whether a backlog keeps growing, as opposed to staying level or draining (contract clause 8.14).

Tasks may arrive in batches, with the backlog shrinking in between, so the last minute alone is not a reliable guide.
Instead, a backlog counts as growing if its size keeps reaching new highs.
"""

from __future__ import annotations

import math
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

STEP_SECONDS: Final = 15
DAY_STEPS: Final = 24 * 3_600 // STEP_SECONDS
STEPS_MAX: Final = 14 * DAY_STEPS
WAITS_COVERED: Final = 4
"""The length of a backlog's history, as a multiple of the oldest task's waiting time.

This makes the history long enough to include several batches, even if they arrive only once a night.
"""
MINUTE_STEPS: Final = 60 // STEP_SECONDS
GROWTH_STEPS_MIN: Final = 2 * MINUTE_STEPS - 1
GAP_FACTOR: Final = 1.5
"""The multiplier for the longest gap between two consecutive highs in a backlog's size.

The product is both the minimum duration of growth, and the time without a new high after which growth has stopped.
"""
NOISE_FACTOR: Final = 2
"""The threshold for random fluctuation. While n tasks start, growth of up to `NOISE_FACTOR * sqrt(n)` is ignored."""


class Growth(NamedTuple):
    """The rates, in tasks per second, at which tasks arrived and started while a backlog was growing."""

    arrival_rate: float
    start_rate: float


class BacklogHistory:
    """A time series of how many tasks joined and left a backlog, used to tell whether it is growing.

    Each list has one count per `STEP_SECONDS`, oldest first, and covers at least a day.
    """

    def __init__(self, oldest_wait_seconds: float) -> None:
        self.steps = min(max(DAY_STEPS, math.ceil(WAITS_COVERED * oldest_wait_seconds / STEP_SECONDS)), STEPS_MAX)
        self.arrived = [0.0] * self.steps
        self.started = [0.0] * self.steps
        self.dropped = [0.0] * self.steps
        """For each time step, the number of tasks that expired or were cancelled while waiting."""
        self.is_estimate = False
        self.rounding_steps = 0
        """How many time steps a count may be too early, because its times were rounded."""
        self.reliable_steps = self.steps
        """The number of most recent time steps whose data is complete enough to analyze."""

    def add(self, count: float, arrival_age: int, start_age: int | None, *, was_dropped: bool = False) -> None:
        """Record how long ago `count` tasks joined the backlog, and how long ago they left it.

        Both ages are in units of `STEP_SECONDS`. `start_age` is None if the tasks are still waiting.
        """
        self.arrived[self._position(max(arrival_age, start_age or 0))] += count
        if start_age is not None:
            (self.dropped if was_dropped else self.started)[self._position(start_age)] += count

    def limit_to(self, seconds: float) -> None:
        """Use only the last `seconds` of this history. Call this if the older counts are incomplete."""
        self.reliable_steps = min(self.reliable_steps, max(1, int(seconds // STEP_SECONDS)))

    def _position(self, age: int) -> int:
        return self.steps - 1 - min(max(age, 0), self.steps - 1)

    def start_rate(self, seconds: float, extra_starts: int = 0) -> float:
        """Return the average number of tasks started per second during a recent period."""
        steps = min(math.ceil(seconds / STEP_SECONDS), self.reliable_steps)
        return (sum(self.started[-steps:]) + extra_starts) / (steps * STEP_SECONDS)

    def serving_rate(self, seconds: float, extra_starts: int) -> float:
        """Estimate how many tasks the workers start per second, from the last `seconds` of history.

        Unlike `start_rate`, this leaves out the time before the first task started.
        """
        steps = min(math.ceil(seconds / STEP_SECONDS), self.reliable_steps)
        # Measure from the first start, because there may have been no workers before it.
        first_age = next((age for age in reversed(range(steps)) if self.started[self._position(age)]), steps)
        return self.start_rate(max(MINUTE_STEPS, first_age + 1) * STEP_SECONDS, extra_starts)

    def growth(self) -> Growth | None:
        """If the backlog keeps growing, return how fast tasks arrive and how fast workers start them."""
        flows = zip(self.arrived, self.started, self.dropped, strict=True)
        sizes = list(accumulate(arrived - started - dropped for arrived, started, dropped in flows))
        reliable = range(self.steps - self.reliable_steps, self.steps)
        earliest = next((step for step in reversed(reliable) if sizes[step] < self.started[step] + 0.5), reliable[0])
        length = 2 * MINUTE_STEPS
        # Examine increasingly long periods, going back at most to the last time that the workers had caught up.
        while True:
            length *= 2
            begin = max(earliest, self.steps - length)
            growth = self._growth_since(begin, sizes)
            if growth is not None or begin == earliest:
                return growth

    def _growth_since(self, begin: int, sizes: list[float]) -> Growth | None:
        highs = _new_highs(sizes, begin)
        if len(highs) < 3:  # Two batches can overlap by chance.
            return None
        first = highs[0]
        last = highs[-1]
        middle = min(highs[1:-1], key=lambda step: abs(2 * step - first - last))
        patience = GAP_FACTOR * max(later - earlier for earlier, later in pairwise(highs))
        has_lasted = last - first >= max(patience, GROWTH_STEPS_MIN) + self.rounding_steps
        steps_since = self.steps - 1 - last
        # Counts that come from a sample fluctuate more, so a growing backlog can look level for a minute.
        patience_min = 2 * MINUTE_STEPS if self.is_estimate else MINUTE_STEPS
        has_stopped = steps_since > max(patience, patience_min) or sizes[-1] < min(sizes[middle:last])
        if has_stopped or not has_lasted:
            return None
        for earlier, later in ((first, middle), (middle, last)):
            noise = NOISE_FACTOR * math.sqrt(sum(self.started[earlier + 1 : later + 1]))
            if sizes[later] - sizes[earlier] <= noise:
                return None
        arrival_rate = sum(self.arrived[first + 1 : last + 1]) / ((last - first) * STEP_SECONDS)
        later_starts = sum(self.started[last + 1 :])
        needed_starts = arrival_rate * max(steps_since, MINUTE_STEPS) * STEP_SECONDS
        if later_starts - NOISE_FACTOR * math.sqrt(later_starts) > needed_starts:
            return None  # Since the last high, the workers have become fast enough.
        start_rate = self.start_rate((self.steps - 1 - first) * STEP_SECONDS)
        return Growth(arrival_rate, start_rate) if start_rate < arrival_rate else None


def _new_highs(sizes: list[float], begin: int) -> list[int]:
    """Return the positions in a time series at which the backlog's size reached a new maximum."""
    highs = [begin]
    for step in range(begin + 1, len(sizes)):
        if sizes[step] > sizes[highs[-1]] + 0.5:
            highs.append(step)
    return highs[1:]
