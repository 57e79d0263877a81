"""The throughput of 1 and of 32 callers in one process, each of which sends one task after the other.

The callers are threads, and for pgqueuer, oban and BullMQ coroutines. Each call returns after its commit. With one
caller, pgqueuer has a connection of its own, which is quicker than its pool. The ratio in another queue's row is the
speed of recovery divided by that queue's in the same round, so above 1 recovery is faster.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from ..harness.databases import Database
from ..harness.measure import Point, Sizes
from ..peers import queues
from ..peers.queues import Row, compare

OPENING = "send-cost"
"""The scenario with which the report begins."""
ROWS = (
    Row("recovery", "recovery", queues.RECOVERY),
    Row("earlier", "recovery {earlier}", queues.EARLIER),
    Row("pgqueuer", "pgqueuer", queues.PGQUEUER),
    Row("bullmq", "BullMQ", queues.BULLMQ),
    Row("huey", "huey", queues.HUEY),
    Row("oban", "oban", queues.OBAN),
    Row("persist-queue", "persist-queue", queues.PERSIST_QUEUE),
    Row("litequeue", "litequeue, synced", queues.LITEQUEUE, 1, {"synchronous": "FULL"}),
    Row("litequeue", "litequeue, unsynced", queues.LITEQUEUE),
)


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every row with both numbers of callers."""
    for callers, scale in ((1, 0.5), (32, 2)):
        rows = [replace(row, scale=scale, options={**row.options, "callers": callers}) for row in ROWS]
        yield from compare(rows, "enqueue", "tasks_enqueued_per_second", database, sizes)
