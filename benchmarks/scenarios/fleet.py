"""Many worker processes that are mostly idle, and 20 sends a second at random times, all to one queue.

Each process has one slot for each of its queues, but pgqueuer's have its default limit of 100. Handlers do nothing. A
claim is a statement that tries to take tasks, whether it gets one or not. CPU time is that of the workers and of the
server, and the CPU ratio is recovery's divided by the row's own, so below 1 recovery is cheaper.

The wait lasts from the call of `send` until the handler starts. A burst is up to 20 tasks in one transaction, each of
which occupies its slot for a second, and is timed until the last one has started.

Claims and statements are counted only if the server has loaded `pg_stat_statements`. The server's CPU time is read only
with --embedded or --container.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from ..harness import server
from ..harness.databases import Database, Tables, require
from ..harness.measure import Point, Sizes, say, with_column
from ..peers import queues
from ..peers.queues import Meter, Row, in_order, measure, with_ratios

PROCESSES = (32,)
QUEUES = 10
"""Of the second fleet, which has a quarter of the processes."""
SENDS_PER_SECOND = 20
BURST_TASKS = 20
CONNECTIONS_PER_PROCESS = 4
ROWS = (
    Row("recovery", "recovery", queues.RECOVERY, 0.1),
    Row("earlier", "recovery {earlier}", queues.EARLIER, 0.1),
    Row("procrastinate", "procrastinate, autocommit", queues.PROCRASTINATE, 0.1),
    Row("pgqueuer", "pgqueuer", queues.PGQUEUER, 0.1),
)
CLAIM_TEXTS = {
    queues.RECOVERY.adapter: "claimed AS",
    queues.PROCRASTINATE.adapter: "FROM procrastinate_fetch_job",
    queues.PGQUEUER.adapter: "SKIP LOCKED",
}
"""A text that only the claims of a queue contain."""


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every row with one queue, and with many."""
    if database.is_sqlite:
        say(f"{database.name} has no server, and is left out")
        return
    require("fleet", "psutil")
    advice = "Ask for fewer with --processes, or use --embedded."
    server.require_connections(database, CONNECTIONS_PER_PROCESS * max(sizes.processes), advice)
    for processes in sizes.processes:
        yield from _compare(database, sizes, processes, 1, min(BURST_TASKS, processes))
        yield from _compare(database, sizes, max(1, processes // 4), QUEUES, 0)


def _compare(database: Database, sizes: Sizes, processes: int, queue_count: int, burst: int) -> list[Point]:
    options = {"processes": processes, "queues": queue_count, "rate": SENDS_PER_SECOND, "burst": burst}
    rows = [replace(row, options=options, facts={"workers": processes, "queues": queue_count}) for row in ROWS]

    def measure_row(row: Row) -> Iterator[Point]:
        if row.is_wanted(database, sizes):
            say(f"{database.name}, {row.key}: starting {processes} workers, warming up and sending")
        return map(_completed, measure([row], "fleet", database, sizes, partial(_metering, database)))

    return with_ratios(in_order(rows, sizes, measure_row), "total_cpu_ms_per_task", "cpu_ratio")


def _completed(point: Point) -> Point:
    if not point.get("claims_per_task"):  # Without a claim no task would have run, so none was recognized.
        point.pop("claims_per_task", None)
    if "server_cpu_ms_per_task" not in point:
        return point
    total_ms = point["server_cpu_ms_per_task"] + point["worker_cpu_ms_per_task"]
    return with_column(point, "total_cpu_ms_per_task", total_ms, after="worker_cpu_ms_per_task")


@contextlib.contextmanager
def _metering(database: Database, row: Row, url: str) -> Iterator[Meter]:
    def read() -> dict[str, float]:
        totals = {}
        if counts_statements:
            totals["claims"] = server.statement_count(connection, CLAIM_TEXTS[row.peer.adapter])
            totals["statements"] = server.statement_count(connection)
        if database.is_ours and (seconds := server.cpu_seconds(connection)) is not None:
            totals["server_cpu_ms"] = 1000 * seconds
        return totals

    with Tables(url).connect(autocommit=True) as connection:
        counts_statements = server.start_counting(connection)
        yield Meter(url, read)
