"""The bytes that a finished task takes until it is purged, and what a steady rate then needs for the default retention.

`recovery work` runs `--rows` tasks in 20 batches, and PostgreSQL vacuums after each batch. The size has all tables and
indexes. Each task has a payload of about 15 bytes (add more with `--payload-bytes`), no result, and a reply that nobody
has collected. A failed attempt adds its error and its traceback.
"""

from __future__ import annotations

from collections.abc import Iterator

from recovery.storage.settings import RETENTION_SECONDS

from ...harness import server
from ...harness.commands import recovery_work
from ...harness.databases import Database
from ...harness.measure import Point, Sizes, say
from ...harness.workers import Plan

BATCHES, SLOTS = 20, 500
RATES = (10, 100)


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure how much the database grows with the second half of the tasks, so that fixed sizes do not count."""
    count, sizes_so_far = max(2, sizes.rows // BATCHES), []
    plan = Plan(1, SLOTS, payload_bytes=sizes.payload_bytes)
    with database.new_tables() as tables, recovery_work(tables, plan) as command:
        for _ in range(BATCHES):
            command.run(count)
            server.vacuum(tables)
            sizes_so_far.append(command.stored_bytes(with_log=False))
    task_bytes = (sizes_so_far[-1] - sizes_so_far[BATCHES // 2 - 1]) / (count * BATCHES / 2)
    say(f"{database.name}: {task_bytes:,.0f} bytes for each task")
    needs = {f"gb_at_{rate}_per_second": rate * RETENTION_SECONDS * task_bytes / 1e9 for rate in RATES}
    yield {"database": database.name, "bytes_per_task": task_bytes, **needs}
