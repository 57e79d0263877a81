"""Follows the sessions and connections that a handler uses. See contract clauses 4.14, 4.25 and 11.6."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import sqlalchemy as sa

from recovery import handlers
from recovery.app.database_choice import worker_queue
from recovery.app.session_sends import submitter, task_session
from recovery.model.messages import Claim
from recovery.short_ids import short_id
from recovery.storage.callers.async_sessions import proxy_of
from recovery.storage.callers.savepoints import running_functions
from recovery.worker.execution.attempt import Attempt
from recovery.worker.loop import logger
from recovery.worker.sessions import left_open
from recovery.worker.sessions.guard import roll_back_driver
from recovery.worker.sessions.step_writes import listen_to

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction

COMMIT_STOPPED: Final = (
    "Task %s was cancelled, so its commit was discarded. Call should_stop() before a commit that must stay."
)
_hook_sessions: Final[ContextVar[set[Session] | None]] = ContextVar("recovery.hook_sessions", default=None)


def watch_sessions() -> None:
    """Install event listeners that track the transactions of all SQLAlchemy sessions, without modifying them.

    Do nothing unless the application has imported SQLAlchemy's ORM.
    """
    session_class = getattr(sys.modules.get("sqlalchemy.orm"), "Session", None)
    if session_class is not None and not sa.event.contains(session_class, "after_transaction_create", _on_begin):
        sa.event.listen(session_class, "after_transaction_create", _on_begin)
        sa.event.listen(session_class, "after_commit", _on_commit, insert=True)  # Before the application's listeners.
        sa.event.listen(session_class, "after_flush", _on_flush)
        sa.event.listen(session_class, "before_commit", _stop_if_cancelled, insert=True)
        left_open.listen(session_class)


def _on_begin(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is not None:
        return
    if (hook_sessions := _hook_sessions.get()) is not None:
        hook_sessions.add(session)
    elif isinstance(attempt := handlers.current.get(), Attempt):
        if attempt.steps.replay is not None:
            attempt.steps.replay.writes.watch(session)
        elif attempt.callee.takes_steps:  # `app.around` runs before there is a replay.
            listen_to(session)
        guard = attempt.session.guard
        if guard is not None:
            guard.notice(session)
        if guard is None or session not in guard.sessions():
            attempt.session.notice_begin(session)
            left_open.notice_begin(attempt, transaction)


def _stop_if_cancelled(session: Session) -> None:
    """Interrupt a thread that does not know of its cancellation. That happens once, so its cleanup can commit."""
    attempt = handlers.current.get()
    if not (isinstance(attempt, Attempt) and attempt.may_be_cancelled() and attempt.interrupts.is_unnoticed()):
        return
    # A handler that has finished its own task has lost its claim too, and a coroutine gets its own interruption.
    is_exempt = attempt.session.has_own_finish or attempt.callee.awaits_steps or session.in_nested_transaction()
    if not is_exempt and _is_of_app(session) and attempt.take_interruption():
        _discard_changes(session)
        logger.warning(COMMIT_STOPPED, short_id(attempt.claim.task_id))
        raise attempt.stop_error()


def _is_of_app(session: Session) -> bool:
    _, database = worker_queue.get() or (None, None)
    with suppress(sa.exc.UnboundExecutionError):
        return database is not None and database.is_database_of(session.get_bind().engine)
    return False


def _discard_changes(session: Session) -> None:
    """Keep a later commit from storing a session's changes. SQLAlchemy allows no `rollback` while it commits."""
    for row in list(session.new):
        if row in session:  # It may have gone with its parent.
            session.expunge(row)
    session.add_all(session.deleted)
    session.expire_all()
    if not isinstance(session.get_bind(), sa.Connection):
        roll_back_driver(session.connection())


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

    def after_write(self, bind: Session | sa.Connection, result: object) -> None:
        """Expect a session or a connection to commit if the handler has stored something on it through the queue."""
        attempt = handlers.current.get()
        if not isinstance(attempt, Attempt):
            return
        # A call that has found a duplicate, or nothing to cancel or claim, has stored nothing.
        answers = result if isinstance(result, list) else [result]
        has_stored = any(answer and not getattr(answer, "duplicate", False) for answer in answers)
        if isinstance(bind, sa.Connection):
            if has_stored and bind not in running_functions:
                left_open.expect_commit_on(attempt, bind)
            return
        watch_sessions()  # The handler may have been the first to import the ORM.
        left_open.notice_use(bind)
        guard = attempt.session.guard
        if has_stored and (guard is None or bind not in guard.sessions()):
            left_open.expect_commit(attempt, bind)


def _on_flush(session: Session, _context: object) -> None:
    if isinstance(attempt := handlers.current.get(), Attempt) and attempt.session.guard is not None:
        attempt.session.guard.notice_flush(session)


def _on_commit(session: Session) -> None:
    if (transaction := session.get_transaction()) is not None and not session.in_nested_transaction():
        joined = task_session.get() or submitter.get()
        if joined is not None and not isinstance(session.bind, sa.Connection):
            joined.notice_commit(transaction)


@cache
def watch_connections() -> None:
    """Install an event listener that tracks which SQLAlchemy connections each handler has checked out."""
    sa.event.listen(sa.Pool, "checkout", _on_checkout)


def _on_checkout(_driver: object, _record: object, connection: sa.PoolProxiedConnection) -> None:
    if isinstance(attempt := handlers.current.get(), Attempt):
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
