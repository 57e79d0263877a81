"""Workers compete for the tasks of one queue, in a database that is a few milliseconds away.

The distance and the work are simulated: a proxy holds back each round trip (--delay-ms), and each handler waits 20 ms.
"Round trip" is the time that `SELECT 1` really took through the proxy during the run.

A plain worker is a thread that claims one task, waits, and finishes it. `TaskRepository` does the same on an ordinary
SQLAlchemy engine. The chart and the verdict compare the three rows with "(1 tx)", which finish a task and claim the
next in one transaction. "Spread" is the gap between the fastest and the slowest round.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from ...harness import cpu, handlers, server
from ...harness.databases import Database
from ...harness.measure import DISTANT_WORK, ONE_TRANSACTION, ROUNDS_MIN, Point, Sizes, cell, medians, say
from ...harness.workers import LOOP, WORK, Plan
from ...torture.proxy import relaying
from .competing import started, warm_up

FULL_DESCRIPTION = """
The other loops claim a task in one transaction, and finish it in another. `recovery work` is not comparable with the
loops: it has a slot for each worker, in up to 4 processes, and each process claims a batch for all its free slots at
once.
"""
SKIPPING = f"plain SKIP LOCKED{ONE_TRANSACTION}"
WAITING = f"plain FOR UPDATE{ONE_TRANSACTION}"
REAL = DISTANT_WORK
REPOSITORY = "real TaskRepository"
"""The names differ from those in `contention`, so that no program mistakes these rows for those."""
STRATEGIES = {"plain SKIP LOCKED": "SKIP LOCKED", "plain FOR UPDATE": "FOR UPDATE"}
COMBINING = REPOSITORY + ONE_TRANSACTION
JUDGED = (SKIPPING, WAITING, COMBINING)
"""The rows that the verdict compares."""
ROWS = (*STRATEGIES, REAL, REPOSITORY, SKIPPING, WAITING, COMBINING)
PLAIN_ROUND_TRIPS = 6
"""BEGIN, a statement and COMMIT, for the claim and for the finish."""
TASKS_PER_WORKER = 24
"""With the usual `--tasks`. With fewer, the first and the last claims would weigh too much."""
PROCESSES_MAX = 4
SMALL_PROCESSES_MAX = 2
"""In a small run. Each process has to warm up, which takes longer than the measurement."""
CONNECTIONS_PER_PROCESS = 4
TERMINAL_COLUMNS = (
    "worker",
    "workers",
    "batch",
    "tasks_per_second",
    "spread_percent",
    "lock_wait_percent",
    "round_trip_ms",
)


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure each number of workers. Without `--rounds`, the one in the verdict gets further rounds."""
    if database.is_sqlite:
        return
    most = max(sizes.workers)
    connections = max(most, CONNECTIONS_PER_PROCESS * min(most, _processes_max(sizes)))
    server.require_connections(database, connections, "Ask for fewer with --workers, or use --embedded.")
    say(f"{database.name}, with {sizes.delay_ms} ms added to each round trip:")
    measured: list[Point] = []

    def worker_counts() -> Iterator[int]:
        yield from sorted(sizes.workers)
        while not sizes.has_rounds:
            judged = judged_count(measured)  # A further round can change it.
            if sum(point["workers"] == judged and point["worker"] == SKIPPING for point in measured) >= ROUNDS_MIN:
                return
            yield judged

    for turn, workers in enumerate(worker_counts(), sizes.round):
        is_repeat = any(point["workers"] == workers for point in measured)
        rows = JUDGED if is_repeat or sizes.is_small else ROWS
        # The order changes, so that a machine that slows down favours no row.
        names = rows[:: -1 if turn % 2 else 1]
        points = {name: _measure(database, name, workers, sizes) for name in names}
        measured += points.values()
        yield from (points[name] for name in rows)


def judged_count(points: Sequence[Point]) -> int:
    """Return the largest number of competing workers that the CPU did not limit, or else the largest of all."""
    counts = {int(point["workers"]) for point in points}
    limited = {row["workers"] for row in medians(points) if row["worker"] in JUDGED and cpu.is_limited(row)}
    return max(counts - limited - {1} or counts)


def _processes_max(sizes: Sizes) -> int:
    return min(SMALL_PROCESSES_MAX if sizes.is_small else PROCESSES_MAX, max(sizes.processes))


def _measure(database: Database, name: str, workers: int, sizes: Sizes) -> Point:
    processes = max(count for count in range(1, _processes_max(sizes) + 1) if workers % count == 0)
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
        relay.delay_seconds = sizes.delay_ms / 1000
        with server.lock_waits(tables) as waits, server.round_trip_time(relay.url) as trips:
            figures = competitors.run(_task_count(plan, workers, sizes))
    say(f"  {workers} x {cell(name)}: {figures['tasks_per_second']:,.0f} tasks/s")
    row = {"database": database.name, "worker": name, "workers": workers, "processes": processes, "batch": plan.batch}
    return row | {"added_delay_ms": sizes.delay_ms} | figures | waits | trips


def _task_count(plan: Plan, workers: int, sizes: Sizes) -> int:
    """Enough tasks to last the measurement at the highest rate that the delays allow plain SQL in two transactions."""
    delay_seconds = sizes.delay_ms / 1000
    task_seconds = handlers.WAIT_SECONDS + PLAIN_ROUND_TRIPS * delay_seconds
    rate = workers / task_seconds
    if plan.strategy == "FOR UPDATE" and delay_seconds:  # Each claim holds up all others until its COMMIT arrives.
        rate = min(rate, 1 / delay_seconds)
    seconds = sizes.seconds or TASKS_PER_WORKER * task_seconds * sizes.tasks / Sizes.tasks
    return max(2 * workers, round(rate * seconds))
