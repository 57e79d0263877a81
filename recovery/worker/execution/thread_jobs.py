"""Follows the jobs that a handler gives to a thread pool (clauses 4.13 and 4.33).

Python gives them none of the handler's context variables. They get only the two that say which task they work for. The
jobs are also tracked, because they run on when their handler is interrupted. A plain thread is not followed, because it
may serve other tasks too.
"""

from __future__ import annotations

import concurrent.futures
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import Context
from functools import wraps
from typing import Any, Final
from weakref import WeakKeyDictionary

from recovery import handlers
from recovery.app.session_sends import TaskSession, submitter, task_session
from recovery.model.inputs.new_messages import NO_TASK, RunningTask, running_task
from recovery.worker.sessions.left_open import leave_failed_job

_jobs: Final[WeakKeyDictionary[object, set[Future[Any]]]] = WeakKeyDictionary()
"""The jobs of each attempt that have not ended."""


def tracking(submit: Callable[..., Future[Any]]) -> Callable[..., Future[Any]]:
    """Wrap `ThreadPoolExecutor.submit`, which `asyncio.to_thread` calls too. Outside a handler, it works as before."""
    pickling_pool = getattr(concurrent.futures, "InterpreterPoolExecutor", ())  # It is new in Python 3.14.

    @wraps(submit)
    def submit_tracked(pool: ThreadPoolExecutor, job: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        if running_task.get() is NO_TASK or isinstance(pool, pickling_pool):
            return submit(pool, job, *args, **kwargs)
        session = task_session.get() or submitter.get()
        if session is not None and not session.may_join():
            session = None
        future = submit(pool, _run_for, running_task.get(), session, job, *args, **kwargs)
        if (attempt := handlers.current.get()) is not None:
            jobs = _jobs.setdefault(attempt, set())
            jobs.add(future)
            future.add_done_callback(jobs.discard)
        return future

    return submit_tracked


def without_task(start_thread: Callable[[Any], None]) -> Callable[[Any], None]:
    """Wrap the method that starts a pool's thread, which outlives the task, and may inherit its context since 3.14."""

    @wraps(start_thread)
    def start_without_task(pool: Any) -> None:
        if running_task.get() is NO_TASK:
            start_thread(pool)
        else:
            Context().run(start_thread, pool)

    return start_without_task


def _run_for(
    task: RunningTask, session: TaskSession | None, job: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    task_token = running_task.set(task)
    session_token = submitter.set(session)
    try:
        return job(*args, **kwargs)
    except BaseException:
        leave_failed_job()
        raise
    finally:
        submitter.reset(session_token)
        running_task.reset(task_token)


def has_thread_jobs(attempt: object) -> bool:
    """Return whether a job that this attempt's handler has given to a thread pool has not ended yet."""
    return bool(_jobs.get(attempt))
