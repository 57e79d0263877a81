"""Detects a handler that still has a transaction open when it ends or takes a workflow step.

See contract clauses 4.25 and 11.6.
"""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary, ref

import sqlalchemy as sa

from recovery import handlers
from recovery.app.session_sends import task_session
from recovery.model.inputs.new_messages import NewMessage
from recovery.model.messages import Claim
from recovery.short_ids import short_id
from recovery.storage.callers.async_sessions import proxy_of
from recovery.worker.batches.merged_calls import MergedCall
from recovery.worker.execution.attempt import Attempt
from recovery.worker.loop import logger
from recovery.worker.sessions.step_writes import listen_to

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction

LEFT_OPEN: Final = (
    "Warning: %s left a transaction open in its session. The transaction still holds its locks, which on SQLite block "
    "even this worker, and the next task may commit its changes. Close the session before the handler returns (a "
    "scoped_session has remove()), or let the worker do that: @app.task(session=True)."
)
NOT_SENT: Final = (
    "Warning: Task %s: its handler used on(session), but did not commit afterwards. The messages that it sent "
    "in that transaction are not stored. Commit after the send, before the session is closed."
)
_hook_sessions: Final[ContextVar[set[Session] | None]] = ContextVar("recovery.hook_sessions", default=None)
_senders: Final[WeakKeyDictionary[SessionTransaction, ref[Attempt]]] = WeakKeyDictionary()
"""Maps each transaction to the attempt that sent messages in it. It is global because any thread may commit."""


def watch_sessions() -> None:
    """Install event listeners that track the transactions of all SQLAlchemy sessions, without modifying them.

    Do nothing unless the application has imported SQLAlchemy's ORM.
    """
    session_class = getattr(sys.modules.get("sqlalchemy.orm"), "Session", None)
    if session_class is not None and not sa.event.contains(session_class, "after_transaction_create", _on_begin):
        sa.event.listen(session_class, "after_transaction_create", _on_begin)
        sa.event.listen(session_class, "after_commit", _on_commit, insert=True)  # Before the application's listeners.
        sa.event.listen(session_class, "after_flush", _on_flush)
        sa.event.listen(session_class, "after_soft_rollback", _on_rollback)


def _on_begin(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is not None:
        return
    if (hook_sessions := _hook_sessions.get()) is not None:
        hook_sessions.add(session)
    elif isinstance(attempt := handlers.current.get(), Attempt):
        _notice_use(attempt, session)
        if attempt.session.guard is not None:
            attempt.session.guard.notice(session)


def _watch_for_reuse(session: Session) -> None:
    """Notice when a later attempt continues a session's open transaction, as it does with a `scoped_session`."""
    if not sa.event.contains(session, "before_attach", _on_reuse):
        sa.event.listen(session, "before_attach", _on_reuse)
        sa.event.listen(session, "before_flush", _on_reuse)
        sa.event.listen(session, "do_orm_execute", lambda execution: _on_reuse(execution.session))


def _on_reuse(session: Session, *_: object) -> None:
    if isinstance(attempt := handlers.current.get(), Attempt):
        _notice_use(attempt, session)


def _notice_use(attempt: Attempt, session: Session) -> None:
    attempt.session.notice_begin(session)
    if attempt.steps.replay is not None:
        attempt.steps.replay.writes.watch(session)
    elif attempt.callee.takes_steps:  # `app.around` runs before there is a replay.
        listen_to(session)


def with_closing(hooks: Sequence[Callable[..., Any]], *arguments: object) -> Iterator[Callable[[], Any]]:
    """Yield a call for each `on_failure` hook, followed by calls that close the SQLAlchemy sessions it used.

    Make each call before fetching the next: a hook's sessions are known only after it has run.
    """
    for hook in hooks:
        sessions: set[Session] = set()
        token = _hook_sessions.set(sessions)
        yield partial(hook, *arguments)
        _hook_sessions.reset(token)
        for session in list(sessions):
            yield (proxy_of(session) or session).close


class OwnWrites:
    """Tells the running attempt what its handler has written through the queue. See `WriteWatcher`."""

    def on_finish(self, claim: Claim) -> None:
        """Record that the handler has called `finish`, if that was for its own task."""
        if isinstance(attempt := handlers.current.get(), Attempt) and attempt.claim.task_id == claim.task_id:
            attempt.session.notice_own_finish()

    def before_send(self, messages: Sequence[NewMessage]) -> None:
        """Tell a merged call if nothing would recognize one of these messages when it is sent again."""
        call = handlers.current.get()
        if isinstance(call, MergedCall) and any(each.has_random_id and not each.if_open for each in messages):
            call.notice_send()

    def after_write(self, session: Session) -> None:
        """Note that the handler sent a message through `session`, to warn later if the session never commits."""
        attempt = handlers.current.get()
        transaction = session.get_transaction()
        # A session that is bound to a connection need not commit: the connection may do that.
        if not isinstance(attempt, Attempt) or transaction is None or isinstance(session.bind, sa.Connection):
            return
        watch_sessions()  # The handler may have been the first to import the ORM.
        attempt.session.expect_commit(transaction)
        _senders[transaction] = ref(attempt)


def _on_flush(session: Session, _context: object) -> None:
    if isinstance(attempt := handlers.current.get(), Attempt) and attempt.session.guard is not None:
        attempt.session.guard.notice_flush(session)


def _on_commit(session: Session) -> None:
    if (transaction := session.get_transaction()) is not None and not session.in_nested_transaction():
        _stop_expecting(transaction, is_committed=True)
        if (joined := task_session.get()) is not None and not isinstance(session.bind, sa.Connection):
            joined.notice_commit(transaction)


def _on_rollback(_session: Session, transaction: SessionTransaction) -> None:
    _stop_expecting(transaction, is_committed=False)


def _stop_expecting(transaction: SessionTransaction, *, is_committed: bool) -> None:
    """Cancel the warning about uncommitted messages if their transaction was committed or deliberately rolled back."""
    attempt = sender() if (sender := _senders.pop(transaction, None)) else None
    # A rollback by the handler is deliberate and needs no warning. A rollback after the handler returned still causes
    # the warning about lost messages.
    if attempt is not None and (is_committed or not attempt.code.has_returned):
        attempt.session.notice_end(transaction)


@cache
def watch_connections() -> None:
    """Install an event listener that tracks which SQLAlchemy connections each handler has checked out."""
    sa.event.listen(sa.Pool, "checkout", _on_checkout)


def _on_checkout(_driver: object, _record: object, connection: sa.PoolProxiedConnection) -> None:
    if isinstance(attempt := handlers.current.get(), Attempt) and attempt.callee.takes_steps:
        attempt.session.notice_checkout(connection)


def has_connection(attempt: Attempt) -> bool:
    """Whether the attempt's handler currently has a connection checked out of a pool."""
    return bool(_driver_connections(attempt))


def has_transaction_on(attempt: Attempt, url: sa.URL | None) -> bool:
    """Whether the attempt's handler may have an open transaction on the given database.

    False positives are possible: for example, the check cannot tell two PostgreSQL servers apart.
    """
    # `url` is None if the worker connects through the HTTP service. In that case, any open transaction counts.
    return any(_is_in_transaction_on(driver, url) for driver in _driver_connections(attempt))


def may_lock_sqlite(attempt: Attempt, url: sa.URL | None) -> bool:
    """Like `has_transaction_on`, but only for SQLite, where that transaction keeps the worker from writing."""
    drivers = (driver for driver in _driver_connections(attempt) if "sqlite" in type(driver).__module__)
    return any(_is_in_transaction_on(driver, url) for driver in drivers)


def _driver_connections(attempt: Attempt) -> list[Any]:
    while True:
        with suppress(RuntimeError):  # Retry if another thread of the handler changed the set during iteration.
            connections = [connection.dbapi_connection for connection in attempt.session.connections or ()]
            return [getattr(dbapi, "driver_connection", dbapi) for dbapi in connections if dbapi is not None]


def _is_in_transaction_on(driver: Any, url: sa.URL | None) -> bool:
    is_sqlite = "sqlite" in type(driver).__module__
    if url is not None and is_sqlite != (url.get_backend_name() == "sqlite"):
        return False
    if not is_sqlite:
        return bool(getattr(getattr(driver, "info", None), "transaction_status", True))
    with suppress(sqlite3.Error, OSError, ValueError):
        if not driver.in_transaction:
            return False
        if url is not None and isinstance(driver, sqlite3.Connection):
            files = [file for _, _, file in driver.execute("PRAGMA database_list").fetchall() if file]
            return any(Path(file).samefile(url.database or "") for file in files)
    return True


def check_left_open(attempt: Attempt) -> None:
    """Log a warning if a handler left a transaction open, or sent messages without committing them.

    If a synchronous handler raised an exception, also roll back its open sessions.
    """
    callee = attempt.callee
    has_succeeded = attempt.code.has_returned and not (
        attempt.interrupts.has_taken_effect() or attempt.session.lost_reason
    )
    # The completer warns about a lost finish.
    has_lost_finish = attempt.session.has_own_finish and callee.new_session is None
    if attempt.session.uncommitted and has_succeeded and not has_lost_finish:
        logger.warning(NOT_SENT, short_id(attempt.claim.task_id))
    for session in [session for session in attempt.session.begun or () if session.in_transaction()]:
        if not callee.has_left_transaction:
            callee.has_left_transaction = True
            logger.warning(
                LEFT_OPEN, f"The function {callee.name!r}" if callee.name else f"The handler of {attempt.claim.queue!r}"
            )
        # Skip async handlers, which can share a session, and sessions whose bound connection owns the transaction.
        if callee.awaits_steps or isinstance(session.bind, sa.Connection):
            continue
        if attempt.code.has_returned:
            _watch_for_reuse(session)
        else:
            with suppress(sa.exc.SQLAlchemyError):
                session.rollback()
