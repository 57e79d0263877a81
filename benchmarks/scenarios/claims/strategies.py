"""Ways to claim one task, in plain SQL on the driver, and `recovery` itself beside them.

`SKIP LOCKED` passes over rows that others have locked, and `FOR UPDATE` waits for them. An optimistic update reads the
first task, and claims it unless another worker was quicker. An advisory lock is taken on the task's number. The plain
rows only claim, finish and store a reply, so compare them with each other. `floor` compares them with `recovery`.
"""

from __future__ import annotations

from collections.abc import Iterator

from ...harness.databases import Database
from ...harness.measure import Point, Sizes, say
from ...harness.plain_sql import strategies_of
from ...harness.workers import LOOP, Plan
from .competing import compete


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every strategy with every number of processes."""
    for processes in sizes.processes:
        for strategy in (*strategies_of(database), None):
            plan = Plan(processes, 1, sizes.threads, sizes.payload_bytes, strategy=strategy)
            figures = compete(database, LOOP, plan, max(2, sizes.tasks // 2), sizes.seconds)
            name, workers = strategy or "recovery", processes * sizes.threads
            say(f"{database.name}, {workers} x {name}: {figures['tasks_per_second']:,.0f} tasks/s")
            yield {"database": database.name, "strategy": name, "workers": workers, **figures}
