"""The README's example: one worker with one slot works through a backlog, and each task updates one order.

With `session=True`, recovery commits the UPDATE together with the task's result. The other queues commit it by itself,
so a crash can repeat it. Their "session" row runs the same function with a SQLAlchemy session, and their "async" rows
send only the one statement, on the worker's own connection. The ratio is the speed of recovery divided by theirs.
It is the median of the rounds' ratios, and so can differ from the ratio of the rates in the table.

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
from ..peers.queues import Meter, Row, in_order, measure, with_ratios
from ..torture.proxy import relaying

ROWS = (
    Row("recovery", "recovery, session=True", queues.RECOVERY),
    Row("earlier", "recovery {earlier}, session=True", queues.EARLIER),
    Row("procrastinate", "procrastinate, session", queues.PROCRASTINATE, 1, {"uses_session": True}),
    Row("procrastinate", "procrastinate, async, autocommit", queues.PROCRASTINATE, 1, {"uses_session": False}),
    Row("pgqueuer", "pgqueuer, async, batches of 1", queues.PGQUEUER),
)
TIMED_SCALE = 0.5
COUNTED_SCALE = 0.15
REQUESTS_SCALE = 0.015
"""The multiples of `--tasks` for the three runs of a row."""


def run(database: Database, sizes: Sizes) -> list[Point]:
    """Measure every row once."""
    return with_ratios(in_order(ROWS, sizes, lambda row: _measure_row(row, database, sizes)), "tasks_per_second")


def _measure_row(row: Row, database: Database, sizes: Sizes) -> Iterator[Point]:
    timed = replace(row, scale=TIMED_SCALE, options={**row.options, "counts_connections": not database.is_sqlite})
    point = {name: value for part in measure([timed], "backlog", database, sizes) for name, value in part.items()}
    if point:
        yield point if database.is_sqlite else point | _round_trips(row, database, sizes)


def _round_trips(row: Row, database: Database, sizes: Sizes) -> dict[str, float]:
    def count(action: str, scale: float) -> list[float]:
        points = measure([replace(row, scale=scale)], action, database, sizes, _counting)
        return [point["round_trips_per_task"] for point in points]

    figures = {}
    if backlog := count("backlog", COUNTED_SCALE):
        figures["round_trips_per_task"] = backlog[0]
    if len(requests := count("web_requests", REQUESTS_SCALE)) == 2:
        figures["round_trips_per_send"] = requests[1] - requests[0]
    return figures


@contextlib.contextmanager
def _counting(_: Row, url: str) -> Iterator[Meter]:
    with relaying(Tables(url)) as relay:
        yield Meter(relay.url, lambda: {"round_trips": relay.round_trips})
