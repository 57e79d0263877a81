"""The throughput of 8, 32 and 64 processes, each of which sends one task after the other.

Each measurement lasts 3 seconds, after every process has sent its first task. The ratio compares a rate with that of
the first row in the same round. Fairness is the smallest process's share of the tasks, divided by the largest.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from threading import Barrier

from ..harness.databases import Database, Tables
from ..harness.measure import Point, Sizes, percentile_ms, say
from ..harness.workers import START_SECONDS_MAX, TasksWrong, processes_together

PROCESSES = (8, 32, 64)
SECONDS = 3.0


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure each number of processes, with new tables for each. The order changes from round to round."""
    counts = sizes.processes[:: -1 if sizes.round % 2 else 1]
    figures = {count: _measure(database, count, sizes.seconds or SECONDS) for count in counts}
    for count in sizes.processes:
        ratio = figures[count]["tasks_sent_per_second"] / figures[sizes.processes[0]]["tasks_sent_per_second"]
        yield {"database": database.name, "processes": count, "ratio": ratio, **figures[count]}


def _measure(database: Database, count: int, seconds: float) -> dict[str, float]:
    with database.new_tables() as tables:
        by_process = processes_together(count, _send, tables, seconds)
        durations = [ended - started for calls in by_process for started, ended in calls]
        with tables.queue() as queue:
            if (lost := len(durations) + count - queue.counts().open["pending"]) != 0:
                raise TasksWrong(f"{lost:,} of {len(durations):,} tasks were lost.")
    elapsed = max(calls[-1][1] for calls in by_process) - min(calls[0][0] for calls in by_process)
    say(f"{database.name}, {count} processes: {len(durations) / elapsed:,.0f} tasks/s")
    return {
        "tasks_sent_per_second": len(durations) / elapsed,
        "send_p99_ms": percentile_ms(durations, 99),
        "send_max_ms": percentile_ms(durations, 100),
        "fairness": min(map(len, by_process)) / max(map(len, by_process)),
    }


def _send(barrier: Barrier, tables: Tables, seconds: float) -> list[tuple[float, float]]:
    """Return when each timed call began and ended."""
    calls: list[tuple[float, float]] = []
    with tables.queue() as queue:
        queue.send("default", {"number": -1})
        barrier.wait(START_SECONDS_MAX)
        until = time.monotonic() + seconds
        while not calls or calls[-1][1] < until:
            started = time.monotonic()
            queue.send("default", {"number": len(calls)})
            calls.append((started, time.monotonic()))
        barrier.wait(START_SECONDS_MAX)  # A process that exits would take CPU time from those that still send.
    return calls
