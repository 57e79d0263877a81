"""Records in which transactions `once` steps leave changes, and whether those commit (clause 11.37).

Sessions and transactions are referenced weakly, so that a forgotten session still gives up its locks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary, WeakSet, ref

import sqlalchemy as sa

from recovery.storage.backends.base import is_autocommit
from recovery.storage.callers.write_patterns import has_changed_rows
from recovery.worker.sessions.detached_objects import was_assigned_since

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction

ENCLOSING: Final = 0
"""The number of a step that takes other steps, until it has returned and gets its own."""
_watchers: Final[WeakKeyDictionary[Session, Callable[[], StepWrites | None]]] = WeakKeyDictionary()
_sessions: Final[WeakKeyDictionary[sa.Connection, ref[Session]]] = WeakKeyDictionary()


class _Unflushed:
    """A snapshot of the rows that a session has yet to flush."""

    def __init__(self, changed: Iterable[object] = (), deleted: Iterable[object] = ()) -> None:
        self._attributes = {id(row): vars(row).copy() for row in changed}
        self._deleted = set(map(id, deleted))
        self.is_empty = not (self._attributes or self._deleted)

    def has_grown(self, session: Session) -> bool:
        """Return whether the session has further changes now."""
        new = session.new
        if set(map(id, new)) - self._attributes.keys() or set(map(id, session.deleted)) - self._deleted:
            return True
        return any(was_assigned_since(row, self._attributes.get(id(row), {})) for row in (*new, *session.dirty))


class StepWrites:
    """The uncommitted changes of one attempt's steps. The thread that uses a session writes here, without a lock."""

    def __init__(self) -> None:
        self._step: int | None = None
        self._enclosing_count = 0
        self._watched: WeakSet[Session] = WeakSet()
        self._earlier: WeakKeyDictionary[Session, _Unflushed] = WeakKeyDictionary()
        """The handler's changes from before the running step, until they are flushed."""
        self._flushing_earlier: WeakSet[Session] = WeakSet()
        self._recent: set[ref[SessionTransaction]] = set()
        """The transactions and savepoints in which the running step has made changes."""
        self._left: dict[ref[SessionTransaction], set[int]] = {}
        """The steps that have returned with changes in each transaction or savepoint. Only a commit removes them."""
        self._locked_files: WeakKeyDictionary[Session, str] = WeakKeyDictionary()

    def watch(self, session: Session) -> None:
        """Follow a session in which the handler has begun a transaction."""
        listen_to(session)
        _watchers[session] = ref(self)
        self._watched.add(session)

    def begin_step(self, number: int) -> None:
        """Record that a step's function is about to run."""
        if self._step is not None:
            self.collect()
            self._recent.clear()
        self._step = number
        with suppress(RuntimeError):  # Another of the handler's threads may be changing a session.
            for session in self._watched:
                self._earlier[session] = _Unflushed([*session.new, *session.dirty], session.deleted)

    def collect(self) -> None:
        """Record what the step has left so far. Call this before the handler can close its sessions."""
        with suppress(RuntimeError):  # As above.
            for session in self._watched:
                self._note_unflushed(session)
        if (step := self._step) is not None:
            for transaction in self._recent.copy():
                self._left.setdefault(transaction, set()).add(step)

    def end_step(self) -> None:
        """Record that further changes are the handler's own, or those of the enclosing step."""
        self._step = None
        self._recent.clear()
        self._earlier.clear()
        if self._enclosing_count:
            self.begin_step(ENCLOSING)

    @contextmanager
    def enclosing_step(self) -> Iterator[None]:
        """Surround a function that a replay skips, although it may take steps, such as an agent's output function."""
        self._enclosing_count += 1
        self.begin_step(ENCLOSING)
        try:
            yield
        finally:
            self.collect()
            self._enclosing_count -= 1
            self.end_step()

    def number_enclosing_step(self, number: int) -> None:
        """Give the changes of `enclosing_step` the number under which it is stored."""
        for steps in self._left.values():
            if ENCLOSING in steps:
                steps.symmetric_difference_update({ENCLOSING, number})

    def uncommitted_steps(self) -> set[int]:
        """Return the steps that have left changes in a transaction that has not committed."""
        return set().union(*self._left.values())

    def step_locking(self, file: str) -> int | None:
        """Return a step whose changes are in a transaction that has the write lock of this SQLite file."""
        for session, locked in list(self._locked_files.items()):
            with suppress(OSError):
                if Path(locked).samefile(file):
                    transactions = filter(None, (session.get_transaction(), session.get_nested_transaction()))
                    return min((step for each in transactions for step in self._left.get(ref(each), ())), default=None)
        return None

    def before_flush(self, session: Session, *_: object) -> None:
        """Tell the step's own changes from earlier ones, which a query in the step flushes too."""
        self._note_unflushed(session)
        if (earlier := self._earlier.pop(session, None)) is not None and not earlier.is_empty:
            self._flushing_earlier.add(session)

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
        """Forget the changes of a transaction. Those of a savepoint pass to the transaction around it."""
        if (transaction := _innermost(session)) is None:
            return
        steps = self._left.pop(ref(transaction), set())
        if transaction.parent is not None:
            self._left.setdefault(ref(transaction.parent), set()).update(steps)
            if ref(transaction) in self._recent:
                self._recent.add(ref(transaction.parent))
        self._recent.discard(ref(transaction))

    def after_transaction_end(self, session: Session, transaction: SessionTransaction) -> None:
        """Forget the changes that their own step has discarded. Each flush ends with this event too."""
        self._recent.discard(ref(transaction))
        self._flushing_earlier.discard(session)
        if transaction.parent is None:
            self._earlier.pop(session, None)
            self._locked_files.pop(session, None)

    def _note_unflushed(self, session: Session) -> None:
        if self._step is not None and self._earlier.get(session, _Unflushed()).has_grown(session):
            self._note_change(session)

    def _note_change(self, session: Session) -> None:
        if self._step is not None and (transaction := _innermost(session)) is not None:
            self._recent.add(ref(transaction))


def _innermost(session: Session) -> SessionTransaction | None:
    return session.get_nested_transaction() or session.get_transaction()


def listen_to(session: Session) -> None:
    """Pass a session's events on to the `StepWrites` that watches it. Call this before the session connects."""
    if session not in _watchers:
        _watchers[session] = lambda: None
        sa.event.listen(session, "after_begin", _watch_connection)
        for event in ("before_flush", "after_commit", "after_transaction_end"):
            sa.event.listen(session, event, partial(_tell, event))


def _tell(event: str, session: Session | None, *arguments: object) -> None:
    if session is not None and (writes := _watchers[session]()) is not None:
        getattr(writes, event)(session, *arguments)


def _watch_connection(session: Session, _transaction: object, connection: sa.Connection) -> None:
    if connection not in _sessions:
        sa.event.listen(connection, "after_cursor_execute", _after_statement)
    _sessions[connection] = ref(session)


def _after_statement(connection: sa.Connection, cursor: Any, statement: str, *_: object) -> None:
    if has_changed_rows(connection, cursor, statement):
        _tell("after_write", _sessions[connection](), connection)
