"""A long run at a steady rate, by default a third of the peak: one sender, and one `recovery work` with 500 slots.

On PostgreSQL, the peak is the worker's. On SQLite, sending and deleting need the same write lock as the worker, so the
peak counts the time of all three.

The benchmark ages ended tasks past the retention with SQL, and the worker's own purge deletes them. Each row is a
thirtieth of the run, with the most rows that `tasks` had in it. The wait is the time from `send` to the claim. The
stored size includes indexes, and SQLite's write-ahead log. With `--snapshot`, another transaction holds its snapshot
for the middle third of the run, as a long report would. With `--keep`, nothing is aged: the tasks are sent with
`keep="1m"` and without a reply.

A value is level if it is no higher in the last sixth of the run than in the second: the rows by more than a fifth, or
the 99th percentile of the wait by more than half. Up to two seconds of tasks and 10 ms count as noise. The worker
purges once a minute, so a run of under 6 minutes gets no verdict.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from itertools import takewhile
from statistics import median

import sqlalchemy as sa

from recovery import Queue

from ...harness import rows
from ...harness.commands import Command, recovery_work
from ...harness.databases import STORE_AT_ONCE, Database, store, unique_name
from ...harness.measure import Point, Sizes, percentile_ms, say
from ...harness.workers import Plan, TasksWrong
from .purge import age_all

SLOTS = 500
PEAK_SHARE = 1 / 3
PEAK_RUNS, PEAK_TASKS_FACTOR = 3, 5
WINDOWS = 30
SNAPSHOT_PARTS = range(WINDOWS // 3 + 1, 2 * WINDOWS // 3 + 1)
SEND_SECONDS, AGE_SECONDS = 0.05, 0.5
AGED_AT_ONCE = 2000
ROWS_GROWTH_MAX, WAIT_GROWTH_MAX = 1.2, 1.5
NOISE_SECONDS, NOISE_MS = 2, 10
MINUTES_MIN = 6
TOO_SHORT = dict.fromkeys(("rows_level", "wait_level"), "too short to tell")


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Send, work and purge for `sizes.minutes`."""
    plan = Plan(1, SLOTS, payload_bytes=sizes.payload_bytes)
    rate = sizes.rate or PEAK_SHARE * _peak_rate(database, plan, sizes)
    say(f"{database.name}: sending {rate:,.0f} tasks/s for {sizes.minutes:g} minutes")
    has_ended, points = threading.Event(), []
    with ExitStack() as stack:
        if sizes.holds_snapshot:  # It holds back the vacuum of its whole database, so the user's must be another.
            database = replace(database, url=stack.enter_context(database.new_database()))
        tables = stack.enter_context(database.new_tables())
        command = stack.enter_context(recovery_work(tables, plan))
        pool, report = stack.enter_context(ThreadPoolExecutor(1)), stack.enter_context(ExitStack())
        sending = pool.submit(_send, command.queue, rate, sizes, has_ended)
        try:
            for point in _windows(command, 60 * sizes.minutes / WINDOWS, ages=not sizes.uses_keep):
                wait = f"{point['wait_p99_ms']:,.0f} ms" if "wait_p99_ms" in point else "unknown"
                size = f"{point['rows']:,.0f} rows, {point['stored_mb']:,.0f} MB"
                say(f"{database.name}, {point['part']}/{WINDOWS}: {size}, p99 of the wait {wait}")
                is_held = sizes.holds_snapshot and point["part"] in SNAPSHOT_PARTS
                points.append({"database": database.name, **point} | ({"snapshot": "held"} if is_held else {}))
                if sizes.holds_snapshot and point["part"] + 1 == SNAPSHOT_PARTS[0]:
                    report.enter_context(tables.snapshot())
                if point["part"] == SNAPSHOT_PARTS[-1]:
                    report.close()
                if sending.done():
                    break
        finally:
            has_ended.set()
        sending.result()
    level = verdict(points, rate) if sizes.minutes >= MINUTES_MIN else TOO_SHORT
    say(f"{database.name}: rows are level: {level['rows_level']}, the wait is level: {level['wait_level']}")
    yield from points[:-1]
    yield points[-1] | level


def _peak_rate(database: Database, plan: Plan, sizes: Sizes) -> float:
    say(f"{database.name}: measuring the peak rate")
    with database.new_tables() as tables, recovery_work(tables, plan) as command:
        return median(_one_peak(command, PEAK_TASKS_FACTOR * sizes.tasks) for _ in range(PEAK_RUNS))


def _one_peak(command: Command, count: int) -> float:
    started = time.perf_counter()
    after = command.fill(count)
    other_seconds = time.perf_counter() - started
    command.empty(after, count)
    work_rate = command.figures(after, count)["tasks_per_second"]
    if not command.tables.folder:
        return work_rate
    started = time.perf_counter()
    age_all(command.tables)
    command.queue.purge()
    other_seconds += time.perf_counter() - started
    return count / (count / work_rate + other_seconds)


def _send(queue: Queue, rate: float, sizes: Sizes, has_ended: threading.Event) -> None:
    keep = "1m" if sizes.uses_keep else None
    started, sent = time.monotonic(), 0
    while not has_ended.wait(SEND_SECONDS):
        count = min(int(rate * (time.monotonic() - started)) - sent, 10 * STORE_AT_ONCE)
        sent += len(store(queue, count, unique_name(), padding_bytes=sizes.payload_bytes, keep=keep))


def _windows(command: Command, window_seconds: float, *, ages: bool) -> Iterator[Point]:
    """Age the tasks that have ended, and yield the figures of each part of the run."""
    started = window_started = time.monotonic()
    last_counted = 0
    for part in range(1, WINDOWS + 1):
        waits: list[float] = []
        most_rows = 0
        while True:
            time.sleep(min(AGE_SECONDS, window_seconds))
            command.check_alive()
            most_rows = max(most_rows, _row_count(command))
            while ended := _next_ended(command, last_counted):
                if ages:
                    # The newest task is aged next time. In an emptied table, SQLite would start again at number 1.
                    with command.connection.begin():
                        rows.age(command.connection, command.tables, last_counted - 1, ended[-1].number - 1)
                last_counted = ended[-1].number
                waits += [row.wait_seconds for row in ended]
                if len(ended) < AGED_AT_ONCE:
                    break
            if (now := time.monotonic()) >= started + part * window_seconds:
                break
        point = {"part": part, "minute": (now - started) / 60, "tasks_per_second": len(waits) / (now - window_started)}
        point |= {"rows": float(most_rows), "stored_mb": command.stored_bytes(with_log=True) / 1e6}
        window_started = now
        yield point | {
            f"wait_{name}_ms": percentile_ms(waits, at) for name, at in (("median", 50), ("p99", 99)) if waits
        }


def _next_ended(command: Command, after: int) -> list[sa.Row]:
    """Return the next tasks, up to the first open one. Raises TasksWrong unless each was done at its first attempt."""
    tasks = command.tables.schema.tasks
    wait_seconds = (tasks.c.claimed_at - tasks.c.received_at).label("wait_seconds")
    following = sa.select(tasks.c.number, tasks.c.state, tasks.c.attempts, tasks.c.ended_at, wait_seconds)
    following = following.where(tasks.c.number > after).order_by(tasks.c.number).limit(AGED_AT_ONCE)
    ended = list(takewhile(lambda row: row.ended_at is not None, command.read(following)))
    if wrong := sum((row.state, row.attempts) != ("done", 1) for row in ended):
        raise TasksWrong(f"{wrong:,} tasks were not done at their first attempt.")
    return ended


def _row_count(command: Command) -> int:
    """Numbers have no gaps here, and the oldest go first. To count the rows would read them all."""
    number = command.tables.schema.tasks.c.number
    first, last = (sa.select(end(number)).scalar_subquery() for end in (sa.func.min, sa.func.max))
    return int(command.read(sa.select(last - first + 1))[0][0] or 0)


def verdict(points: Sequence[Point], rate: float) -> dict[str, str]:
    """Whether the rows and the wait end as they began. A part in which no task ended has no level wait."""
    sixths = points[len(points) // 6 : len(points) // 3], points[5 * len(points) // 6 :]
    rows_before, rows_after = (max(point["rows"] for point in sixth) for sixth in sixths)
    before, after = (median(point.get("wait_p99_ms", math.inf) for point in sixth) for sixth in sixths)
    is_level = {
        "rows_level": rows_after <= max(ROWS_GROWTH_MAX * rows_before, rows_before + NOISE_SECONDS * rate),
        "wait_level": after < math.inf and after <= max(WAIT_GROWTH_MAX * before, before + NOISE_MS),
    }
    return {name: "yes" if value else "no" for name, value in is_level.items()}
