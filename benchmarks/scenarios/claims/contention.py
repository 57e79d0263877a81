"""More and more processes compete for the tasks of one queue, with no added delay and with handlers that do nothing.

`Queue` is a loop over its `claim` and `finish`. `recovery work` is the real worker: its batch is its slots, and each of
its claims also stores results.

Lock wait is a share of the time in transactions. Empty claims are those that got no task although one was waiting. The
warm-up is not timed. The run fails if a task was lost or claimed twice.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from ...harness.databases import Database
from ...harness.measure import ONE_TRANSACTION, Point, Sizes, cell, say
from ...harness.plain_sql import strategies_of
from ...harness.workers import LOOP, REPOSITORY, WORK, Plan
from .competing import compete, round_trips
from .verdict import conclusion  # noqa: F401 - the report ends with `conclusion`

FULL_DESCRIPTION = """
`TaskRepository` is the same loop as `Queue` on an ordinary SQLAlchemy engine, with a transaction for each call. The
other rows are ways to claim in plain SQL, as in the scenario `strategies`. They skip most of what a queue does, so
compare them with each other. Rows with "(1 tx)" finish a task and claim the next in one transaction. On PostgreSQL, the
other plain rows use autocommit.
"""
OPENING = "distant"
"""The scenario with which the report begins on PostgreSQL."""
SINGLE_SCALE = 0.25
BATCH_SCALE = 3
"""The multiples of `--tasks` for single claims, and for batches, which are quicker."""
TERMINAL_COLUMNS = (
    "worker",
    "workers",
    "batch",
    "tasks_per_second",
    "lock_wait_percent",
    "empty_claims_percent",
    "claim_median_ms",
    "claim_p99_ms",
)
"""The files of `--out`, and `--json`, have all figures."""


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every row with every number of processes. A small run on PostgreSQL has only its opening."""
    if sizes.is_small and not database.is_sqlite:
        return
    say(f"{database.name}, with no added delay:")
    for name, batch, scale in _rows(database, sizes):
        worker = name.removesuffix(ONE_TRANSACTION)
        kind = WORK if worker == WORK else LOOP
        strategy = worker if worker in strategies_of(database) else None
        plan = Plan(1, batch, sizes.threads if kind == LOOP else 1, sizes.payload_bytes, times_claims=True)
        plan = replace(plan, strategy=strategy, uses_repository=worker == REPOSITORY)
        if name.endswith(ONE_TRANSACTION):
            plan = replace(plan, combines=True, uses_transactions=True)
        tasks = max(2, round(sizes.tasks * scale))
        counted = {}
        if not database.is_sqlite and strategy is None:
            with database.new_tables() as tables:
                counted = round_trips(kind, tables, plan)
        for processes in sizes.processes:
            figures = compete(database, kind, replace(plan, processes=processes), tasks, sizes.seconds) | counted
            workers, rate = processes * plan.threads, figures["tasks_per_second"]
            say(f"  {workers} x {cell(name)}, batch {batch}: {rate:,.0f} tasks/s")
            yield {"database": database.name, "worker": name, "workers": workers, "batch": batch, **figures}


def _rows(database: Database, sizes: Sizes) -> list[tuple[str, int, float]]:
    """Return the name of each row, its batch size, and its multiple of `--tasks`."""
    rows = [(LOOP, batch, SINGLE_SCALE if batch == 1 else BATCH_SCALE) for batch in sizes.batches]
    rows += [(WORK, slots, min(slots, 2)) for slots in sizes.slots]
    if sizes.is_small:
        return rows
    rows += [(strategy, 1, SINGLE_SCALE) for strategy in strategies_of(database)]
    rows += [(REPOSITORY, batch, scale) for worker, batch, scale in rows if worker == LOOP]
    if 1 in sizes.batches:
        rows += [(worker + ONE_TRANSACTION, 1, SINGLE_SCALE) for worker in (strategies_of(database)[0], REPOSITORY)]
    return rows
