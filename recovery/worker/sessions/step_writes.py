"""Follows the changes that `once` steps leave in the handler's sessions, because a replay skips them (clause 11.37).

Sessions and transactions are referenced weakly, so that a forgotten session still gives up its locks.
"""

from __future__ import annotations

import re
import sys
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date
from functools import cache, partial
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID
from weakref import WeakKeyDictionary, WeakSet, ref

import sqlalchemy as sa

from recovery.storage.backends.base import is_autocommit
from recovery.storage.callers.async_sessions import is_in_greenlet, proxy_of
from recovery.storage.callers.sqlalchemy_internals import bound_values, listen_to_all_statements, prefetch_rows

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction

CHANGES_ROWS: Final = re.compile(
    r"(?:\s|--[^\n]*|/\*.*?\*/)*+(?:WITH\b.*[()]\s*)?(?:INSERT|UPDATE|DELETE|REPLACE|MERGE|TRUNCATE)\s",
    re.IGNORECASE | re.DOTALL,
)
COMMITS: Final = re.compile(r"\s*COMMIT\b", re.IGNORECASE)
UPDATES: Final = re.compile(r"\bUPDATE\b", re.IGNORECASE)
INCREMENTS: Final = re.compile(r"""\b(\w+)"?\s*=[\s(]*(?:"?\w+"?\.)*"?\1"?\s*[+-]""")
COMPARED_MAX: Final = 1_000
"""How many updates and assignments are kept. Comparing them takes quadratic time."""
Unflushed = dict[tuple[object, ...], object]
_watchers: Final[WeakKeyDictionary[Session, Callable[[], StepWrites | None]]] = WeakKeyDictionary()
_sessions: Final[WeakKeyDictionary[sa.Connection, ref[Session]]] = WeakKeyDictionary()
_current: Final[ContextVar[Callable[[], StepWrites | None]]] = ContextVar("recovery.step_writes", default=lambda: None)


@dataclass(frozen=True, eq=False)
class _Assignment:
    """The new value of a column's attribute, which has not been flushed."""

    # The table's name, the values of the row's primary key, and the column's name.
    place: tuple[str, ...]
    value: object


@dataclass(frozen=True)
class _Change:
    step: int
    # The savepoints around the change, and then the session's transaction.
    transactions: tuple[ref[SessionTransaction], ...]
    # If this is the whole change, another session or connection may save it instead.
    assignment: _Assignment | None = None


@dataclass(frozen=True)
class _Update:
    """An UPDATE statement of the handler, on any connection."""

    session: ref[Session] | None
    # The words of the SQL, and its parameters as text.
    words: frozenset[str]
    incremented_columns: list[str]
    values: list[object]

    def saves(self, assignment: object) -> bool:
        """Return whether the statement names this row and column, and has this value or increments the column."""
        if not isinstance(assignment, _Assignment) or not self.words.issuperset(assignment.place):
            return False
        if assignment.place[-1] in self.incremented_columns:
            return True
        with suppress(Exception):  # Comparing runs the code of the user's type.
            return str(assignment.value) in self.words or assignment.value in self.values
        return False

    def settled_among(self, changes: set[_Change]) -> set[_Change]:
        """Return the changes that the statement saves, and the earlier values of the same attributes."""
        in_order = sorted(changes, key=lambda change: change.step)
        places = {change: change.assignment.place for change in in_order if change.assignment}
        last_saved_steps = {place: change.step for change, place in places.items() if self.saves(change.assignment)}
        return {change for change, place in places.items() if change.step <= last_saved_steps.get(place, -1)}


class StepWrites:
    """The uncommitted changes of one attempt's steps. The thread that uses a session writes here, without a lock."""

    def __init__(self, is_unwinding: Callable[[], bool], on_settled: Callable[[], None]) -> None:
        self._on_settled = on_settled
        self._is_unwinding = is_unwinding
        self._outer_error_id = id(sys.exception())
        """Identifies an exception that was being handled before the handler began."""
        self._step: int | None = None
        self._earlier: WeakKeyDictionary[Session, Unflushed] = WeakKeyDictionary()
        """For each of the handler's sessions, what is still unflushed of the changes from before the current step."""
        self._flushing_earlier: WeakSet[Session] = WeakSet()
        self._recent: set[_Change] = set()
        """The changes of the step whose function is running."""
        self._left: set[_Change] = set()
        self._undone: set[_Change] = set()
        """Those in `_left` that an error has rolled back, so that no commit can save them."""
        self._updates: deque[_Update] = deque(maxlen=COMPARED_MAX)
        self._locked_files: WeakKeyDictionary[Session, str] = WeakKeyDictionary()

    def watch(self, session: Session) -> None:
        """Follow a session that the handler uses."""
        listen_to(session)
        _watchers[session] = ref(self)
        _current.set(ref(self))  # A step may run in another asyncio task than the rest of its handler.
        self._earlier.setdefault(session, {})

    def begin_step(self, number: int) -> None:
        """Record that a step's function is about to run."""
        self._step = number
        _current.set(ref(self))
        for session in list(self._earlier):
            self._earlier[session] = _unflushed(session)

    def collect(self) -> None:
        """Record what the step has left so far. Call this before the handler can close its sessions."""
        for session in list(self._earlier):
            self._note_unflushed(session)
        self._left |= self._recent
        self._recent = set()

    def end_step(self) -> None:
        """Record that further changes are the handler's own."""
        self._step = None
        self._updates.clear()
        self._earlier = WeakKeyDictionary({session: {} for session in list(self._earlier)})

    def uncommitted_steps(self) -> set[int]:
        """Return the steps whose changes are neither committed nor rolled back on purpose."""
        return {change.step for change in list(self._left)}

    def before_statement(self, connection: sa.Connection, statement: str, context: Any) -> None:
        """Notice an UPDATE, which may save what a step sets on an object of another session."""
        is_relevant = self._left or (self._step is not None and self._earlier)
        if not (is_relevant and CHANGES_ROWS.match(statement) and UPDATES.search(statement)):
            return
        values = bound_values(context)
        keys = (str(value) for value in values if isinstance(value, int | str | UUID | date))
        words = frozenset((*re.findall(r"\w+", statement), *keys))
        update = _Update(_sessions.get(connection), words, INCREMENTS.findall(statement), values)
        if self._step is not None:
            self._updates.append(update)
        session = update.session() if update.session else None
        others = self._left - self._within(session.get_transaction() if session else None)
        saved = update.settled_among(others)
        if session is not None:  # That session must still commit them.
            self._left |= {_Change(change.step, _open_transactions(session), change.assignment) for change in saved}
        self._forget(saved)

    def step_locking(self, file: str) -> int | None:
        """Return a step whose changes are in a transaction that has the write lock of this SQLite file."""
        for session, locked in list(self._locked_files.items()):
            with suppress(OSError):
                if Path(locked).samefile(file):
                    return min((change.step for change in self._within(session.get_transaction())), default=None)
        return None

    def before_flush(self, session: Session, *_: object) -> None:
        """Tell the step's own changes from earlier ones, which a query in the step flushes too."""
        self._note_unflushed(session)
        if self._earlier.get(session):
            self._flushing_earlier.add(session)

    def after_flush(self, session: Session, *_: object) -> None:
        """Record that no earlier change is waiting any more."""
        self._earlier[session] = {}
        self._flushing_earlier.discard(session)

    def after_write(self, session: Session, connection: sa.Connection) -> None:
        """Record a statement that has changed rows."""
        # If the session is bound to a connection, its owner commits, perhaps after the attempt.
        if is_autocommit(connection) or session.bind is connection:
            self.after_commit(session)
            return
        if connection.dialect.name == "sqlite":
            self._locked_files[session] = connection.engine.url.database or ""
        if session not in self._flushing_earlier:
            self._note_change(session)

    def after_commit(self, session: Session) -> None:
        """Forget the changes that are now safe. Releasing a savepoint saves nothing."""
        if not session.in_nested_transaction():
            self._locked_files.pop(session, None)
            self._forget(self._within(session.get_transaction()) - self._undone)

    def on_connection_commit(self, session: Session) -> None:
        """Record a commit that bypasses the session, and so saves only what was flushed."""
        transaction = session.get_transaction()
        if transaction is not None and transaction.is_active:  # It is not during the session's own commit.
            self._recent -= self._within(transaction)
            if not _unflushed(session):
                self.after_commit(session)

    def after_soft_rollback(self, session: Session, transaction: SessionTransaction) -> None:
        """Forget the changes that their own step has rolled back, or that the handler does not want."""
        changes = self._within(transaction)
        self._recent -= changes
        if changes and (self._is_unwinding() or _has_error_in_flight(session, self._outer_error_id)):
            self._undone |= changes & self._left
        else:
            self._forget(changes)

    def after_transaction_end(self, session: Session, transaction: SessionTransaction) -> None:
        """Forget the changes of a session that their own step has closed."""
        if transaction.parent is None:
            self.after_flush(session)
            self._locked_files.pop(session, None)
            self._recent -= self._within(transaction)

    def _note_unflushed(self, session: Session) -> None:
        if self._step is None:
            return
        elsewhere = [update for update in list(self._updates) if update.session != ref(session)]
        for key, change in _unflushed(session).items():
            if key not in self._earlier.get(session, {}) and not any(update.saves(change) for update in elsewhere):
                self._note_change(session, change if isinstance(change, _Assignment) else None)

    def _note_change(self, session: Session, assignment: _Assignment | None = None) -> None:
        if self._step is not None and session.in_transaction():
            has_room = len(self._recent) + len(self._left) < COMPARED_MAX
            self._recent.add(_Change(self._step, _open_transactions(session), assignment if has_room else None))

    def _within(self, transaction: SessionTransaction | None) -> set[_Change]:
        return {each for each in self._left | self._recent if transaction and ref(transaction) in each.transactions}

    def _forget(self, changes: set[_Change]) -> None:
        self._left -= changes
        self._recent -= changes
        if changes:
            self._on_settled()


@cache
def watch_statements() -> None:
    """Pass the statements of all engines on to the `StepWrites` of the handler that runs them."""
    listen_to_all_statements(_before_statement)


def _before_statement(
    connection: sa.Connection, _cursor: object, statement: str, _values: object, context: Any, *_: object
) -> None:
    if (writes := _current.get()()) is not None:
        writes.before_statement(connection, statement, context)


def listen_to(session: Session) -> None:
    """Pass a session's events on to the `StepWrites` that watches it. Call this before the session connects."""
    if session not in _watchers:
        _watchers[session] = lambda: None
        sa.event.listen(session, "after_begin", _watch_connection)
        for event in ("before_flush", "after_flush", "after_commit", "after_soft_rollback", "after_transaction_end"):
            sa.event.listen(session, event, partial(_tell, event))


def _tell(event: str, session: Session | None, *arguments: object) -> None:
    if session is not None and (writes := _watchers[session]()) is not None:
        getattr(writes, event)(session, *arguments)


def _watch_connection(session: Session, _transaction: object, connection: sa.Connection) -> None:
    if connection not in _sessions:
        sa.event.listen(connection, "after_cursor_execute", _after_statement)
        sa.event.listen(connection, "commit", _on_commit)
    _sessions[connection] = ref(session)


def _on_commit(connection: sa.Connection) -> None:
    _tell("on_connection_commit", _sessions[connection]())


def _after_statement(
    connection: sa.Connection, cursor: Any, statement: str, _values: object, context: Any, *_: object
) -> None:
    if COMMITS.match(statement):
        _on_commit(connection)
    elif CHANGES_ROWS.match(statement) and _has_matched_rows(cursor, context):
        _tell("after_write", _sessions[connection](), connection)


def _has_matched_rows(cursor: Any, context: Any) -> bool:
    if not (cursor.description and context and context.dialect.name == "sqlite"):
        return bool(cursor.rowcount)
    if context.executemany:
        return True
    return bool(prefetch_rows(cursor, context))  # With RETURNING, SQLite counts rows only when they are fetched.


def _open_transactions(session: Session) -> tuple[ref[SessionTransaction], ...]:
    transactions = []
    transaction = session.get_nested_transaction() or session.get_transaction()
    while transaction is not None:
        transactions.append(ref(transaction))
        transaction = transaction.parent
    return tuple(transactions)


def _unflushed(session: Session) -> Unflushed:
    """Return a key for each change that awaits a flush. The keys hold ids, whose objects the values keep alive."""
    changes: Unflushed = {("deleted", id(row)): row for row in session.deleted}
    for row in session.new:
        values = [value for value in vars(row).values() if value is not None]
        changes["new", id(row), *map(id, values)] = values
    for row in session.dirty:
        state = sa.inspect(row)
        for attribute in (*state.mapper.column_attrs, *state.mapper.relationships):
            history = state.attrs[attribute.key].history
            column: Any = state.mapper.columns.get(attribute.key)
            if history.added and isinstance(column, sa.Column):
                value = history.added[0]
                place = (column.table.name, *map(str, state.identity or ()), column.name)
                changes[id(row), attribute.key, id(value)] = _Assignment(place, value)
            else:
                changes |= {(id(row), attribute.key, id(value)): value for value in (*history.added, *history.deleted)}
    return changes


def _has_error_in_flight(session: Session, outer_error_id: int) -> bool:
    """Return whether the rollback that is in progress was called while an exception was handled."""

    async def callers_error() -> BaseException | None:
        return sys.exception()

    # An AsyncSession works in a greenlet, which does not see its caller's exception.
    error = sys.exception() or (sa.util.await_only(callers_error()) if proxy_of(session) and is_in_greenlet() else None)
    if error is not None and id(error) != outer_error_id:
        return True
    # `async_sessionmaker.begin()` even exits in another asyncio task. Such a block rolls back only after an error.
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
    inner = takewhile(lambda frame: frame.f_globals.get("__name__", "").startswith((__name__, "sqlalchemy.")), frames)
    return any(frame.f_code.co_name == "__exit__" for frame in inner)
