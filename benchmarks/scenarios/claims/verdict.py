"""The sentences with which the scenario `contention` ends."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median

from ...harness import cpu
from ...harness.measure import ROUNDS_MIN, Point, counted, medians, spread, two_digits
from ...harness.workers import WORK
from .distant import COMBINING, JUDGED, ROWS, SKIPPING, WAITING, judged_count

NOTHING_LOST = "No task was lost or claimed twice"


def conclusion(points: Sequence[Point]) -> str:
    """Judge the rounds of the first distant database, or else those of SQLite."""
    distant = [point for point in points if point["worker"] in ROWS]
    judge = _judge_distant if distant else _judge_sqlite
    judged = distant or points
    return judge([point for point in judged if point["database"] == judged[0]["database"]])


def _judge_distant(points: Sequence[Point]) -> str:
    most = judged_count(points)
    crowded = [point for point in points if point["workers"] == most and point["worker"] in JUDGED]
    skipping = _rates(crowded, worker=SKIPPING)
    distance_ms = median(point["round_trip_ms"] for point in crowded)
    return (
        f"With {counted(most, 'worker')} and {points[0]['database']} {two_digits(distance_ms)} ms away, SKIP LOCKED "
        f"{_compare(skipping, _rates(crowded, worker=WAITING), 'FOR UPDATE')}. "
        f"`TaskRepository` {_compare(_rates(crowded, worker=COMBINING), skipping, 'plain SKIP LOCKED')}. "
        f"{_cpu_warning(points, 'Stop other programs, raise --delay-ms or lower --workers')}{NOTHING_LOST}."
    )


def _judge_sqlite(points: Sequence[Point]) -> str:
    slots = max(point["batch"] for point in points if point["worker"] == WORK)
    real = [point for point in points if point["worker"] == WORK and point["batch"] == slots]
    fewest = min(point["workers"] for point in real)
    most = max(point["workers"] for point in real)
    rates = _rates(real, workers=most)
    speed = f"finished {two_digits(median(rates))} tasks a second"
    if fewest < most:
        speed = _compare(rates, _rates(real, workers=fewest), f"with {fewest}")
    waiting_percent = median(point["lock_wait_percent"] for point in real if point["workers"] == most)
    return (
        f"With {counted(most, 'worker')} on SQLite, `recovery work` {speed}. "
        f"SQLite has one write lock, and waiting for it took {waiting_percent:.0f}% of the time in transactions. "
        f"{_cpu_warning(points, 'Stop other programs, or lower --processes')}{NOTHING_LOST}."
    )


def _cpu_warning(points: Sequence[Point], remedy: str) -> str:
    """Return sentences that say where the CPU limited competing workers, or nothing if it did not."""
    if counts := sorted({row["workers"] for row in medians(points) if cpu.is_limited(row)} - {1}):
        return (
            f"The CPU limited the rates marked * (workers: {', '.join(map(str, counts))}), so they say little "
            f"about locks. {remedy}. "
        )
    if not any("cpu_percent" in point for point in points):
        return "The machine's load is unknown, so the CPU may have limited the rates. Install psutil to see it. "
    return ""


def _compare(rates: Sequence[float], other_rates: Sequence[float], other: str) -> str:
    """Say how the rates relate to the others. A difference is real only if it is larger than the spread of both."""
    ratio = median(rates) / median(other_rates)
    factor = two_digits(ratio)
    rounds = min(len(rates), len(other_rates))
    if rounds < ROUNDS_MIN:
        return (
            f"ran {factor} times as fast as {other}, "
            f"but it takes {ROUNDS_MIN} rounds (--rounds) to tell a difference from noise"
        )
    do_overlap = min(rates) <= max(other_rates) and min(other_rates) <= max(rates)
    if do_overlap or abs(median(rates) - median(other_rates)) <= max(spread(rates), spread(other_rates)):
        return f"was neither clearly faster nor slower than {other}: the gap is within the spread of {rounds} rounds"
    if 1 < ratio < 1.1:
        return f"was {ratio - 1:.0%} faster than {other}"
    return f"was {factor} times as fast as {other}" if ratio > 1 else f"was {1 - ratio:.0%} slower than {other}"


def _rates(points: Sequence[Point], **wanted: object) -> list[float]:
    return [point["tasks_per_second"] for point in points if wanted.items() <= point.items()]
