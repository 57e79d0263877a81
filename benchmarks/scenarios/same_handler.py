"""The same handler runs under each queue, and in a loop with no queue, which shows what the handler alone allows.

Each task updates one order on PostgreSQL: with one statement on an asyncpg pool, in a `Session` on psycopg, or in an
`AsyncSession` on asyncpg. The handler commits by itself, so a crash can repeat its UPDATE.

pgqueuer runs twice: with the same limit on concurrent tasks, and at its best, where it fetches batches of 100 and its
jobs wait for the handler at a semaphore. That is like `prefetch=`: a crash repeats more jobs.

With `session=True`, recovery commits the UPDATE together with the task's result, so that it takes effect exactly once.
BeanQueue does that too, and both commit each task by itself.

The ratio is the speed of the first row of a group divided by that of another row, as the median of the rounds' ratios.
So a ratio of 2 means that a row has half that speed. The prefetch ratio is the same for the row with `prefetch=60`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import replace
from importlib.util import find_spec

from ..harness.databases import Database
from ..harness.measure import Point, Sizes, say
from ..peers import queues
from ..peers.driver import connect_asyncpg
from ..peers.queues import PREFETCH, Row, in_order, measure, with_ratios
from .example import round_trips

LIBRARIES = {"asyncpg pool": ("asyncpg",), "Session": (), "AsyncSession": ("asyncpg", "greenlet")}
"""The handlers, with the optional libraries that each needs."""
BEST_PGQUEUER = {"batch": 100, "limit": 200}
OURS = (
    Row("recovery", "recovery", queues.RECOVERY),
    Row("recovery", f"recovery, prefetch={PREFETCH}", queues.RECOVERY, 2, {"prefetch": PREFETCH}),
)


def _own_commit_group(handler: str, slots: int) -> list[Row]:
    limited = {"batch": slots, "limit": slots}
    others = (
        Row("pgqueuer", "pgqueuer, same limit", queues.PGQUEUER, 1, limited),
        Row("pgqueuer", "pgqueuer at its best", queues.PGQUEUER, 2, BEST_PGQUEUER),
        Row("no-queue", "no queue", queues.NO_QUEUE, 2),
    )
    return _group([*OURS, *others], handler, handler, slots)


def _shared_commit_group(handler: str, slots: int) -> list[Row]:
    rows = [*OURS, Row("earlier", "recovery {earlier}", queues.EARLIER)]
    rows = [replace(row, scale=1, options={**row.options, "gets_session": True}) for row in rows]
    if handler == "Session":
        rows.append(Row("beanqueue", "BeanQueue", queues.BEANQUEUE, 0.5))
    return _group(rows, "session=True" if handler == "Session" else "async session=True", handler, slots)


def _group(rows: Sequence[Row], title: str, handler: str, slots: int) -> list[Row]:
    scale = (0.5 if slots == 1 else 1) * (2 if handler == "asyncpg pool" else 1)
    options = {"handler": handler, "slots": slots}
    facts = {"handler": title, "slots": slots}
    return [replace(row, scale=scale * row.scale, options={**options, **row.options}, facts=facts) for row in rows]


def _groups(handler: str) -> list[list[Row]]:
    kinds = [_own_commit_group] if handler == "asyncpg pool" else [_own_commit_group, _shared_commit_group]
    return [group(handler, slots) for group in kinds for slots in (1, 10)]


GROUPS = {handler: _groups(handler) for handler in LIBRARIES}
ROWS = tuple(row for groups in GROUPS.values() for rows in groups for row in rows)
TERMINAL_COLUMNS = ("handler", "slots", "queue", "tasks_per_second", "ratio", "prefetch_ratio")


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every row once, unless `--only` leaves out recovery, with which the others are compared."""
    if database.is_sqlite or not ROWS[0].is_wanted(database, sizes):
        return
    for handler, groups in GROUPS.items():
        if missing := [name for name in LIBRARIES[handler] if find_spec(name) is None]:
            say(f"The handler with an {handler} is left out. To measure it: pip install {' '.join(missing)}")
            continue
        if "asyncpg" in LIBRARIES[handler] and (refusal := refusal_of_asyncpg(database)):
            say(f"The handler with an {handler} is left out, because asyncpg cannot use this URL: {refusal}")
            continue
        for rows in groups:
            say(f"{database.name}, {rows[0].facts['handler']}, slots: {rows[0].facts['slots']}")
            points = in_order(rows, sizes, lambda row: _measure_row(row, database, sizes))
            default, prefetching, *others = points
            compared = with_ratios([prefetching, *others], "tasks_per_second", "prefetch_ratio")
            yield from with_ratios([default, compared], "tasks_per_second")


def refusal_of_asyncpg(database: Database) -> str | None:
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
