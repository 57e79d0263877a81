"""`queue.on(…)`: the methods of the queue in a transaction of the caller, on a connection or a session."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.queue.async_methods import AsyncMethods
from recovery.queue.methods import Methods
from recovery.storage.settings import Settings
from recovery.storage.transactions import Savepoints, Work

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session
    from sqlalchemy.orm import Session, scoped_session

R = TypeVar("R")
Bind: TypeAlias = "sa.Connection | Session | scoped_session[Any]"
AsyncBind: TypeAlias = "AsyncConnection | AsyncSession | async_scoped_session[Any]"


def joined(bind: Any, settings: Settings) -> Methods:
    """Return the methods in the transaction of a connection or a session."""
    if _is_a(bind, "sqlalchemy.orm", "scoped_session"):
        bind = bind()
    runner = SessionSavepoints if _is_a(bind, "sqlalchemy.orm", "Session") else Savepoints
    methods = Methods()
    methods.settings = settings
    methods._runner = runner(bind, settings.tables.tasks)
    return methods


class SessionSavepoints(Savepoints):
    """Runs work on the connection of a session. Like a query, this begins the session's transaction if need be."""

    def __init__(self, session: Session, table: sa.Table) -> None:
        self._session = session
        try:
            connection = session.connection()
        except sa.exc.UnboundExecutionError as error:
            raise Misconfigured(
                "The session has no default engine. Give on() the connection to the queue's database: "
                'session.connection(bind_arguments={"bind": engine})'
            ) from error
        super().__init__(connection, table)

    def _in_savepoint(self, work: Work[R]) -> R:
        self._session.connection()  # Only now does a session send the SAVEPOINT of its own `begin_nested`.
        return super()._in_savepoint(work)


class AsyncJoined(AsyncMethods):
    """The methods in the transaction of an AsyncConnection or AsyncSession. They run in the event loop."""

    def __init__(self, bind: Any, open_queue: Callable[[], Awaitable[Any]]) -> None:
        if not is_async(bind):
            raise Misconfigured("AsyncQueue.on() takes an AsyncConnection or AsyncSession. For others, use a Queue.")
        self._bind = bind() if _is_a(bind, "sqlalchemy.ext.asyncio", "async_scoped_session") else bind
        self._open_queue = open_queue
        self._methods: Methods | None = None

    async def _with_sync(self, call: Callable[[Any], R]) -> R:
        if self._methods is None:
            queue = await self._open_queue()
            self._methods = await self._bind.run_sync(queue.on)
        result: R = await self._bind.run_sync(lambda _: call(self._methods))
        return result


def is_async(bind: object) -> bool:
    """Whether this is a connection or a session for asyncio."""
    return _is_a(bind, "sqlalchemy.ext.asyncio", "AsyncConnection", "AsyncSession", "async_scoped_session")


def _is_a(bind: object, module: str, *classes: str) -> bool:
    """`isinstance` without an import: the ORM is slow to load, and asyncio needs greenlet."""
    return any(isinstance(bind, getattr(sys.modules.get(module), name, ())) for name in classes)
