"""What a caller can be woken for, and alarms to sleep on until then."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import ContextVar
from functools import partial
from queue import Empty, SimpleQueue
from typing import TypeAlias

import sqlalchemy as sa

from recovery.model.validation import checked_names
from recovery.repositories import ReadinessRepository, Unit
from recovery.repositories.readiness import ANY_RECIPIENT
from recovery.storage import topics
from recovery.storage.settings import Settings
from recovery.storage.transactions import Transactions
from recovery.storage.watcher import Outlook, WakeDelay, Watch, watching

Wake: TypeAlias = Callable[[], object]
Watching: TypeAlias = AbstractContextManager[None]
CANCELLATIONS: ContextVar[Sequence[BaseException]] = ContextVar("cancellations", default=())
"""In a thread of an AsyncQueue, this gets an item when the caller is cancelled, so that a long wait can end."""


class Watches:
    """Contexts in which a background thread calls `wake`. It may call too often, and after an outage too late.

    With a `ManualClock` they do nothing.
    """

    def __init__(self, transactions: Transactions, settings: Settings) -> None:
        self._transactions = transactions
        self._settings = settings
        self._watch = partial(Watch, transactions.engine)
        # Not bound methods: a reference cycle would keep the connections of a dropped queue open.
        self._of_queues = partial(_look, transactions, settings, ReadinessRepository.of_queues)
        self._of_recipients = partial(_look, transactions, settings, ReadinessRepository.of_recipients)
        self._of_tasks = partial(_look, transactions, settings, ReadinessRepository.of_tasks)

    def tasks(
        self, queues: Sequence[str], wake: Wake, *, competes: bool = False, delay: WakeDelay | None = None
    ) -> Watching:
        """Wake when a task is claimable. Of many callers that compete, and leave with a task, only a few are woken."""
        watch = partial(self._watch, look=self._of_queues, wake=wake, is_eager=True, competes=competes, delay=delay)
        return self._watching([watch(topics.of_queue(name), key=name) for name in queues])

    def replies(self, recipients: Sequence[str] | None, wake: Wake) -> Watching:
        """Wake when `claim_reply` would return a reply."""
        default = [self._settings.principal or ANY_RECIPIENT]
        names = default if recipients is None else recipients and checked_names(recipients, "recipients")
        return self._watching([self._watch(topics.OUTBOX, self._of_recipients, name, wake) for name in names])

    def end(self, task_id: str, wake: Wake) -> Watching:
        """Wake when a task, or its latest retry, has ended."""
        return self._watching([self._watch(topics.OUTBOX, self._of_tasks, task_id, wake)])

    def claimable(self, queues: Sequence[str]) -> list[str]:
        """Return the queues that have a claimable task now."""
        return [name for name, outlook in self._of_queues(queues).items() if outlook.ready_seconds is not None]

    def _watching(self, watches: Sequence[Watch]) -> Watching:
        return watching(self._transactions.engine, watches) if self._settings.clock is None else nullcontext()


def _look(
    transactions: Transactions,
    settings: Settings,
    method: Callable[[ReadinessRepository, Collection[str]], dict[str, Outlook]],
    keys: Collection[str],
    listening: sa.Connection | None = None,
) -> dict[str, Outlook]:
    def look(connection: sa.Connection) -> dict[str, Outlook]:
        return method(ReadinessRepository(Unit(connection, settings)), keys)

    # The application's engine may have listeners that prepare each transaction, as with SET LOCAL.
    if listening is None or transactions.stand_in is not None or not transactions.owns_engine:
        return transactions.read(look, by_index=True)
    return look(listening)


class Alarm:
    """Lets a thread sleep until it is woken. Unlike an Event, it is safe with signal handlers."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[None] = SimpleQueue()

    def wake(self) -> None:
        """End the current sleep, or else the next one."""
        if self._calls.empty():
            self._calls.put(None)

    def sleep(self, seconds: float) -> bool:
        """Sleep for at most this time. Return whether `wake` has ended it."""
        try:
            self._calls.get(timeout=seconds)
        except Empty:
            return False
        return True


class AsyncAlarm:
    """The same for a coroutine."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._woken = asyncio.Event()

    def wake(self) -> None:
        """End the current sleep, or else the next one. Any thread may call this."""
        if not self._woken.is_set():
            self._loop.call_soon_threadsafe(self._woken.set)

    async def sleep(self, seconds: float) -> None:
        """Sleep for at most this time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._woken.wait()
        self._woken.clear()
