"""`queue.session()` of 905cba8. Its methods are now the queue's own, which takes connections from its pool."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any, Final, Self

import sqlalchemy as sa

from recovery.compat.deprecation import deprecated
from recovery.errors import Misconfigured
from recovery.storage.backends import open_async_engine

REMEDY: Final = "Call the methods of the queue itself."


class SessionBase:
    """Passes every call on to the queue, until it is closed."""

    def __init__(self, queue: Any) -> None:
        self._queue = queue
        self._connection: Any = None

    def __getattr__(self, name: str) -> Any:
        if self._queue is None:
            raise Misconfigured("This session is closed. Use the queue itself.")
        return getattr(self._queue, name)


class Session(SessionBase):
    """The session of a `Queue`."""

    def connection(self) -> sa.Connection:
        """Return a connection for `queue.on`, the same one until the session is closed."""
        connection: sa.Connection = self._connection or self.engine.connect()
        self._connection = connection
        return connection

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._queue = self._connection = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncSession(SessionBase):
    """The session of an `AsyncQueue`."""

    def __init__(self, queue: Any) -> None:
        super().__init__(queue)
        self._closing = AsyncExitStack()

    async def connection(self) -> Any:
        """Return an AsyncConnection for `queue.on`, the same one until the session is closed."""
        if self._connection is None:
            engine = (await self._opened()).engine
            if isinstance(engine, sa.Engine):
                engine = open_async_engine(engine.url)
                self._closing.push_async_callback(engine.dispose)
            self._connection = await self._closing.enter_async_context(engine.connect())
        return self._connection

    async def close(self) -> None:
        self._queue = self._connection = None
        await self._closing.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class HasSession:
    """A base of `Queue`."""

    @deprecated(REMEDY)
    def session(self) -> Session:
        return Session(self)


class HasAsyncSession:
    """A base of `AsyncQueue`."""

    @deprecated(REMEDY)
    def session(self) -> AsyncSession:
        return AsyncSession(self)
