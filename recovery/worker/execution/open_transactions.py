"""Notices the sessions that a handler leaves in a transaction (clause 4.25), and its transactions at a step (11.6)."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

import sqlalchemy as sa

from recovery import handlers
from recovery.storage.sessions import has_uncommitted_writes
from recovery.worker.execution.attempt import Attempt
from recovery.worker.loop import logger

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction

LEFT_OPEN: Final = (
    "Warning: %s has left a transaction of its session open. The transaction keeps its locks, which on SQLite block "
    "even this worker, and the next task may commit its changes. Close the session before the handler returns (a "
    "scoped_session has remove()), or let the worker do that: @app.task(session=True)."
)
NOT_SENT: Final = (
    "Warning: Task %s: its handler used queue.on(session), but did not commit afterwards. The messages that it sent "
    "in that transaction are not stored. Commit before the handler returns."
)
_hook_sessions: Final[ContextVar[set[Session] | None]] = ContextVar("recovery.hook_sessions", default=None)


def watch_sessions() -> None:
    """Begin to notice transactions, if the application uses the ORM. No session or engine is changed by that."""
    session_class = getattr(sys.modules.get("sqlalchemy.orm"), "Session", None)
    if session_class is not None and not sa.event.contains(session_class, "after_transaction_create", _on_begin):
        sa.event.listen(session_class, "after_transaction_create", _on_begin)


def _on_begin(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is not None:
        return
    if (of_hook := _hook_sessions.get()) is not None:
        of_hook.add(session)
    elif isinstance(attempt := handlers.current.get(), Attempt):
        attempt.sessions = attempt.sessions or WeakSet()
        attempt.sessions.add(session)
        if attempt.session_guard is not None:
            attempt.session_guard.notice(session)


def with_closing(hooks: Sequence[Callable[..., Any]], *arguments: object) -> Iterator[Callable[[], Any]]:
    """Yield the call of each hook, and after it one that closes each session that the hook has used."""
    for hook in hooks:
        sessions: set[Session] = set()
        token = _hook_sessions.set(sessions)
        yield partial(hook, *arguments)
        _hook_sessions.reset(token)
        for session in list(sessions):
            proxy_of = getattr(sys.modules.get("sqlalchemy.ext.asyncio"), "async_session", lambda _: None)
            yield (proxy_of(session) or session).close


def expect_commits(attempt: Attempt) -> None:
    """Call this when the handler has returned. A context of `around` may still commit what it has sent."""
    for session in filter(has_uncommitted_writes, attempt.sessions or ()):
        attempt.uncommitted = uncommitted = attempt.uncommitted or []
        uncommitted.append(session.get_transaction())
        sa.event.listen(session, "after_commit", partial(_on_commit, uncommitted, uncommitted[-1]), once=True)


def _on_commit(uncommitted: list[Any], transaction: object, session: Session) -> None:
    if session.get_transaction() is transaction:
        uncommitted.remove(transaction)


@cache
def watch_connections() -> None:
    """Begin to notice which connections handlers take from any pool of SQLAlchemy."""
    sa.event.listen(sa.Pool, "checkout", _on_checkout)


def _on_checkout(_driver: object, _record: object, connection: sa.PoolProxiedConnection) -> None:
    if isinstance(attempt := handlers.current.get(), Attempt) and attempt.callee.takes_steps:
        attempt.connections = attempt.connections or WeakSet()
        attempt.connections.add(connection)


def has_connection(attempt: Attempt) -> bool:
    """Whether a handler has not given back a connection."""
    return bool(_driver_connections(attempt))


def has_transaction_on(attempt: Attempt, url: sa.URL | None) -> bool:
    """Whether a handler has a transaction that may be on this database. Behind a service, it may be any."""
    return any(_is_in_transaction_on(driver, url) for driver in _driver_connections(attempt))


def _driver_connections(attempt: Attempt) -> list[Any]:
    while True:
        with suppress(RuntimeError):  # Another thread of the handler has just taken one.
            connections = [connection.dbapi_connection for connection in attempt.connections or ()]
            return [getattr(each, "driver_connection", each) for each in connections if each is not None]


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
    """Warn once for each handler. Roll back what a plain one has begun, if it did not return."""
    callee = attempt.callee
    if attempt.uncommitted and not attempt.has_own_finish:  # The completer warns of a finish.
        logger.warning(NOT_SENT, attempt.claim.task_id[:12])
    for session in [session for session in attempt.sessions or () if session.in_transaction()]:
        if not callee.has_left_transaction:
            callee.has_left_transaction = True
            logger.warning(
                LEFT_OPEN, f"The function {callee.name!r}" if callee.name else f"The handler of {attempt.claim.queue!r}"
            )
        # Coroutines can share a session, and whoever has bound one to a connection owns its transaction.
        if not (attempt.has_returned or callee.awaits_steps or isinstance(session.bind, sa.Connection)):
            with suppress(sa.exc.SQLAlchemyError):
                session.rollback()
