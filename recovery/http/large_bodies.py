"""Limit the memory and the time that large request bodies take from the service."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final, TypeVar

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from recovery.errors import Busy
from recovery.model.access.webhooks import PATH_PREFIX

R = TypeVar("R")
LARGE_BYTES: Final = 256 * 1024
BODIES_MAX: Final = 2
"""The room for all large bodies in progress, as a multiple of the size limit of one."""
WAIT_SECONDS: Final = 15.0
_parsing: Final = threading.Lock()


class Room:
    """Lets requests share a number of bytes."""

    def __init__(self, size_bytes: int) -> None:
        self._free_bytes = size_bytes
        self._freed = asyncio.Event()

    @asynccontextmanager
    async def take(self, size_bytes: int) -> AsyncIterator[None]:
        """Wait until this many bytes are free, or raise Busy. They are taken during the `with` block."""
        try:
            async with asyncio.timeout(WAIT_SECONDS):
                while size_bytes > self._free_bytes:
                    self._freed.clear()
                    await self._freed.wait()
        except TimeoutError:
            raise Busy("Too many large requests are in progress. Nothing was stored. Try again.") from None
        self._free_bytes -= size_bytes
        try:
            yield
        finally:
            self._free_bytes += size_bytes
            self._freed.set()


class LargeBodies:
    """Middleware that stops reading a large body until there is room for all of it. Small ones never wait."""

    def __init__(self, app: ASGIApp, bytes_max: int) -> None:
        self._app = app
        self._bytes_max = bytes_max
        self._room = Room(BODIES_MAX * bytes_max)
        # A webhook's body is read before its sender is known, so it must not take room from clients with a token.
        self._webhook_room = Room(BODIES_MAX * bytes_max)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        read_bytes = 0
        has_room = False

        async def receive_with_room() -> Message:
            nonlocal read_bytes, has_room
            if read_bytes > LARGE_BYTES and not has_room:
                length = Headers(scope=scope).get("content-length", "")
                size_bytes = min(int(length), self._bytes_max) if length.isdigit() else self._bytes_max
                room = self._webhook_room if scope["path"].startswith(PATH_PREFIX) else self._room
                await stack.enter_async_context(room.take(size_bytes))
                has_room = True
            message = await receive()
            read_bytes += len(message.get("body", b""))
            return message

        async with AsyncExitStack() as stack:
            await self._app(scope, receive_with_room, send)


async def parsed_in_turn(parse: Callable[[bytes], R], data: bytes) -> R:
    """Parse a body. Large ones are parsed in a thread, one at a time."""

    def parse_alone() -> R:
        with _parsing:
            return parse(data)

    return await asyncio.to_thread(parse_alone) if len(data) > LARGE_BYTES else parse(data)
