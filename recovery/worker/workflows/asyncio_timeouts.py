"""Finds an `asyncio.timeout` around a workflow's wait. It would end with the run, and so never fire (clause 11.12)."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Iterator
from types import CoroutineType, MethodType
from typing import Any, Final

INSIDE_TIMEOUT: Final = (
    "A step that waits cannot be inside asyncio.timeout or wait_for, which would never fire. Pass expires_in to the "
    "step instead, and catch CallFailed. To limit each run of the handler, use timeout_seconds."
)


async def is_inside_timeout(*tasks: object) -> bool:
    """Return whether any of these asyncio tasks is inside the block of a timeout."""

    async def look() -> bool:
        return any(_has_timeout(coroutine) for task in tasks for coroutine in _coroutines_of(task))

    # asyncio keeps no list of a task's timeouts. A coroutine shows what its blocks hold, but only while it is waiting.
    return await asyncio.create_task(look())


def _coroutines_of(task: object) -> Iterator[Any]:
    coroutine = task.get_coro() if isinstance(task, asyncio.Task) else None
    while type(coroutine) is CoroutineType:
        yield coroutine
        coroutine = coroutine.cr_await


def _has_timeout(coroutine: Any) -> bool:
    if coroutine.cr_code is getattr(asyncio.wait_for, "__code__", None):  # On Python 3.11, it uses no `Timeout`.
        return coroutine.cr_frame.f_locals["timeout"] is not None
    # A block holds its context manager, or that object's `__aexit__`.
    held: Iterator[Any] = (each.__self__ if type(each) is MethodType else each for each in gc.get_referents(coroutine))
    return any(type(each) is asyncio.Timeout and vars(each).get("_timeout_handler") for each in held)
