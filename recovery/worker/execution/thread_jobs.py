"""Tracks the `asyncio.to_thread` calls of each attempt, because they run on when their coroutine is cancelled."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

from recovery import handlers

_Result = TypeVar("_Result")
_jobs: Final[WeakKeyDictionary[object, set[Future[Any]]]] = WeakKeyDictionary()
"""The jobs of each attempt that have not ended."""


class TrackingExecutor(ThreadPoolExecutor):
    """An event loop's default executor, which records the attempt that has submitted each job."""

    def submit(self, fn: Callable[..., _Result], /, *args: Any, **kwargs: Any) -> Future[_Result]:
        future = super().submit(fn, *args, **kwargs)
        if (attempt := handlers.current.get()) is not None:
            jobs = _jobs.setdefault(attempt, set())
            jobs.add(future)
            future.add_done_callback(jobs.discard)
        return future


def has_thread_jobs(attempt: object) -> bool:
    """Return whether a job that this attempt has given to a `TrackingExecutor` has not ended yet."""
    return bool(_jobs.get(attempt))
