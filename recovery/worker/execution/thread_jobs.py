"""Tracks the jobs that a coroutine gives to a thread pool, because they run on when the coroutine is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import cache, wraps
from typing import Any, Final
from weakref import WeakKeyDictionary

from recovery import handlers

_jobs: Final[WeakKeyDictionary[object, set[Future[Any]]]] = WeakKeyDictionary()
"""The jobs of each attempt that have not ended."""


@cache
def track_thread_jobs() -> None:
    """Wrap `ThreadPoolExecutor.submit`, which `asyncio.to_thread` calls on any event loop."""
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @wraps(submit)
    def submit_tracked(pool: ThreadPoolExecutor, job: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future = submit(pool, job, *args, **kwargs)
        if (attempt := handlers.current.get()) is not None and _is_on_event_loop():
            jobs = _jobs.setdefault(attempt, set())
            jobs.add(future)
            future.add_done_callback(jobs.discard)
        return future

    ThreadPoolExecutor.submit = submit_tracked  # type: ignore[assignment, method-assign]


def _is_on_event_loop() -> bool:
    with suppress(RuntimeError):
        return asyncio.get_running_loop().is_running()
    return False


def has_thread_jobs(attempt: object) -> bool:
    """Return whether a job that this attempt's coroutine has given to a thread pool has not ended yet."""
    return bool(_jobs.get(attempt))
