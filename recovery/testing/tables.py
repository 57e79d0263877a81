"""Reads the rows that the checker needs, with plain SQL and from a single snapshot of each database."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import sqlalchemy as sa

from recovery.repositories.sql.stopping import STOPPING_NUMBER
from recovery.storage.backends import open_engine

Row: TypeAlias = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Place:
    """Tells `check` where to find tables: a database URL and a table name prefix.

    The prefix can begin with a schema, as in `jobs.`.
    """

    url: str
    prefix: str = ""


@dataclass(frozen=True, slots=True)
class QueueRows:
    """A snapshot of the rows in a queue's tables, with the database time at which it was taken.

    Each row has an added `task_id` field.
    """

    inbox: list[Row]
    tasks: list[Row]
    outbox: list[Row]
    journal: list[Row]
    now: float
    steps: list[Row] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class ReceiverRows:
    """A snapshot of the database of a receiver, the program to which replies are delivered.

    - `receipts`: one row for each reply that the receiver accepted.
    - `own_effects`: the reply ids in the application's own table of processed replies, or None if it has no such table.
    """

    receipts: list[Row]
    own_effects: list[str] | None = None


def read_queue(place: Place) -> QueueRows:
    """Read a snapshot of all messages, tasks, replies, journal entries and workflow steps in a database."""
    with _snapshot(place.url) as connection:
        inbox, tasks, outbox, journal, steps = (
            _rows(connection, place.prefix + name) for name in ("inbox", "tasks", "outbox", "journal", "task_steps")
        )
        checkpoints = {
            row["number"]: json.loads(row["data"]) for row in _rows(connection, f"{place.prefix}checkpoints")
        }
        clock = sa.text("SELECT extract(epoch FROM clock_timestamp())")
        now = time.time() if connection.dialect.name == "sqlite" else float(connection.scalar(clock))
    task_ids = {row["number"]: row["task_id"] for row in inbox}
    for row in (*tasks, *outbox, *journal, *steps):
        row["task_id"] = task_ids.get(row["number"], f"number {row['number']}")
    for task in tasks:
        match checkpoints.get(task["number"]):
            case {"recovery:position": {"chunks": count}}:
                task["chunks"] = count
    return QueueRows(inbox, tasks, outbox, journal, now, steps)


def read_open_tasks(connection: sa.Connection, prefix: str) -> list[Row]:
    """Read the rows of all open or stopping tasks. A single statement is used, so that they come from one snapshot."""
    schema, _, name = f"{prefix}journal".rpartition(".")
    journal = sa.table(name, sa.column("number"), sa.column("fence"), schema=schema or None)
    stopping = sa.select(journal.c.fence).where(journal.c.number == STOPPING_NUMBER)
    return _rows(connection, f"{prefix}tasks", sa.column("ended_at").is_(None) | sa.column("number").in_(stopping))


def read_receiver(place: Place, own_effects: str | None) -> ReceiverRows:
    """Read which replies were accepted, from the database of the application that received them.

    `own_effects` optionally names a table in which the application stores the `reply_id` of each reply it processes.
    """
    with _snapshot(place.url) as connection:
        effects = None if own_effects is None else [row["reply_id"] for row in _rows(connection, own_effects)]
        return ReceiverRows(_rows(connection, f"{place.prefix}receipts"), effects)


def find_damage(url: str) -> list[str] | None:
    """Return the problems that SQLite's integrity check finds, or None on PostgreSQL, where no check is run."""
    with _snapshot(url) as connection:
        if connection.dialect.name != "sqlite":
            return None
        return [line for line in connection.scalars(sa.text("PRAGMA integrity_check")) if line != "ok"]


@contextmanager
def _snapshot(url: str) -> Iterator[sa.Connection]:
    engine = open_engine(url)
    try:
        with engine.connect() as connection:
            if engine.dialect.name == "sqlite":
                connection.begin_nested()  # On a prepared engine, this begins the transaction without the write lock.
            else:
                connection.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            yield connection
    finally:
        engine.dispose()


def _rows(connection: sa.Connection, table: str, *conditions: sa.ColumnElement[bool]) -> list[Row]:
    schema, _, name = table.rpartition(".")
    query = sa.select(sa.text("*")).select_from(sa.table(name, schema=schema or None)).where(*conditions)
    return [dict(row) for row in connection.execute(query).mappings()]
