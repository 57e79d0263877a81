"""What all scenarios share: their sizes, the form of a result, and progress on standard error."""

from __future__ import annotations

import math
import sys
import textwrap
import time
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median
from typing import Any, TypeVar

Point = dict[str, Any]
"""One result. Text and whole numbers say what was measured, every float is a measured value."""
STAGES = ("receive", "claim", "finish", "claim_reply", "accept", "settle")
"""The calls on the way of a message. A point of `end-to-end` has the time of each."""
TURNS = 5
"""How often two things take turns in one round, for their ratio."""
ROUNDS_MIN = 3
"""The spread of fewer rounds says too little about the noise."""
COLUMNS = 80
ONE_TRANSACTION = " (1 tx)"
"""Ends the name of a loop that finishes a task and claims the next in one transaction."""
DISTANT_WORK = "real recovery work"
LABELS = {
    "loop": "Queue",
    DISTANT_WORK: "recovery work",
    "real TaskRepository": "TaskRepository",
    f"real TaskRepository{ONE_TRANSACTION}": f"TaskRepository{ONE_TRANSACTION}",
}
"""What people see instead of a name that programs rely on in the JSON."""

R = TypeVar("R")

_started = time.monotonic()
is_quiet = False


@dataclass(frozen=True)
class Release:
    """The sources of another release, and its name in the report."""

    name: str
    folder: Path


@dataclass(frozen=True)
class Sizes:
    """How much is measured, and which rows of a comparison."""

    processes: tuple[int, ...] = (1, 2, 4, 8)
    workers: tuple[int, ...] = (1, 8, 32, 64)
    delay_ms: int = 5
    tasks: int = 2000
    rows: int = 100_000
    only: tuple[str, ...] = ()
    earlier: Release | None = None
    batches: tuple[int, ...] = (1, 100)
    threads: int = 1
    seconds: float | None = None
    payload_bytes: int = 0
    slots: tuple[int, ...] = (10,)
    shapes: tuple[str, ...] = ()
    minutes: float = 20.0
    rate: int | None = None
    holds_snapshot: bool = False
    uses_keep: bool = False
    is_small: bool = False
    """Whether this is the small run of `contention`, which leaves out most rows."""
    has_rounds: bool = False
    """Whether `--rounds` was given."""
    round: int = 0
    """Which of the `--rounds` this is."""

    def limited(self, workers_max: int) -> Sizes:
        """Return these sizes with at most so many loops in all processes together."""
        threads = min(self.threads, workers_max)
        processes = (min(count, workers_max // threads) for count in self.processes)
        return replace(self, threads=threads, processes=tuple(dict.fromkeys(processes)))


def say(text: str) -> None:
    """Print a line of progress with the seconds since the start."""
    if not is_quiet:
        clock = f"{time.monotonic() - _started:4.0f} s  "
        lines = textwrap.fill(text, COLUMNS, initial_indent=clock, subsequent_indent=" " * len(clock))
        print(lines, file=sys.stderr, flush=True)


def in_turns(*measurements: Callable[[], R]) -> Iterator[list[R]]:
    """The results of each turn. The order changes, so that a machine that slows down favours none of them."""
    for turn in range(TURNS):
        order = -1 if turn % 2 else 1
        yield [measure() for measure in measurements[::order]][::order]


def two_digits(value: float) -> str:
    """A measured value with two significant digits, and at most two decimals.

    Rounds often differ by a tenth, so a third digit would be noise.
    """
    rounded = float(f"{value:.2g}")
    if abs(rounded) >= 10:
        return f"{rounded:,.0f}"
    return f"{value:.1f}" if abs(rounded) >= 1 else f"{value:.2f}"


def counted(count: int, noun: str) -> str:
    """Return the count with its noun, in the singular or the plural."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


class Marked(float):
    """A measured value that a table shows with an asterisk."""


def cell(value: object) -> str:
    """A value as it stands in a table. A count has no decimals."""
    if isinstance(value, Marked):
        return f"{cell(float(value))}*"
    if isinstance(value, float):
        return two_digits(value).partition(".")[0] if value.is_integer() else two_digits(value)
    if value is None:
        return ""
    return f"{value:,}" if isinstance(value, int) else LABELS.get(str(value), str(value))


def percentile_ms(seconds: Iterable[float], percent: float) -> float:
    """The duration, in milliseconds, that so many percent did not exceed."""
    ordered = sorted(seconds)
    return 1000 * ordered[math.ceil(percent / 100 * len(ordered)) - 1]


def spread(values: Sequence[float]) -> float:
    """The gap between the highest value and the lowest."""
    return max(values) - min(values)


def medians(points: Iterable[Point]) -> list[Point]:
    """Join the rounds: points that measured the same thing become one, with the median of each value."""
    return [_median_point(rounds) for rounds in _rounds_of_each(points)]


def medians_with_spread(points: Iterable[Point]) -> list[Point]:
    """Join the rounds. A point with several also gets the spread of their rates, as a share of the median."""
    joined = []
    for rounds in _rounds_of_each(points):
        point = _median_point(rounds)
        if len(rounds) > 1:
            rates = [own["tasks_per_second"] for own in rounds]
            point = with_column(point, "spread_percent", 100 * spread(rates) / median(rates), after="tasks_per_second")
        joined.append(point)
    return joined


def with_column(point: Point, name: str, value: float, *, after: str) -> Point:
    """The point with one more value, which stands after another column."""
    leading = list(point)[: list(point).index(after) + 1]
    return {column: point[column] for column in leading} | {name: value} | point


def _rounds_of_each(points: Iterable[Point]) -> Iterable[list[Point]]:
    groups: dict[tuple[Any, ...], list[Point]] = {}
    for point in points:
        groups.setdefault(tuple(value for value in point.values() if not isinstance(value, float)), []).append(point)
    return groups.values()


def _median_point(rounds: list[Point]) -> Point:
    return {
        name: median(point[name] for point in rounds if name in point) if isinstance(value, float) else value
        for name, value in ChainMap(*sorted(rounds, key=len)).items()
    }
