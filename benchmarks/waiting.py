"""The throughput of `recovery work` for plain tasks, alone and beside suspended and blocked tasks of the same queue.

Each suspended task has one open call. `reconcile` includes the sweep that every worker makes once a minute.
"""

from __future__ import annotations

from collections.abc import Iterator

from .databases import Database
from .measure import Point, Sizes
from .peers import queues
from .peers.queues import Row, measure


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every row once, with one slot and with 500."""
    beside = f"recovery beside {sizes.rows:,} suspended and {sizes.rows:,} blocked"
    rows = (
        Row("earlier", "recovery {earlier}", queues.EARLIER),
        Row("recovery", "recovery", queues.RECOVERY),
        Row("recovery", beside, queues.RECOVERY, 1, {"parked": sizes.rows}),
    )
    return measure(rows, "plain_tasks", database, sizes)
