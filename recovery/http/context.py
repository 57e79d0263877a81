"""What a route's function knows beside its fields: the service, the request, and the rights of the token."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from starlette.requests import Request

from recovery.http.service import Service
from recovery.model.messages import Access
from recovery.queue.waking import AsyncAlarm, Wake, Watching

R = TypeVar("R")
POLL_SECONDS: Final = (0.3, 0.9)
"""The shortest and the longest pause between two polls for a client that waits, unless it is woken."""


class Context:
    """A request with a valid token. `queue` has the token's principal."""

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
        turns: asyncio.Semaphore,
    ) -> R | None:
        """Call `poll` until it returns something, or return None after `wait_seconds` or when the server ends.

        A client that waits holds no thread and no connection, and its token is checked again before each poll.
        """
        until = time.monotonic() + wait_seconds
        answer = await poll()
        if answer is None and time.monotonic() < until:
            alarm = AsyncAlarm()
            with watch(alarm.wake):
                while answer is None and (left := until - time.monotonic()) > 0 and not self.service.is_ending():
                    await alarm.sleep(min(random.uniform(*POLL_SECONDS), left))
                    async with turns:
                        await self.service.authenticate(self.request)
                        answer = await poll()
        return answer
