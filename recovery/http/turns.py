"""Limit concurrent sends, so that requests that wait for a locked key cannot use up the service's connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final
from weakref import WeakValueDictionary

from recovery.errors import Busy

STORES_MAX: Final = 6
"""How many requests with keys, and how many without, may have their turn at once.

The other connections stay free for workers.
"""
QueueAndKey = tuple[str, str]


class Turns:
    """Queues requests in the event loop, so that a waiting request holds no thread or database connection."""

    def __init__(self) -> None:
        self._keyed_stores = asyncio.Semaphore(STORES_MAX)
        self._stores = asyncio.Semaphore(STORES_MAX)
        self._key_locks: WeakValueDictionary[QueueAndKey, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def take(self, keys: Collection[QueueAndKey], wait_seconds: float) -> AsyncIterator[None]:
        """Wait until a request may use the database, or raise Busy. Requests that share a key go one at a time."""
        async with AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(wait_seconds):
                    for key in sorted(set(keys)):  # A consistent order keeps two batches from deadlocking.
                        await stack.enter_async_context(self._key_locks.setdefault(key, asyncio.Lock()))
                    await stack.enter_async_context(self._keyed_stores if keys else self._stores)
            except TimeoutError:
                raise Busy("Too many requests are waiting for the database. Nothing was stored. Try again.") from None
            yield
