"""Tell a backlog that keeps growing from one that is level or drains (clause 8.14).

A backlog may grow by batches and shrink in between, so the last minute says little. What counts is that it keeps
reaching new highs.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

STEP_SECONDS: Final = 15
STEPS: Final = 24 * 3_600 // STEP_SECONDS
MINUTE_STEPS: Final = 60 // STEP_SECONDS
GROWTH_STEPS_MIN: Final = 2 * MINUTE_STEPS - 1
GAP_FACTOR: Final = 1.5
"""Growth must have lasted this many times the longest gap between two highs, and has stopped after a gap that long."""
NOISE_FACTOR: Final = 2
"""While n tasks start, a backlog can grow by this many times the square root of n by chance."""


class Growth(NamedTuple):
    """How many tasks arrived and started each second while a backlog grew."""

    arrival_rate: float
    start_rate: float


@dataclass(slots=True)
class History:
    """How many tasks joined and left a backlog in each step of the last day, oldest first."""

    arrived: list[float] = field(default_factory=lambda: [0.0] * STEPS)
    started: list[float] = field(default_factory=lambda: [0.0] * STEPS)
    is_estimate: bool = False

    def add(self, count: float, arrival_age: int, start_age: int | None) -> None:
        """Record tasks that arrived and started so many steps ago. `start_age` is None if they still wait."""
        self.arrived[_position(max(arrival_age, start_age or 0))] += count
        if start_age is not None:
            self.started[_position(start_age)] += count

    def start_rate(self, seconds: float, extra_starts: int = 0) -> float:
        """Return the starts a second over about that many of the last seconds."""
        steps = min(math.ceil(seconds / STEP_SECONDS), STEPS)
        return (sum(self.started[-steps:]) + extra_starts) / (steps * STEP_SECONDS)

    def growth(self) -> Growth | None:
        """Look for growth in ever longer periods, back to the last time that the workers had caught up."""
        sizes = list(accumulate(arrived - started for arrived, started in zip(self.arrived, self.started, strict=True)))
        caught_up = next((step for step in reversed(range(STEPS)) if sizes[step] < self.started[step] + 0.5), 0)
        length = 2 * MINUTE_STEPS
        while True:
            length *= 2
            begin = max(caught_up, STEPS - length)
            growth = self._growth_since(begin, sizes)
            if growth is not None or begin == caught_up:
                return growth

    def _growth_since(self, begin: int, sizes: list[float]) -> Growth | None:
        highs = _new_highs(sizes, begin)
        if len(highs) < 3:  # Two batches can overlap by chance.
            return None
        first = highs[0]
        last = highs[-1]
        middle = min(highs[1:-1], key=lambda step: abs(2 * step - first - last))
        patience = GAP_FACTOR * max(later - earlier for earlier, later in pairwise(highs))
        has_lasted = last - first >= max(patience, GROWTH_STEPS_MIN)
        has_stopped = STEPS - 1 - last > max(patience, MINUTE_STEPS) or sizes[-1] < min(sizes[middle:last])
        if has_stopped or not has_lasted:
            return None
        for earlier, later in ((first, middle), (middle, last)):
            noise = NOISE_FACTOR * math.sqrt(sum(self.started[earlier + 1 : later + 1]))
            if sizes[later] - sizes[earlier] <= noise:
                return None
        period = slice(first + 1, last + 1)
        seconds = (last - first) * STEP_SECONDS
        return Growth(sum(self.arrived[period]) / seconds, sum(self.started[period]) / seconds)


def _position(age: int) -> int:
    return STEPS - 1 - min(max(age, 0), STEPS - 1)


def _new_highs(sizes: list[float], begin: int) -> list[int]:
    """Return the steps after `begin` in which the backlog was larger than ever since."""
    highs = [begin]
    for step in range(begin + 1, STEPS):
        if sizes[step] > sizes[highs[-1]] + 0.5:
            highs.append(step)
    return highs[1:]
