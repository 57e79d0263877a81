"""The deprecated `queue.session()` of the first release.

Programs now call the same methods directly on the queue, which takes a pooled connection for each call.
"""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any, Final, Self

import sqlalchemy as sa

from recovery.compat.deprecation import deprecated
from recovery.errors import Misconfigured
from recovery.storage.backends import open_async_engine

REMEDY: Final = "Call the methods of the queue itself."


class SessionBase:
    """The base class of the deprecated sessions. It forwards attribute access to the queue until it is closed."""

    def __init__(self, queue: Any) -> None:
        self._queue = queue
        self._connection: Any = None

    def __getattr__(self, name: str) -> Any:
        if self._queue is None:
            raise Misconfigured("This session is closed. Use the queue itself.")
        return getattr(self._queue, name)


class Session(SessionBase):
    """The object that the deprecated `Queue.session()` returns."""

    def connection(self) -> sa.Connection:
        """Return a connection to pass to `queue.on`. The same connection is returned until the session is closed."""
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
    """The object that the deprecated `AsyncQueue.session()` returns."""

    def __init__(self, queue: Any) -> None:
        super().__init__(queue)
        self._closing = AsyncExitStack()

    async def connection(self) -> Any:
        """Return an AsyncConnection to pass to `queue.on`. The same one is returned until the session is closed."""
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
    """A mixin that adds the deprecated `session` method to `Queue` and `RemoteQueue`."""

    @deprecated(REMEDY)
    def session(self) -> Session:
        return Session(self)


class HasAsyncSession:
    """A mixin that adds the deprecated `session` method to `AsyncQueue`."""

    @deprecated(REMEDY)
    def session(self) -> AsyncSession:
        return AsyncSession(self)
