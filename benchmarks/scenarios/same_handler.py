"""The same handler runs under each queue, and in a loop with no queue, which shows what the handler alone allows.

Each task updates one order on PostgreSQL: with one statement on an asyncpg pool, in a `Session` on psycopg, or in an
`AsyncSession` on asyncpg. The handler commits by itself, so a crash can repeat its UPDATE. With `session=True`,
recovery instead commits the UPDATE together with the task's result, so that it takes effect exactly once.

A pgqueuer worker's own limit cannot be below two tasks at once, so it runs two where the others run one. By default it
has no limit, and keeps claiming while its handlers wait for one of the ten connections. That is the row "no limit".

The ratio is the speed of the row "recovery" divided by that of another row, as the median of the rounds' ratios. So a
ratio of 2 means that a row has half that speed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from importlib.util import find_spec

from ..harness.databases import Database
from ..harness.measure import Point, Sizes, say
from ..peers import queues
from ..peers.driver import connect_asyncpg
from ..peers.queues import Row, in_order, measure, with_ratios
from .example import round_trips

LIBRARIES = {"asyncpg pool": ("asyncpg",), "Session": (), "AsyncSession": ("asyncpg", "greenlet")}
"""The handlers, with the optional libraries that each needs."""
PGQUEUER_SLOTS_MIN = 2
PREFETCH = 60


def _group(handler: str, slots: int) -> list[Row]:
    at_once = max(slots, PGQUEUER_SLOTS_MIN)
    rows = [
        Row("recovery", "recovery", queues.RECOVERY),
        Row("recovery", f"recovery with prefetch={PREFETCH}", queues.RECOVERY, options={"prefetch": PREFETCH}),
        Row("pgqueuer", f"pgqueuer, {at_once} at once", queues.PGQUEUER, options={"slots": at_once}),
        Row("no-queue", "no queue", queues.NO_QUEUE),
    ]
    if slots > 1:
        rows.insert(3, Row("pgqueuer", "pgqueuer, no limit", queues.PGQUEUER, options={"has_limit": False}))
    scale = 0.5 if slots == 1 else 1.5
    if handler == "asyncpg pool":
        scale *= 2
    else:
        rows.append(Row("recovery", "recovery with session=True", queues.RECOVERY, options={"gets_session": True}))
        rows.append(Row("earlier", "recovery {earlier} with session=True", queues.EARLIER, options=rows[-1].options))
    facts = {"handler": handler, "slots": slots}
    return [replace(row, scale=scale, options={**facts, **row.options}, facts=facts) for row in rows]


GROUPS = {handler: [_group(handler, slots) for slots in (1, 10)] for handler in LIBRARIES}
ROWS = tuple(row for groups in GROUPS.values() for rows in groups for row in rows)
TERMINAL_COLUMNS = ("handler", "slots", "queue", "tasks_per_second", "ratio", "round_trips_per_task")


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every row once, unless `--only` leaves out recovery, with which the others are compared."""
    if database.is_sqlite or not ROWS[0].is_wanted(database, sizes):
        return
    for handler, groups in GROUPS.items():
        if missing := [name for name in LIBRARIES[handler] if find_spec(name) is None]:
            say(f"The handler with an {handler} is left out. To measure it: pip install {' '.join(missing)}")
            continue
        if "asyncpg" in LIBRARIES[handler] and (refusal := _refusal_of_asyncpg(database)):
            say(f"The handler with an {handler} is left out, because asyncpg cannot use this URL: {refusal}")
            continue
        for rows in groups:
            say(f"{database.name}, {handler}, slots: {rows[0].facts['slots']}")
            points = in_order(rows, sizes, lambda row: _measure_row(row, database, sizes))
            yield from with_ratios(points, "tasks_per_second")


def _refusal_of_asyncpg(database: Database) -> str | None:
    """Return why asyncpg cannot connect, if so. It does not know all of libpq's parameters."""

    async def connect(url: str) -> None:
        connection = await connect_asyncpg(url)
        await connection.close()

    with database.new_database() as url:
        try:
            asyncio.run(connect(url))
        except Exception as error:  # noqa: BLE001 - it raises errors of its own, of Python and of the system
            return type(error).__name__ if isinstance(error, ValueError) else str(error)  # That one may quote the URL.
    return None


def _measure_row(row: Row, database: Database, sizes: Sizes) -> list[Point]:
    points = list(measure([row], "backlog", database, sizes))
    return [point | round_trips(row, database, sizes) for point in points]
