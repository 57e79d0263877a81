"""Follows the threads that a handler starts, and the jobs that it gives to a thread pool (clause 4.13).

Python gives them none of the handler's context variables. They get only the two that say which task they work for. A
coroutine's jobs are also tracked, because they run on when it is cancelled.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import cache, partial, wraps
from threading import Thread
from typing import Any, Final
from weakref import WeakKeyDictionary, ref

from recovery import handlers
from recovery.app.session_sends import TaskSession, starter, starters_session, task_session
from recovery.model.inputs.new_messages import NO_TASK, RunningTask, find_running_task, running_task
from recovery.worker.execution.attempt import Attempt

_jobs: Final[WeakKeyDictionary[object, set[Future[Any]]]] = WeakKeyDictionary()
"""The jobs of each attempt that have not ended."""


@cache
def follow_threads() -> None:
    """Wrap `Thread.start`, and `ThreadPoolExecutor.submit`, which `asyncio.to_thread` calls too.

    Outside a handler, they work as before.
    """
    start = Thread.start
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit
    pickling_pool = getattr(concurrent.futures, "InterpreterPoolExecutor", ())  # It is new in Python 3.14.

    @wraps(start)
    def start_for_task(thread: Thread) -> None:
        if isinstance(attempt := running_task(), Attempt):
            # The thread may serve the whole process from now on, so it must not keep the attempt or its session.
            run = partial(_run_for, partial(_until_ended, ref(attempt)), _session(), thread.run)
            thread.run = partial(_run_once, thread, run)  # type: ignore[method-assign]
        start(thread)

    @wraps(submit)
    def submit_for_task(pool: ThreadPoolExecutor, job: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        if not isinstance(running_task(), Attempt) or isinstance(pool, pickling_pool):
            return submit(pool, job, *args, **kwargs)
        job = partial(_run_for, find_running_task.get(), _session(), job)
        # A thread that the pool starts now will run other callers' jobs too.
        future: Future[Any] = _run_for(lambda: NO_TASK, None, submit, pool, job, *args, **kwargs)
        if (attempt := handlers.current.get()) is not None and _is_on_event_loop():
            jobs = _jobs.setdefault(attempt, set())
            jobs.add(future)
            future.add_done_callback(jobs.discard)
        return future

    Thread.start = start_for_task  # type: ignore[assignment, method-assign]
    ThreadPoolExecutor.submit = submit_for_task  # type: ignore[assignment, method-assign]


def _run_once(thread: Thread, run: Callable[[], None]) -> None:
    vars(thread).pop("run", None)  # That is a reference cycle.
    run()


def _until_ended(reference: ref[Attempt]) -> RunningTask:
    attempt = reference()
    return attempt if attempt is not None and attempt.ending is None else NO_TASK


def _session() -> ref[TaskSession] | None:
    session = task_session.get() or starters_session()
    return ref(session) if session is not None and session.may_join() else None


def _run_for(
    find_task: Callable[[], RunningTask],
    session: ref[TaskSession] | None,
    job: Callable[..., Any],
    /,
    *args: Any,
    **kwargs: Any,
) -> Any:
    task_token = find_running_task.set(find_task)
    session_token = starter.set(session)
    try:
        return job(*args, **kwargs)
    finally:
        starter.reset(session_token)
        find_running_task.reset(task_token)


def _is_on_event_loop() -> bool:
    with suppress(RuntimeError):
        return asyncio.get_running_loop().is_running()
    return False


def has_thread_jobs(attempt: object) -> bool:
    """Return whether a job that this attempt's coroutine has given to a thread pool has not ended yet."""
    return bool(_jobs.get(attempt))
