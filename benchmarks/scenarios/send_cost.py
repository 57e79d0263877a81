"""The CPU time that a sender spends on a message in its own transaction, from building the message to the commit.

A transaction has one send, many sends one by one, or as many at once, as with `send_all`. The function has two small
arguments. recovery and procrastinate send from a SQLAlchemy session, and pgqueuer from an asyncpg connection. The
"plain INSERT" writes a row to a table of jobs from such a session. Each of them also makes the JSON.

The time is that of the sender's process, in microseconds, and leaves out the PostgreSQL server. "Our cost" is the time
of recovery on the same driver divided by that of the row, so below 1 recovery costs less.
"""

from __future__ import annotations

from collections.abc import Iterator
from importlib.util import find_spec

from ..harness.databases import Database
from ..harness.measure import Point, Sizes, say
from ..peers import queues
from ..peers.queues import Row, in_order, measure, with_ratios
from .same_handler import refusal_of_asyncpg

SQLITE_DRIVERS = {"sqlite3": (), "aiosqlite": ("aiosqlite", "greenlet")}
POSTGRESQL_DRIVERS = {
    "psycopg": (),
    "async psycopg": ("greenlet",),
    "psycopg2": ("psycopg2",),
    "asyncpg": ("asyncpg", "greenlet"),
}
"""The drivers, with the optional libraries that each needs."""
PEERS = {"psycopg": ("procrastinate", queues.PROCRASTINATE), "asyncpg": ("pgqueuer", queues.PGQUEUER)}
SCALE = 0.5
"""With the usual `--tasks`, a large transaction has 1,000 messages."""
FIGURE = "cpu_us_per_message"
TERMINAL_COLUMNS = ("driver", "sends", "queue", FIGURE, "our_cost")


def _rows(driver: str) -> list[Row]:
    senders = [
        ("recovery", "recovery", queues.RECOVERY),
        ("earlier", "recovery {earlier}", queues.EARLIER),
        ("no-queue", "plain INSERT", queues.PLAIN_INSERT),
    ]
    if driver in PEERS:
        name, peer = PEERS[driver]
        senders.append((name, name, peer))
    return [Row(key, label, peer, SCALE, {"driver": driver}, {"driver": driver}) for key, label, peer in senders]


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every row once, unless `--only` leaves out recovery, with which the others are compared."""
    for driver, libraries in (SQLITE_DRIVERS if database.is_sqlite else POSTGRESQL_DRIVERS).items():
        rows = _rows(driver)
        if not rows[0].is_wanted(database, sizes):
            return
        if missing := [name for name in libraries if find_spec(name) is None]:
            say(f"The driver {driver} is left out. To measure it: pip install {' '.join(missing)}")
            continue
        if driver == "asyncpg" and (refusal := refusal_of_asyncpg(database)):
            say(f"The driver asyncpg is left out, because it cannot use this URL: {refusal}")
            continue
        points_by_row = in_order(rows, sizes, lambda row: measure([row], "send_cost", database, sizes))
        for same_sends in zip(*filter(None, points_by_row), strict=True):
            yield from with_ratios([[point] for point in same_sends], FIGURE, "our_cost")
