"""The request context that is passed to every route function: the service, the request, and the token's rights."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from starlette.requests import Request

from recovery.http.service import Service
from recovery.model.durations import RANDOM
from recovery.model.messages import Access
from recovery.queue.waking import AsyncAlarm, Wake, Watching

R = TypeVar("R")
POLL_SECONDS: Final = (0.3, 0.9)
"""The minimum and maximum interval between database polls during a long poll. A wake-up ends the interval early."""


class Context:
    """An authenticated request. Its `queue` attribute acts on behalf of the token's principal."""

    def __init__(self, service: Service, request: Request, access: Access) -> None:
        self.service = service
        self.request = request
        self.access = access
        self.queue = service.queue_of(access)

    async def long_poll(
        self,
        poll: Callable[[], Awaitable[R | None]],
        watch: Callable[[Wake], Watching],
        wait_seconds: float,
        poll_slots: asyncio.Semaphore,
    ) -> R | None:
        """Repeat a query until it returns a value other than None, and return that value.

        Return None on timeout, or when the server shuts down. While it waits, the request holds no thread and no
        database connection.
        """
        until = time.monotonic() + wait_seconds
        result = await poll()
        if result is None and time.monotonic() < until:
            alarm = AsyncAlarm()
            with watch(alarm.wake):
                while (
                    result is None and (seconds_left := until - time.monotonic()) > 0 and not self.service.is_ending()
                ):
                    await alarm.sleep(min(RANDOM.uniform(*POLL_SECONDS), seconds_left))
                    # Limit how many repeated polls run at the same time, and check the token again before each one.
                    async with poll_slots:
                        await self.service.authenticate(self.request)
                        result = await poll()
        return result
