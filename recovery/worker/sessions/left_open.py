"""Fails a task whose changes or sends were never committed, and rolls back what its attempt has left open (4.25)."""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary, WeakSet, ref

import sqlalchemy as sa

from recovery import handlers
from recovery.storage.backends import NAMES, backend_of
from recovery.storage.callers.async_sessions import proxy_of
from recovery.storage.callers.sqlalchemy_internals import OwnListener
from recovery.storage.callers.write_patterns import has_changed_rows
from recovery.worker.execution.attempt import Attempt
from recovery.worker.sessions.async_closes import is_closed_by_error, watch_async_close
from recovery.worker.sessions.connection_work import ConnectionWork

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction

NOT_COMMITTED: Final = (
    "the handler returned with {work} that was never committed. Call commit() after it, or rollback() to discard it. "
    "With session=True, use the session that the function gets"
)


@dataclass
class _Use:
    """An open transaction that a handler has begun in its own thread, or in an asyncio task."""

    beginner: ref[Attempt]
    attempts: WeakSet[Attempt]
    """The running attempts that have used it."""
    child: ref[asyncio.Task[Any]] | None
    """The asyncio task that has last used it, unless that is a handler's own. It may commit for as long as it runs."""
    write_depth: float = math.inf
    """How many savepoints are around its outermost statement that has changed rows, if that is not rolled back."""
    write_checks: list[Callable[[], bool]] = field(default_factory=list)
    """Ask each of its databases whether it has written, which it has not with AUTOCOMMIT, for example."""

    def has_running_child(self) -> bool:
        task = None if self.child is None else self.child()
        return task is not None and not task.done()


_uses: Final[WeakKeyDictionary[SessionTransaction, _Use]] = WeakKeyDictionary()
_of_hooks: Final[WeakSet[SessionTransaction]] = WeakSet()
"""The transactions that `around` hooks have begun. How they end is their business."""
_senders: Final[WeakKeyDictionary[SessionTransaction, ref[Attempt]]] = WeakKeyDictionary()
"""The attempt that expects each transaction or savepoint to commit. It is global because any thread may commit."""
_sessions: Final[WeakKeyDictionary[sa.Connection, ref[Session]]] = WeakKeyDictionary()
"""The session that has opened each connection in an attempt."""


def current_place() -> int:
    """Identify the running asyncio task, or else the thread."""
    return id(asyncio.current_task()) if asyncio._get_running_loop() else threading.get_ident()


def listen(session_class: type[Session]) -> None:
    """Follow the transactions of all sessions."""
    sa.event.listen(session_class, "after_begin", _on_connection)
    sa.event.listen(session_class, "before_attach", notice_use)
    sa.event.listen(session_class, "before_flush", notice_use)
    sa.event.listen(session_class, "do_orm_execute", lambda execution: notice_use(execution.session))
    sa.event.listen(session_class, "after_commit", _on_commit, insert=True)  # An application's listener may raise.
    sa.event.listen(session_class, "after_rollback", _on_rollback)
    sa.event.listen(session_class, "after_transaction_end", _on_end)


def notice_begin(attempt: Attempt, transaction: SessionTransaction) -> None:
    """Record that a session has begun a transaction in an attempt's context."""
    if not attempt.session.places:
        _of_hooks.add(transaction)
    elif (child := _child_task(attempt)) is not None or current_place() in attempt.session.places:
        _uses[transaction] = _Use(ref(attempt), WeakSet([attempt]), child)


def _child_task(attempt: Attempt) -> ref[asyncio.Task[Any]] | None:
    task = asyncio.current_task() if asyncio._get_running_loop() else None
    return None if task is None or id(task) in attempt.session.places else ref(task)


def notice_use(session: Session, *_: object) -> None:
    """Record who uses a transaction that a handler has begun, because others may share its session."""
    transaction = session.get_transaction()
    if transaction is None or (use := _uses.get(transaction)) is None:
        return
    attempt = handlers.current.get()
    if not isinstance(attempt, Attempt):  # Nobody can tell when this code is done with it.
        _uses.pop(transaction, None)
        return
    use.child = _child_task(attempt)
    if attempt not in use.attempts and attempt.ending is None:
        use.attempts.add(attempt)
        attempt.session.notice_begin(session)


def expect_commit(attempt: Attempt, session: Session) -> None:
    """Record that the task is not done unless the session's transaction commits, or the handler rolls it back."""
    is_exempt = session.get_transaction() in _of_hooks or _is_bound_to_connection(session)
    if (transaction := _innermost(session)) is not None and not is_exempt:
        _expect(attempt, transaction, "a send or another call through on(session)")
        watch_async_close(session)


def expect_commit_on(attempt: Attempt, connection: sa.Connection) -> None:
    """Like `expect_commit`, for a connection."""
    if (reference := _sessions.get(connection)) is not None and (session := reference()) is not None:
        expect_commit(attempt, session)
        return
    use = attempt.session
    earlier = (use.on_connections or {}).get(connection)
    if earlier is None or not earlier.is_open():
        is_handlers = current_place() in use.places and connection.connection in (use.connections or ())
        use.notice_work(
            ConnectionWork(connection, is_handlers=is_handlers, forget=partial(use.forget_work, connection))
        )


def _expect(attempt: Attempt, transaction: SessionTransaction, work: str) -> None:
    attempt.session.expect_commit(transaction, work)
    _senders[transaction] = ref(attempt)


def _on_connection(session: Session, transaction: SessionTransaction, connection: sa.Connection) -> None:
    if handlers.current.get() is None or _is_bound_to_connection(session):
        return
    _sessions[connection] = ref(session)
    if (use := _uses.get(transaction)) is None or connection.dialect.name not in NAMES:
        return
    sa.event.listen(connection, "after_cursor_execute", OwnListener(_after_statement, ref(session)))
    with suppress(AttributeError):  # The queue may not know the driver.
        backend = backend_of(connection)
        has_written = backend.write_check(connection)
        use.write_checks.append(lambda: backend.has_transaction(connection) and has_written())


def _after_statement(reference: ref[Session], connection: sa.Connection, cursor: Any, statement: str, *_: Any) -> None:
    session = reference()
    if session is not None and (use := _use_of(session)) and has_changed_rows(connection, cursor, statement):
        use.write_depth = min(use.write_depth, _depth(session))


def _on_commit(session: Session) -> None:
    if (use := _use_of(session)) is not None and use.write_depth == _depth(session):
        use.write_depth -= 1
    transaction = _innermost(session)
    if transaction is not None and (attempt := _pop_sender(transaction)) is not None:
        work = attempt.session.notice_end(transaction)
        if transaction.parent is not None:
            _expect(attempt, transaction.parent, work)


def _on_rollback(session: Session) -> None:
    if (use := _use_of(session)) is not None and use.write_depth >= _depth(session):
        use.write_depth = math.inf
    _excuse(_innermost(session))


def _on_end(_session: Session, transaction: SessionTransaction) -> None:
    _uses.pop(transaction, None)
    if is_closed_by_error(transaction):
        _excuse(transaction)


def _excuse(transaction: SessionTransaction | None) -> None:
    """Stop expecting a transaction to commit, unless the handler has returned, and so cannot know of its end."""
    if transaction is not None and (attempt := _pop_sender(transaction)) is not None and not attempt.code.has_returned:
        attempt.session.notice_end(transaction)


def _pop_sender(transaction: SessionTransaction) -> Attempt | None:
    sender = _senders.pop(transaction, None)
    return None if sender is None else sender()


def _use_of(session: Session) -> _Use | None:
    transaction = session.get_transaction()
    return None if transaction is None else _uses.get(transaction)


def _depth(session: Session) -> int:
    """Count a session's open savepoints."""
    depth = 0
    transaction = session.get_nested_transaction()
    while transaction is not None:
        depth += transaction.nested
        transaction = transaction.parent
    return depth


def _innermost(session: Session) -> SessionTransaction | None:
    return session.get_nested_transaction() or session.get_transaction()


def _is_bound_to_connection(session: Session) -> bool:
    """Return whether a connection's owner commits the session's transaction, perhaps after the attempt."""
    with suppress(Exception):  # It may have no default engine, or need a Flask context to find it.
        return isinstance(session.get_bind(), sa.Connection)
    return False


def _open_uses(attempt: Attempt) -> dict[Session, _Use]:
    """Return the sessions with an open transaction that a handler has begun, and this attempt has used."""
    while True:
        with suppress(RuntimeError):  # Another thread of the handler has changed the set.
            transactions = filter(None, (session.get_transaction() for session in attempt.session.begun or ()))
            uses = {each.session: use for each in transactions if (use := _uses.get(each)) is not None}
            return {session: use for session, use in uses.items() if not use.has_running_child()}


def own_sessions(attempt: Attempt) -> list[Session]:
    """Return the sessions whose open transaction the handler has begun, and no other running attempt shares."""
    uses = _open_uses(attempt).items()
    return [session for session, use in uses if use.beginner() is attempt and len(use.attempts) == 1]


def expect_commit_of_changes(session: Session, attempt: Attempt) -> None:
    """After a handler has returned, expect one of its `own_sessions` to commit if it has changes."""
    transaction = session.get_transaction()
    if _is_bound_to_connection(session):
        _uses.pop(transaction, None)  # type: ignore[arg-type]
    elif transaction is not None and session.is_active:  # Otherwise a flush has failed, and raised.
        use = _uses[transaction]
        if unflushed := [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]:
            _expect(attempt, transaction, f"a change to an object of the class {type(unflushed[0]).__name__}")
        elif use.write_depth < math.inf and any(has_written() for has_written in use.write_checks):
            _expect(attempt, transaction, "a write")


def check_committed(attempt: Attempt) -> None:
    """Raise Failed if a transaction that the attempt has expected to commit has not, and never will."""
    own = own_sessions(attempt)
    for reference, work in dict(attempt.session.uncommitted or {}).items():
        transaction = reference()
        if transaction is None or not transaction.is_active or transaction.session in own:
            raise handlers.Failed(NOT_COMMITTED.format(work=work), retryable=False)
    if any(map(ConnectionWork.is_lost, _connection_work(attempt))):
        raise handlers.Failed(NOT_COMMITTED.format(work="a send or another call on a Connection"), retryable=False)


def _connection_work(attempt: Attempt) -> list[ConnectionWork]:
    return list(dict(attempt.session.on_connections or {}).values())


def leave_sessions(attempt: Attempt) -> list[Session]:
    """Record that an attempt is done with its open transactions. Return the sessions that must now be rolled back."""
    uses = _open_uses(attempt)
    for use in uses.values():
        use.attempts.discard(attempt)
    return [session for session, use in uses.items() if not (use.attempts or _is_bound_to_connection(session))]


def open_connections(attempt: Attempt) -> list[sa.Connection]:
    """Return the handler's own connections on which the queue's calls still hold their locks."""
    return [work.connection for work in _connection_work(attempt) if work.is_handlers and work.is_open()]


async def close_all(connections: Collection[sa.Connection]) -> None:
    """Close connections, which rolls them back. This suspends only for the connection behind an `AsyncConnection`."""
    for connection in connections:
        with suppress(sa.exc.SQLAlchemyError):  # It may be lost.
            if connection.dialect.is_async:
                await sa.util.greenlet_spawn(connection.close)
            else:
                connection.close()


def roll_back(session: Session) -> None:
    """Roll back a session. It stays usable, and its objects are loaded again at their next use."""
    with suppress(sa.exc.SQLAlchemyError):  # Its connection may be lost.
        session.rollback()


async def call_for_each(sessions: Collection[Session], call: Callable[[Session], None]) -> None:
    """Call a function with each session. This suspends only for the session behind an `AsyncSession`."""
    for session in sessions:
        if (proxy := proxy_of(session)) is None:
            call(session)
        else:
            await proxy.run_sync(call)
