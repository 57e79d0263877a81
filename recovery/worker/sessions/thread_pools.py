"""Marks the jobs that a function with a session gives to a thread pool, so that their sends are refused (4.33)."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache, wraps
from typing import Any

from recovery.app.session_sends import TaskSession, submitter, task_session


@cache
def mark_pool_jobs() -> None:
    """Wrap `ThreadPoolExecutor.submit`, as tracing libraries do. Outside such a function, it works as before."""
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @wraps(submit)
    def submit_marked(pool: ThreadPoolExecutor, job: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        session = task_session.get() or submitter.get()
        if session is None or not session.may_join():
            return submit(pool, job, *args, **kwargs)
        return submit(pool, _run_marked, session, job, *args, **kwargs)

    ThreadPoolExecutor.submit = submit_marked  # type: ignore[assignment, method-assign]


def _run_marked(session: TaskSession, job: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    token = submitter.set(session)
    try:
        return job(*args, **kwargs)
    finally:
        submitter.reset(token)
