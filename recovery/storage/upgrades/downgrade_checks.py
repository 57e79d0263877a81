"""Refuse a downgrade that would lose data, strand a task, or break the application's own tables (clause 9.24)."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.short_ids import short_id
from recovery.storage.backends.base import DEPENDENT_OBJECTS, original, reported, sqlstate
from recovery.storage.backends.postgresql.migrations import SPLIT, sql_to_move_misplaced_tables
from recovery.storage.schema import Tables

BASE: Final = "base"
REBUILDS_TASKS: Final = "0007"
"""The revision that drops and recreates the table `tasks` on SQLite, in both directions."""
BOOKKEEPING: Final = frozenset(
    {
        *("recovery_version", "workers", "task_slots", "task_keys", "task_deletions", "task_deleted_runs"),
        *("tasks.isolated_at", "tasks.key_taken_at", "tasks.has_default_attempts", "tasks.burst_at"),
        *("tasks.first_due_at", "task_steps.taken_at", "task_schedules.declared_at"),
        *("tokens.rate_used", "tokens.rate_used_at", "tasks.seen_available_at", "task_limits.last_turns"),
        *("tasks.chunks", "task_steps.has_details", "task_excerpts"),
        "receipts.consumers",  # Without it, a receipt counts for all consumers.
    }
)
"""The tables and columns that hold nothing that a user has stored."""
HAS_DATA: Final = {"is_cleanup": "is_cleanup", "details": "details <> '{}'"}
"""The conditions under which these columns hold data. Any other column does so unless it is NULL."""
NEW_WAITS: Final = {
    "0007": "t.state IN ('suspended', 'asked')",
    "0008": "t.state = 'blocked'",
    "0020": "t.ended_at IS NULL AND i.task_id IN (SELECT task_id FROM {prefix}task_event_waits)",
}
"""For each revision that added a way to wait, the condition for the tasks that wait that way."""
SNAPSHOTS: Final = ("REPEATABLE READ", "SERIALIZABLE")
NAMED_MAX: Final = 5
SQLITE_DEPENDENT: Final = re.compile(r"error in ((?:view|index|trigger) [^\s:]+)")
INDEXES_ON_COLUMN: Final = sa.text(
    "SELECT relname FROM pg_depend JOIN pg_class ON pg_class.oid = objid AND classid = pg_class.tableoid"
    " JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)"
    " WHERE relkind = 'i' AND attrelid = to_regclass(:table) AND attname = :column"
)


class DowngradeRefused(Misconfigured):
    """A downgrade has changed nothing. `needs_discard` is true if only the data that it would delete is in its way."""

    def __init__(self, reason: str, *, needs_discard: bool = False) -> None:
        super().__init__(reason)
        self.needs_discard = needs_discard


class DowngradeChecks:
    """Reads from a downgrade's SQL what it drops, and checks that against the database."""

    def __init__(self, tables: Tables, start: str, target: str, sql: str) -> None:
        self._tables = tables
        self._start = start
        self._target = target
        self.dropped_tables: list[str] = re.findall(r"DROP TABLE (\w+)", sql)
        columns = re.findall(r'ALTER TABLE (\w+) DROP COLUMN "?(\w+)', sql)
        self._dropped_columns = [(table, column) for table, column in columns if table not in self.dropped_tables]

    def run(self, connection: sa.Connection, *, discard: bool) -> None:
        """Raise DowngradeRefused unless the downgrade is safe."""
        # With a table missing from our schema, its name could resolve to one of the application's.
        if repair := sql_to_move_misplaced_tables(connection, self._tables):
            raise DowngradeRefused(f"{SPLIT} Run this first: {repair}")
        self._check_waiting_tasks(connection)
        if dependents := list(self._dependents(connection)):
            raise _dependents_refusal(", ".join(dependents))
        if not discard and connection.dialect.name != "sqlite" and connection.get_isolation_level() in SNAPSHOTS:
            raise DowngradeRefused(
                "Checking a downgrade for data loss requires the isolation level READ COMMITTED.", needs_discard=True
            )
        if not discard and (names := sorted(self._names_with_data(connection))):
            raise DowngradeRefused(
                f"The downgrade to {self._target} would delete the data in {', '.join(names)}.", needs_discard=True
            )

    def statements(self, dialect: str) -> Iterator[str]:
        """Yield the statements that make printed SQL fail if it would strand a task or break a foreign key."""
        queries = {
            "waiting_tasks_must_end_first": self._waiting_query(),
            "your_foreign_keys_must_be_dropped_first": self._sqlite_references() if dialect == "sqlite" else None,
        }
        table = f"{self._tables.prefix}recovery_downgrade"
        for constraint, query in queries.items():
            if query is not None:
                yield f"CREATE TABLE {table} (obstacles bigint CONSTRAINT {constraint} CHECK (obstacles = 0))"
                yield f"INSERT INTO {table} SELECT count(*) FROM ({query}) AS obstacles"
                yield f"DROP TABLE {table}"

    def _undoes(self, revision: str) -> bool:
        return self._target != BASE and self._target < revision <= self._start

    def _waiting_query(self) -> str | None:
        prefix = self._tables.prefix
        waits = " OR ".join(wait.format(prefix=prefix) for since, wait in NEW_WAITS.items() if self._undoes(since))
        tasks = f"{prefix}tasks AS t JOIN {prefix}inbox AS i ON i.number = t.number"
        return f"SELECT i.task_id, t.state FROM {tasks} WHERE {waits}" if waits else None

    def _check_waiting_tasks(self, connection: sa.Connection) -> None:
        query = self._waiting_query()
        if query is None or not (rows := connection.exec_driver_sql(f"{query} ORDER BY t.number").all()):
            return
        named = ", ".join(f"{short_id(task_id)} ({state})" for task_id, state in rows[:NAMED_MAX])
        more = f" and {len(rows) - NAMED_MAX:,} more" if len(rows) > NAMED_MAX else ""
        raise DowngradeRefused(
            f"Revision {self._target} cannot continue these tasks, so they must end first: {named}{more}. "
            "Wait for them, or cancel them."
        )

    def _sqlite_references(self) -> str:
        rebuilt = [self._tables.tasks.name] if self._undoes(REBUILDS_TASKS) else []
        names = ", ".join(f"'{name}'" for name in (*self.dropped_tables, *rebuilt))
        return (
            "SELECT DISTINCT name FROM sqlite_master, pragma_foreign_key_list(name) AS reference"
            f" WHERE type = 'table' AND lower(reference.\"table\") IN ({names})"
        )

    def _dependents(self, connection: sa.Connection) -> Iterator[str]:
        """Yield the application's objects that the database would damage without an error."""
        if connection.dialect.name == "sqlite":
            referring = connection.exec_driver_sql(self._sqlite_references()).scalars()
            yield from (f"a foreign key of table {name!r}" for name in referring)
            return
        ours = {index.name for table in self._tables.metadata.tables.values() for index in table.indexes}
        for table, column in self._dropped_columns:
            indexes = connection.scalars(INDEXES_ON_COLUMN, {"table": table, "column": column})
            yield from (f"index {name!r}" for name in indexes if name not in ours)

    def _names_with_data(self, connection: sa.Connection) -> Iterator[str]:
        sources = {table: table for table in self.dropped_tables}
        for table, column in self._dropped_columns:
            sources[f"{table}.{column}"] = f"{table} WHERE {HAS_DATA.get(column, f'{column} IS NOT NULL')}"
        for name, source in sources.items():
            plain_name = name.removeprefix(self._tables.prefix)
            is_bookkeeping = plain_name in BOOKKEEPING or plain_name.partition(".")[0] in BOOKKEEPING
            if not is_bookkeeping and connection.exec_driver_sql(f"SELECT 1 FROM {source} LIMIT 1").first():
                yield name


def check_unused(connection: sa.Connection, tables: Tables) -> None:
    """Raise DowngradeRefused if the queue has tasks, workers or receipts. This release needs today's tables."""
    for table in (tables.inbox, tables.workers, tables.receipts):
        if connection.exec_driver_sql(f"SELECT 1 FROM {table.name} LIMIT 1").first():
            raise DowngradeRefused(
                "The queue is in use, and the installed release needs these tables.", needs_discard=True
            )


@contextmanager
def naming_dependents() -> Iterator[None]:
    """Raise DowngradeRefused if the database rejects a statement because of a view, an index or a foreign key."""
    try:
        yield
    except sa.exc.DBAPIError as error:
        if sqlstate(error) == DEPENDENT_OBJECTS:
            raise _dependents_refusal(str(reported(error, "message_detail")).replace("\n", ", ")) from error
        if dependent := SQLITE_DEPENDENT.match(str(original(error))):
            raise _dependents_refusal(dependent[1]) from error
        raise


def _dependents_refusal(names: str) -> DowngradeRefused:
    return DowngradeRefused(f"Your own database objects depend on what the downgrade drops: {names}. Drop them first.")
