"""The rule for a task's session: only the worker's commit or the function's own `rollback()` may end its changes."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn

import sqlalchemy as sa

from recovery import handlers
from recovery.storage.backends import backend_of
from recovery.storage.sessions import finishing

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction

OWN_COMMIT: Final = (
    "a function with session=True must not commit, since the worker commits its changes with its result. Remove "
    "commit() and begin(), or use flush(). Remove close() and remove() too: the worker closes the session"
)
CLOSED: Final = (
    "a function with session=True closed its session, which discarded its changes. Remove close(), remove() and "
    "`with session`, also from the code that it calls: the worker commits and closes the session"
)
ENDED: Final = (
    "the transaction of a function with session=True ended before the worker could commit it. Do not commit or roll "
    "back its connection. To go on after a database error, use begin_nested(), or call session.rollback()"
)
TWO_SESSIONS: Final = (
    "a function with session=True called remove(), and then made changes in both the old session and the new one. "
    "Leave out remove(): the worker commits and closes the session"
)
_COMMENTS: Final = r"(?:\s|--[^\n]*|/\*.*?\*/)*+"
_CHANGE: Final = "(?:INSERT|UPDATE|DELETE|MERGE|REPLACE)"
_WRITES: Final = re.compile(rf"(?is){_COMMENTS}(?:{_CHANGE}|CREATE|ALTER|DROP|TRUNCATE|WITH\b.*[()]\s*{_CHANGE}\s)")
_COMMITS: Final = re.compile(rf"(?is){_COMMENTS}(?:COMMIT|END)\b")


class SessionGuard:
    """Watches the session of one attempt while its function runs. For an AsyncSession, this is the one that it wraps.

    After `remove()`, a scoped_session makes a new session. The guard watches that one too.
    """

    def __init__(self, session: Session, engine: sa.Engine, factory: object, task_id: str) -> None:
        self._engine, self._task_id = engine, task_id
        self._registry: Any = getattr(factory, "registry", None)
        self._scope = self._current_scope()
        self._first = session
        self._watched: list[_WatchedSession] = []

    def __enter__(self) -> None:
        self._stack = ExitStack()
        self._watch(self._first)

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        """Raise Failed if the rule was broken. After an exception, only a commit counts: nothing is stored anyway."""
        with self._stack:
            if any(watched.has_tried_commit for watched in self._watched) and isinstance(error, Exception | None):
                _refuse(OWN_COMMIT)  # Whatever the function has made of that error, another attempt would do the same.
            if error is None:
                for watched in self._watched:
                    watched.check()

    def notice(self, session: Session) -> None:
        """Watch a session that begins a transaction, if it has replaced the function's own."""
        if self._registry is None or any(session is watched.session for watched in self._watched):
            return
        if self._current_scope() == self._scope and self._registry.has():
            current = self._registry()
            if session is getattr(current, "sync_session", current):
                self._watch(session)

    def sessions(self) -> list[Session]:
        """Return all sessions that the function has had."""
        return [watched.session for watched in self._watched] or [self._first]

    def session(self) -> Session:
        """Return the session with the function's changes. Raises Failed if there are two."""
        if len(self._watched) == 1:
            return self._first
        changed = [watched.session for watched in self._watched if watched.has_changes()]
        if len(changed) > 1:
            _refuse(TWO_SESSIONS)
        return changed[0] if changed else self._watched[-1].session

    def _watch(self, session: Session) -> None:
        self._watched.append(_WatchedSession(session, self._engine, self._task_id, self._stack))

    def _current_scope(self) -> object:
        """A function may open another scope, such as a Flask context, for a session that it commits by itself."""
        return getattr(self._registry, "scopefunc", threading.get_ident)()


class _WatchedSession:
    """One session, and what its open transaction has done. Closing `stack` leaves the session as it was."""

    def __init__(self, session: Session, engine: sa.Engine, task_id: str, stack: ExitStack) -> None:
        self.session, self._engine, self._task_id, self._stack = session, engine, task_id, stack
        self.has_tried_commit = self._has_lost_changes = self._has_ended = self._saw_write = False
        self._connection: sa.Connection | None = None
        self._listened_to: set[sa.Connection] = set()
        self._has_written: Callable[[], bool] = bool
        self._listen(session, after_begin=self._after_begin, before_commit=self._before_commit)
        self._listen(session, after_transaction_end=self._after_end)
        # No event tells these calls apart, or comes before `close` has forgotten the objects that are not flushed.
        wrappers = {"rollback": self._roll_back} | dict.fromkeys(("close", "reset", "invalidate"), self._close)
        for name, wrapper in wrappers.items():
            setattr(session, name, partial(wrapper, getattr(session, name)))
            stack.callback(delattr, session, name)
        if session.in_transaction():  # A context of `around` has used it.
            self._watch_connection(session.connection())

    def check(self) -> None:
        """Raise Failed if the worker could not commit all that the function has changed."""
        self._notice_driver()
        if self._has_lost_changes or self._has_ended:
            _refuse(CLOSED if self._has_lost_changes else ENDED)

    def has_changes(self) -> bool:
        """Whether anything was added, changed or written. The database knows of writes that no statement shows."""
        session = self.session
        if self._saw_write or session.new or session.deleted or any(map(session.is_modified, session.dirty)):
            return True
        return self._is_connected() and self._has_written()

    def _is_connected(self) -> bool:
        return self._connection is not None and not (self._connection.closed or self._connection.invalidated)

    def _listen(self, target: object, **listeners: Callable[..., None]) -> None:
        for event, listener in listeners.items():
            sa.event.listen(target, event, listener)
            self._stack.callback(sa.event.remove, target, event, listener)

    def _after_begin(self, _session: Session, transaction: SessionTransaction, connection: sa.Connection) -> None:
        if transaction.parent is None:
            self._watch_connection(connection)

    def _watch_connection(self, connection: sa.Connection) -> None:
        if connection not in self._listened_to:  # It can come again, and no statement may be seen twice.
            self._listened_to.add(connection)
            self._listen(connection, before_cursor_execute=self._before_statement)
            self._listen(connection, commit=self._on_commit, rollback=self._on_rollback)
        if connection.engine is not self._engine:
            return
        backend, self._connection = backend_of(connection), connection
        if not isinstance(self.session.bind, sa.Connection):  # The transaction of a test has written before.
            self._has_written = backend.write_check(connection)
        # With Python's sqlite3, a savepoint that came before the first write would commit at its release.
        self._stack.enter_context(backend.beginning_before_writes(connection))
        finishing[connection] = self._task_id
        self._stack.callback(finishing.pop, connection, None)

    def _before_statement(self, connection: sa.Connection, _cursor: object, statement: str, *_: object) -> None:
        self._notice_driver()
        if _COMMITS.match(statement):
            self._refuse_commit()
        if _WRITES.match(statement):
            self._saw_write = True
            self._wrote_on = connection

    def _notice_driver(self) -> None:
        """Notice an end that SQLAlchemy has not seen: by the driver's own connection, by SQL text, or by SQLite."""
        if self._saw_write and self._wrote_on is self._connection and self._is_connected():
            self._has_ended |= not backend_of(self._wrote_on).has_transaction(self._wrote_on)

    def _before_commit(self, session: Session) -> None:
        if not session.in_nested_transaction():
            self._refuse_commit()

    def _on_commit(self, connection: sa.Connection) -> None:
        roll_back_driver(connection)
        self._refuse_commit()

    def _refuse_commit(self) -> NoReturn:
        self.has_tried_commit = True
        _refuse(OWN_COMMIT)

    def _on_rollback(self, _connection: sa.Connection) -> None:
        self._has_ended = True

    def _after_end(self, _session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None:
            self._has_ended |= self._saw_write
            self._connection, self._saw_write = None, False

    def _roll_back(self, rollback: Callable[[], None]) -> None:
        rollback()
        self._has_ended = False

    def _close(self, close: Callable[[], None]) -> None:
        self._has_lost_changes |= self._has_ended or self.has_changes()
        close()
        self._has_ended = False


def roll_back_driver(connection: sa.Connection) -> None:
    """End a transaction whose COMMIT has failed. SQLAlchemy takes it for ended, and would give it back to the pool."""
    if not (connection.closed or connection.invalidated):
        try:
            connection.dialect.do_rollback(connection.connection)
        except Exception:  # noqa: BLE001 - whatever it is, the connection must not return to the pool
            connection.invalidate()


def _refuse(reason: str) -> NoReturn:
    raise handlers.Failed(reason, retryable=False)
