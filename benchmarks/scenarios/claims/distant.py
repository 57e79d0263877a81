"""Workers compete for the tasks of one queue, in a database that is a few milliseconds away.

The distance and the work are simulated: a proxy holds back each round trip for 5 ms, and each handler waits 20 ms.
"Round trip" is the time that `SELECT 1` really took through the proxy during the run. It grows if the machine is busy.

A plain worker is a thread that claims one task in a transaction, waits, and finishes it in another.
`TaskRepository` does the same on an ordinary SQLAlchemy engine. Rows with "(1 tx)" finish a task and claim the next in
one transaction, as `recovery work` does, and the chart and the verdict use those. `recovery work` has a slot for each
worker, in up to 4 processes. "Spread" is the gap between the fastest and the slowest round.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from statistics import median

from ...harness import handlers, server
from ...harness.databases import Database
from ...harness.measure import ONE_TRANSACTION, ROUNDS_MIN, Point, Sizes, cell, say
from ...harness.workers import LOOP, WORK, Plan
from ...torture.proxy import relaying
from .competing import started, warm_up

SKIPPING = f"plain SKIP LOCKED{ONE_TRANSACTION}"
WAITING = f"plain FOR UPDATE{ONE_TRANSACTION}"
REAL = "real recovery work"
REPOSITORY = "real TaskRepository"
"""The names differ from those in `contention`, so that no program mistakes these rows for those."""
STRATEGIES = {"plain SKIP LOCKED": "SKIP LOCKED", "plain FOR UPDATE": "FOR UPDATE"}
JUDGED = (SKIPPING, WAITING, REAL)
"""The rows that the verdict compares."""
ROWS = (*STRATEGIES, REAL, REPOSITORY, SKIPPING, WAITING, REPOSITORY + ONE_TRANSACTION)
DELAY_SECONDS = 0.005
PLAIN_ROUND_TRIPS = 6
"""BEGIN, a statement and COMMIT, for the claim and for the finish."""
SECONDS = 1.2
"""About how long a measurement lasts with the usual `--tasks`."""
PROCESSES_MAX = 4
CONNECTIONS_PER_PROCESS = 4
BUSY_FACTOR = 1.25
"""If one row's round trips take so many times as long as another's, they have waited for the processor."""
TERMINAL_COLUMNS = ("tasks_per_second", "spread_percent", "lock_wait_percent", "round_trip_ms")


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure each number of workers. Without `--rounds`, the one in the verdict gets further rounds."""
    if database.is_sqlite:
        return
    most = max(sizes.workers)
    connections = max(most, CONNECTIONS_PER_PROCESS * min(most, PROCESSES_MAX))
    server.require_connections(database, connections, "Ask for fewer with --workers, or use --embedded.")
    measured: list[Point] = []

    def worker_counts() -> Iterator[int]:
        yield from sorted(sizes.workers)
        if not sizes.has_rounds:
            yield from [judged_count(measured)] * (ROUNDS_MIN - 1)

    for turn, workers in enumerate(worker_counts(), sizes.round):
        is_repeat = any(point["workers"] == workers for point in measured)
        rows = JUDGED if is_repeat else ROWS
        # The order changes, so that a machine that slows down favours no row.
        names = rows[:: -1 if turn % 2 else 1]
        points = {name: _measure(database, name, workers, sizes) for name in names}
        measured += points.values()
        yield from (points[name] for name in rows)


def judged_count(points: Sequence[Point]) -> int:
    """Return the number of workers that the verdict is about: the largest, or the second if only that was fair."""
    largest_counts = sorted({int(point["workers"]) for point in points}, reverse=True)[:2]
    contended = [count for count in largest_counts if count >= max(2, largest_counts[0] / 2)]
    return next((count for count in contended if is_fair(points, count)), largest_counts[0])


def round_trips_ms(points: Sequence[Point], workers: int) -> list[float]:
    """Return the median round trip of each way to claim, with this many workers."""
    rows = [point for point in points if point["workers"] == workers]
    return [median(point["round_trip_ms"] for point in rows if point["worker"] == name) for name in JUDGED]


def is_fair(points: Sequence[Point], workers: int) -> bool:
    """Return whether all ways to claim had about the same round trips, with this many workers."""
    trips_ms = round_trips_ms(points, workers)
    return max(trips_ms) <= BUSY_FACTOR * min(trips_ms)


def _measure(database: Database, name: str, workers: int, sizes: Sizes) -> Point:
    processes = max(count for count in range(1, PROCESSES_MAX + 1) if workers % count == 0)
    plan = Plan(
        processes, 1, payload_bytes=sizes.payload_bytes, handler="wait", combines=name.endswith(ONE_TRANSACTION)
    )
    worker = name.removesuffix(ONE_TRANSACTION)
    if worker == REAL:
        plan = replace(plan, batch=workers // processes, times_claims=True)
    elif worker == REPOSITORY:
        plan = replace(plan, threads=workers // processes, uses_repository=True)
    else:
        plan = replace(plan, threads=workers // processes, strategy=STRATEGIES[worker], uses_transactions=True)
    with (
        database.new_tables() as tables,
        relaying(tables) as relay,
        started(WORK if name == REAL else LOOP, tables, plan, relay.url) as competitors,
    ):
        warm_up(competitors, sizes.tasks)
        relay.delay_seconds = DELAY_SECONDS
        with server.lock_waits(tables) as waits, server.round_trip_time(relay.url) as trips:
            figures = competitors.run(_task_count(plan, workers, sizes))
    say(f"{database.name}, distant, {workers} x {cell(name)}: {figures['tasks_per_second']:,.0f} tasks/s")
    row = {"database": database.name, "worker": name, "workers": workers, "processes": processes, "batch": plan.batch}
    return row | figures | waits | trips


def _task_count(plan: Plan, workers: int, sizes: Sizes) -> int:
    """Enough tasks to last the measurement at the highest rate that the delays allow plain SQL in two transactions."""
    rate = workers / (handlers.WAIT_SECONDS + PLAIN_ROUND_TRIPS * DELAY_SECONDS)
    if plan.strategy == "FOR UPDATE":  # Each claim holds up all others until its COMMIT arrives.
        rate = min(rate, 1 / DELAY_SECONDS)
    seconds = sizes.seconds or SECONDS * sizes.tasks / Sizes.tasks
    return max(2 * workers, round(rate * seconds))
