"""Record a move in its two databases, and close its source for writing.

The record is attached to the version table: as a comment on PostgreSQL, and inside an idle trigger on SQLite. It
therefore needs no revision, is not copied with the rows, and disappears when the tables are dropped.

The source is closed by triggers, which also stop processes that are already connected.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Final

import sqlalchemy as sa

from recovery.storage.backends.base import MOVED
from recovery.storage.schema import Tables

RECORD: Final = re.compile(r"recovery move ([0-9a-f]+)")
"""Matches a stored `Marks`. Its JSON is written in hexadecimal, because DDL takes no parameters."""
SQLITE_WRITES: Final = ("insert", "update", "delete")


@dataclass(frozen=True, slots=True)
class Departure:
    """A move, as its source records it. `target` describes the target, and never contains a password."""

    move_id: str
    moved_at: float
    target: str
    target_identity: str
    is_done: bool = False

    @property
    def time(self) -> str:
        """When the source was closed, in UTC."""
        return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(self.moved_at))

    @property
    def sentence(self) -> str:
        """The message of the error that a write to the closed source raises."""
        return MOVED.format(time=self.time)


@dataclass(frozen=True, slots=True)
class Marks:
    """The move that has closed these tables, and the id and row counts of the move that has filled them."""

    departure: Departure | None = None
    arrival_id: str | None = None
    arrived_rows: Mapping[str, int] | None = None
    awaited_source: str | None = None
    """Describes the source of an unfinished move to these tables, without its password."""


def read(connection: sa.Connection, tables: Tables) -> Marks:
    """Return what is recorded about moves. The tables need not exist."""
    if connection.dialect.name == "sqlite":
        query = "SELECT sql FROM sqlite_master WHERE type = 'trigger' AND name = :name"
        name = _record_trigger(tables)
    else:
        query = "SELECT obj_description(to_regclass(:name), 'pg_class')"
        name = connection.dialect.identifier_preparer.format_table(tables.version)
    if not (match := RECORD.search(connection.scalar(sa.text(query), {"name": name}) or "")):
        return Marks()
    fields = json.loads(bytes.fromhex(match[1]))
    departure = fields["departure"] and Departure(**fields["departure"])
    return Marks(departure, fields["arrival_id"], fields["arrived_rows"], fields.get("awaited_source"))


def write(connection: sa.Connection, tables: Tables, marks: Marks) -> None:
    """Replace the record. Like the functions below, call this inside `exclusively`, which selects the schema."""
    text = f"recovery move {json.dumps(asdict(marks)).encode().hex()}"
    if connection.dialect.name == "sqlite":
        trigger = _record_trigger(tables)
        connection.exec_driver_sql(f"DROP TRIGGER IF EXISTS {trigger}")
        connection.exec_driver_sql(
            f"CREATE TRIGGER {trigger} AFTER DELETE ON {tables.version.name} BEGIN SELECT '{text}'; END"
        )
    else:
        connection.exec_driver_sql(f"COMMENT ON TABLE {tables.version.name} IS '{text}'")


def write_departure(connection: sa.Connection, tables: Tables, departure: Departure | None) -> None:
    """Replace the record of the move that has closed the tables."""
    write(connection, tables, replace(read(connection, tables), departure=departure))


def write_awaited_source(connection: sa.Connection, tables: Tables, source: str | None) -> None:
    """Mark the tables as the target of an unfinished move, or remove that mark with None."""
    write(connection, tables, replace(read(connection, tables), awaited_source=source))


def close(connection: sa.Connection, tables: Tables, departure: Departure) -> None:
    """Make every write to the tables fail, and record why."""
    write_departure(connection, tables, departure)
    if connection.dialect.name == "sqlite":
        for table in tables.metadata.sorted_tables:
            for verb in SQLITE_WRITES:
                connection.exec_driver_sql(
                    f"CREATE TRIGGER moved_{verb}_{table.name} BEFORE {verb} ON {table.name}"
                    f" BEGIN SELECT RAISE(ABORT, '{departure.sentence}'); END"
                )
        return
    connection.exec_driver_sql(
        f"CREATE OR REPLACE FUNCTION {_function(tables)} RETURNS trigger LANGUAGE plpgsql"
        f" AS $$ BEGIN RAISE '{departure.sentence}' USING ERRCODE = 'RC002'; END $$"
    )
    for table in tables.metadata.sorted_tables:
        connection.exec_driver_sql(
            f"CREATE OR REPLACE TRIGGER recovery_moved BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON {table.name}"
            f" FOR EACH STATEMENT EXECUTE FUNCTION {_function(tables)}"
        )


def reopen(connection: sa.Connection, tables: Tables) -> None:
    """Undo `close`."""
    write_departure(connection, tables, None)
    if connection.dialect.name == "sqlite":
        for table in tables.metadata.sorted_tables:
            for verb in SQLITE_WRITES:
                connection.exec_driver_sql(f"DROP TRIGGER IF EXISTS moved_{verb}_{table.name}")
    else:
        connection.exec_driver_sql(drop_function(tables))


def drop_function(tables: Tables) -> str:
    """Return the PostgreSQL statement that drops the function behind the triggers, and the triggers with it."""
    return f"DROP FUNCTION IF EXISTS {_function(tables)} CASCADE"


def _function(tables: Tables) -> str:
    return f"{tables.prefix}recovery_moved()"


def _record_trigger(tables: Tables) -> str:
    return f"{tables.prefix}recovery_move"
