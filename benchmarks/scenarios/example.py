"""The README's example: one worker process works through a backlog, and each task updates one order.

With `session=True` and one slot, recovery commits the UPDATE together with the task's result. The other queues commit
it by itself, so a crash can repeat it. Their "session" rows run the same function with a SQLAlchemy session. Their
other rows do less work: they send only the one statement, without SQLAlchemy, so their ratios compare handlers as well
as queues.

A row of its own has one slot and `prefetch=60`. The next group has ten slots, and the other queues run ten
handlers at once.

In the last group, the function has `batch=100` and one slot. It sends the UPDATEs of a call with one `executemany`, or
one by one, and commits them with the results. pgqueuer is tuned for this work: its handlers run concurrently, on a pool
of connections. It has no batch handlers, so in its last row, code of ours gathers their UPDATEs into one `executemany`.
BeanQueue runs the tasks of a batch one after the other in one transaction, which also stores their outcomes.

The ratio is the speed of the first row of a group divided by that of another row. It is the median of the rounds'
ratios, and so can differ from the ratio of the rates in the table.

The CPU time is that of the worker's processes, in microseconds, without the PostgreSQL server.

A proxy counts the round trips in a separate run. Those of a send are what it adds to a request that stores an order in
a transaction. Connections are those that the worker has open after the backlog.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace

from ..harness.databases import Database, Tables
from ..harness.measure import Point, Sizes
from ..peers import queues
from ..peers.queues import PREFETCH, Meter, Row, in_order, measure, with_ratios
from ..torture.proxy import relaying

OPENING = "same-handler"
"""The scenario with which the report begins on PostgreSQL."""
SINGLE_ROWS = (
    Row("recovery", "recovery, session=True", queues.RECOVERY),
    Row("earlier", "recovery {earlier}, session=True", queues.EARLIER),
    Row("procrastinate", "procrastinate, session", queues.PROCRASTINATE, 1, {"uses_session": True}),
    Row("procrastinate", "procrastinate, async, autocommit", queues.PROCRASTINATE, 1, {"uses_session": False}),
    Row("pgqueuer", "pgqueuer, async, batches of 1", queues.PGQUEUER),
)
PREFETCH_ROWS = (
    Row("prefetch", f"recovery, session=True, prefetch={PREFETCH}", queues.RECOVERY, 2, {"prefetch": PREFETCH}),
)
TEN_SLOT_ROWS = (
    Row("ten-slots", "recovery, session=True, 10 slots", queues.RECOVERY, 1, {"slots": 10}),
    Row(
        "procrastinate",
        "procrastinate, session, 10 at once",
        queues.PROCRASTINATE,
        1,
        {"uses_session": True, "slots": 10},
    ),
    Row(
        "pgqueuer",
        "pgqueuer, batches of 10, limit of 10, pool of 10",
        queues.PGQUEUER,
        2,
        {"batch": 10, "limit": 10, "pool_size": 10},
    ),
)
BATCH_SCALE = 20
TUNED = {"batch": 100, "limit": 200, "pool_size": 16}
"""Larger batches, a higher limit or a larger pool did not make pgqueuer measurably faster."""
BATCH_ROWS = (
    Row("batch", "recovery, batch=100", queues.RECOVERY, BATCH_SCALE, {"batch_function": "all"}),
    Row(
        "batch-each",
        "recovery, batch=100, one UPDATE for each order",
        queues.RECOVERY,
        BATCH_SCALE / 2,
        {"batch_function": "each"},
    ),
    Row("beanqueue", "BeanQueue, batches of 100", queues.BEANQUEUE, BATCH_SCALE / 10, {"batch": 100}),
    Row("pgqueuer", "pgqueuer, batches of 100, limit of 200, pool of 16", queues.PGQUEUER, BATCH_SCALE, TUNED),
    Row(
        "pgqueuer", "pgqueuer, the same with gathered UPDATEs", queues.PGQUEUER, BATCH_SCALE, TUNED | {"gathers": True}
    ),
)
GROUPS = (SINGLE_ROWS, PREFETCH_ROWS, TEN_SLOT_ROWS, BATCH_ROWS)
ROWS = tuple(row for rows in GROUPS for row in rows)
TIMED_SCALE = 0.5
COUNTED_SCALE = 0.15
REQUESTS_SCALE = 0.015
"""The multiples of `--tasks` for the three runs of a row. The row's own scale multiplies them."""


def run(database: Database, sizes: Sizes) -> list[Point]:
    """Measure every row once."""
    points = []
    for rows in GROUPS:
        points += with_ratios(in_order(rows, sizes, lambda row: _measure_row(row, database, sizes)), "tasks_per_second")
    return points


def _measure_row(row: Row, database: Database, sizes: Sizes) -> Iterator[Point]:
    options = {**row.options, "counts_connections": not database.is_sqlite}
    timed = replace(row, scale=row.scale * TIMED_SCALE, options=options)
    point = {name: value for part in measure([timed], "backlog", database, sizes) for name, value in part.items()}
    if point:
        yield point if database.is_sqlite else point | round_trips(row, database, sizes)


def round_trips(row: Row, database: Database, sizes: Sizes) -> dict[str, float]:
    """Count a row's round trips in further runs, through a proxy. Only the first round does so."""

    def count(action: str, scale: float) -> list[float]:
        points = measure([replace(row, scale=row.scale * scale)], action, database, sizes, _counting)
        return [point["round_trips_per_task"] for point in points]

    figures: dict[str, float] = {}
    if sizes.round:  # They hardly vary, and counting takes as long as timing.
        return figures
    if backlog := count("backlog", COUNTED_SCALE):
        figures["round_trips_per_task"] = backlog[0]
    # How a worker claims its tasks makes no difference to a send.
    if row in SINGLE_ROWS and len(requests := count("web_requests", REQUESTS_SCALE)) == 2:
        figures["round_trips_per_send"] = requests[1] - requests[0]
    return figures


@contextlib.contextmanager
def _counting(_: Row, url: str) -> Iterator[Meter]:
    with relaying(Tables(url)) as relay:
        yield Meter(relay.url, lambda: {"round_trips": relay.round_trips})
