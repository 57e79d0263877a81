"""The `AsyncQueue` that `App.get_async_queue` returns (clauses 4.31 and 4.33)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import methodcaller
from typing import Any, ParamSpec, TypeVar

from recovery.app.database_choice import AppDatabase, forward_methods
from recovery.app.session_sends import AwaitedInbox, task_session
from recovery.queue import Queue
from recovery.queue.async_queue import AsyncQueue

P = ParamSpec("P")
R = TypeVar("R")


class AsyncAppQueue(AsyncQueue):
    """An `AsyncQueue` that opens nothing itself. Each call uses the queue that `App.get_queue` would return."""

    def __init__(self, database: AppDatabase, *, own_transaction: bool) -> None:
        self._app_database = database
        self._own_transaction = own_transaction

    async def close(self) -> None:
        """Do nothing: the App closes its queue."""

    @property
    def _sync(self) -> Queue:
        return self._app_database.queue(own_transaction=self._own_transaction)

    def _open_blocking(self) -> Queue:
        return self._sync

    async def _opened_sync(self) -> Queue:
        await self._app_database.contact_service()
        return self._sync

    async def _call(self, method: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
        return await self._app_database.outside_loop(self._sync, partial(method, *args, **kwargs))

    async def _poll(self, call: Callable[[], R]) -> R:
        return await self._app_database.outside_loop(self._sync, call, is_poll=True)

    async def forward_send(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        call = methodcaller(method, *args, **kwargs)
        queue = self._app_database.target_of(await self._opened_sync())
        session = self._app_database.session_to_join(queue, own_transaction=self._own_transaction)
        if session is None:
            return await self._call(call, queue)
        return await session.awaited(partial(call, AwaitedInbox(queue, session)), self._call)

    async def forward_change(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        call = methodcaller(method, *args, **kwargs)
        queue = self._app_database.target_of(await self._opened_sync())
        session = self._app_database.session_to_join(queue, own_transaction=self._own_transaction, method=method)
        if session is None:
            return await self._call(call, queue)
        return await session.awaited(partial(session.call, queue, method, call), self._call)

    async def forward_read(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        if (session := task_session()) is not None and session.can_await_changed_tasks():
            return await self.forward_change(method, *args, **kwargs)
        return await self._with_sync(methodcaller(method, *args, **kwargs))


forward_methods(AsyncAppQueue)
