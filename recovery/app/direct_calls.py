"""Keeps a direct call of a task function from dropping an ending that the function returns (clause 4.51)."""

from __future__ import annotations

import inspect
from collections.abc import Coroutine
from typing import Any, TypeVar, cast

from recovery import handlers

R = TypeVar("R")


def raising_endings(result: R) -> R:
    """Return a function's result, or raise it if it is an ending. A coroutine does that when it is awaited."""
    if isinstance(result, handlers.RETURNABLE):
        raise result
    if not inspect.iscoroutine(result):
        return result
    wrapper: Any = _awaited(_OwnedCoroutine(result))
    wrapper.__name__ = result.__name__
    wrapper.__qualname__ = result.__qualname__
    return cast("R", wrapper)


class _OwnedCoroutine:
    """Closes a coroutine whose wrapper is closed or cancelled before it begins. Python would otherwise warn of it."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self.coroutine = coroutine

    def __del__(self) -> None:
        self.coroutine.close()


async def _awaited(owned: _OwnedCoroutine) -> Any:
    if isinstance(result := await owned.coroutine, handlers.RETURNABLE):
        raise result
    return result
