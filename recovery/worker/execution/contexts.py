"""Enters the context managers of `App.around` for an attempt. None of them can swallow an exception."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack
from dataclasses import dataclass
from typing import Any

from recovery import handlers
from recovery.app import Around


def enter(arounds: Sequence[Around], stack: ExitStack) -> None:
    """Enter them for a plain handler."""
    for around in arounds:
        stack.enter_context(_PassingOn(_plain(around())))


async def enter_async(arounds: Sequence[Around], stack: AsyncExitStack) -> None:
    """Enter them for an async handler."""
    for around in arounds:
        if isinstance(manager := around(), AbstractAsyncContextManager):
            await stack.enter_async_context(_AsyncPassingOn(manager))
        else:
            stack.enter_context(_PassingOn(_plain(manager)))


@dataclass(frozen=True, slots=True)
class _PassingOn:
    manager: AbstractContextManager[object]

    def __enter__(self) -> None:
        self.manager.__enter__()

    def __exit__(self, *error: Any) -> None:
        self.manager.__exit__(*error)


@dataclass(frozen=True, slots=True)
class _AsyncPassingOn:
    manager: AbstractAsyncContextManager[object]

    async def __aenter__(self) -> None:
        await self.manager.__aenter__()

    async def __aexit__(self, *error: Any) -> None:
        await self.manager.__aexit__(*error)


def _plain(manager: object) -> AbstractContextManager[object]:
    if isinstance(manager, AbstractContextManager):
        return manager
    if isinstance(manager, AbstractAsyncContextManager):
        raise handlers.Failed("app.around has an async context manager, which needs an async handler")
    raise handlers.Failed(f"app.around needs a context manager, but its function returned {type(manager).__name__}")
