"""Decides whether and how a function runs again after a conflict, and records that it does (clause 4.49)."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import sqlalchemy as sa

from recovery import handlers
from recovery.app.session_sends import TaskSession
from recovery.storage.backends import backend_of
from recovery.storage.callers.write_patterns import RowIds, assigned_columns, row_id, without_literals

if TYPE_CHECKING:
    from sqlalchemy.orm import Mapper

QUICK_SECONDS: Final = 1.0
QUICK_SECONDS_WITH_ONE_WRITER: Final = 0.1
"""A run that takes no longer may hold its locks from the start. SQLite's lock keeps out every writer, not just some."""
RUNS_MAX: Final = 10
"""Only a function that changes other rows in each run gets this far."""
UNHELPED_RUNS_MAX: Final = 3
"""The limit if a further run would be no more likely to succeed than the last one, or would be slow."""

Key = tuple[Any, ...]


@dataclass
class TableRows:
    """Rows of one table, by primary key."""

    mapper: Mapper[Any]
    keys: set[Key] = field(default_factory=set)


class Conflict(handlers.Failed):
    """Rolls back a run that would overwrite another transaction's change, or might deadlock with it."""

    may_pause = False

    def __init__(self, cause: str, remedy: str, row: object) -> None:
        super().__init__(f"{cause}, so nothing was committed. {remedy}")
        self.cause = cause
        self.remedy = remedy
        self.row = row
        """The identity key of the row."""


class Run:
    """One call of a function within its attempt. `earlier` is the run before it, whose conflict has caused this one."""

    conflict: Conflict | None = None
    _was_quick = False
    _waited_seconds = 0.0

    def __init__(self, sends: TaskSession, earlier: Run | None, may_run_twice: Callable[[], bool]) -> None:
        self._sends = sends
        self._may_run_twice = may_run_twice
        self.number: int = 1 if earlier is None else earlier.number + 1
        self.rows: dict[sa.FromClause, TableRows] = {} if earlier is None else earlier.rows
        """The rows that this run and the earlier ones have set out to update, with the tables in that order."""
        self.must_lock: bool = earlier is not None and earlier._next_run_locks()
        """Whether those rows have yet to be locked, before the function reads them."""
        self._locked_count = self._row_count() if self.must_lock else 0
        self._other_writes: dict[str, RowIds | None] = {}
        """The statements by which it has changed or locked the same database on other connections, and their rows."""
        self._began_at = time.monotonic()

    def has_one_writer(self) -> bool:
        """Return whether a lock on a row is a lock on the whole database, as on SQLite."""
        return backend_of(self._sends.guard.engine).has_one_writer

    def notice_wait(self, seconds: float) -> None:
        """Record a wait for SQLite's write lock, which does not count as the function's time."""
        self._waited_seconds += seconds

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Do not count the time of this block as the function's."""
        waited_seconds = self._waited_seconds
        began_at = time.monotonic()
        yield
        self._waited_seconds = waited_seconds + time.monotonic() - began_at

    def notice_other_write(self, statement: str, rows: RowIds | None) -> None:
        """Record the function's write on another connection. The statement is empty if it has changed nothing.

        `rows` is None if any row may be affected.
        """
        statement = without_literals(statement)  # A long job would otherwise keep each one.
        earlier_rows = self._other_writes.setdefault(statement, set())
        if rows is None:
            self._other_writes[statement] = None
        elif earlier_rows is not None:
            earlier_rows |= rows

    def has_set_elsewhere(self, column: sa.Column[Any], key: Key) -> bool:
        """Return whether the function itself may have set this column of this row on another connection."""
        name = (column.table.name.lower(), column.name.lower())
        writes = self._other_writes.copy().items()
        return any((rows is None or row_id(key) in rows) and name in assigned_columns(text) for text, rows in writes)

    def notice_conflict(self, conflict: Conflict) -> None:
        """Record why this run cannot commit."""
        self.conflict = conflict
        self._was_quick = self._is_quick()

    def notice_lock(self) -> None:
        """Record that the rows of the earlier runs are being locked."""
        self.must_lock = False

    def names_updated_table(self, statement: str) -> bool:
        """Return whether a statement uses the table of one of `rows`."""
        tables = (table for rows in self.rows.values() for table in rows.mapper.tables)
        return any(re.search(rf"(?<!\w){re.escape(table.name)}(?!\w)", statement) for table in tables)

    def may_give_way(self) -> bool:
        """Return whether a rerun that locks its rows in one order could take the place of a wait for a lock."""
        return not self.has_one_writer() and self._is_quick() and self._may_lock() and self._may_rerun(RUNS_MAX)

    def needs_rerun(self) -> bool:
        """Return whether the run has had a conflict, and the function is to run again in this attempt."""
        would_help = self._next_run_locks() and (self._was_quick or self._row_count() > self._locked_count)
        return self.conflict is not None and self._may_rerun(RUNS_MAX if would_help else UNHELPED_RUNS_MAX)

    def _next_run_locks(self) -> bool:
        # Most conflicts do not recur. So a lock that costs others much is taken only after the second.
        is_second = self.number > 1
        is_worth_it = (self._was_quick and is_second) if self.has_one_writer() else (self._was_quick or is_second)
        return is_worth_it and self._may_lock()

    def _may_lock(self) -> bool:
        """Return False if the function might wait for its own lock on another connection."""
        statements = self._other_writes.copy()
        return not (statements if self.has_one_writer() else any(map(self.names_updated_table, statements)))

    def _may_rerun(self, runs_max: int) -> bool:
        return self.number < runs_max and not self._sends.has_sent_apart and self._may_run_twice()

    def _is_quick(self) -> bool:
        seconds_max = QUICK_SECONDS_WITH_ONE_WRITER if self.has_one_writer() else QUICK_SECONDS
        return time.monotonic() - self._began_at - self._waited_seconds <= seconds_max

    def _row_count(self) -> int:
        return sum(len(rows.keys) for rows in self.rows.values())
