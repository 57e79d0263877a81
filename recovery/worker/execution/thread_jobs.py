"""Follows the jobs that a handler gives to a thread pool.

A coroutine's jobs are tracked, because they run on when it is cancelled. Those of a function with a session are marked,
so that their sends are refused (clause 4.33).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import cache, wraps
from typing import Any, Final
from weakref import WeakKeyDictionary

from recovery import handlers
from recovery.app.session_sends import TaskSession, submitter, task_session

_jobs: Final[WeakKeyDictionary[object, set[Future[Any]]]] = WeakKeyDictionary()
"""The jobs of each attempt that have not ended."""


@cache
def track_thread_jobs() -> None:
    """Wrap `ThreadPoolExecutor.submit`, which `asyncio.to_thread` calls too. Outside a handler, it works as before."""
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @wraps(submit)
    def submit_tracked(pool: ThreadPoolExecutor, job: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        session = task_session.get() or submitter.get()
        if session is not None and session.may_join():
            future = submit(pool, _run_marked, session, job, *args, **kwargs)
        else:
            future = submit(pool, job, *args, **kwargs)
        if (attempt := handlers.current.get()) is not None and _is_on_event_loop():
            jobs = _jobs.setdefault(attempt, set())
            jobs.add(future)
            future.add_done_callback(jobs.discard)
        return future

    ThreadPoolExecutor.submit = submit_tracked  # type: ignore[assignment, method-assign]


def _run_marked(session: TaskSession, job: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    token = submitter.set(session)
    try:
        return job(*args, **kwargs)
    finally:
        submitter.reset(token)


def _is_on_event_loop() -> bool:
    with suppress(RuntimeError):
        return asyncio.get_running_loop().is_running()
    return False


def has_thread_jobs(attempt: object) -> bool:
    """Return whether a job that this attempt's coroutine has given to a thread pool has not ended yet."""
    return bool(_jobs.get(attempt))
