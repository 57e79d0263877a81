"""Which tasks of a filter are listed, retried, closed or cancelled, by the commands and by the page."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from recovery.model.filters import TaskFilter
from recovery.model.messages import Task
from recovery.model.states import ASKED, BLOCKED, OPEN, PENDING, RUNNING, SUSPENDED
from recovery.queue.queue import Queue

RETRY_BATCH: Final = 200
"""A retry copies its payload, which can have a mebibyte."""
CANCEL_ORDER: Final = (BLOCKED, SUSPENDED, PENDING, RUNNING, ASKED)
"""Those that wait come first: the end of a call, or of a key's holder, would let them run."""


def found(
    queue: Queue, wanted: TaskFilter, after: Task | None = None, *, newest: bool = True, with_retried: bool = False
) -> Iterator[Task]:
    """Yield all tasks that fit: by default the newest first, and only those that were not retried."""
    while page := queue.tasks(**wanted.arguments(), newest=newest, after=after):
        yield from (task for task in page if with_retried or task.retried_as is None)
        after = page[-1]


def to_list(queue: Queue, wanted: TaskFilter, after: Task | None = None) -> Iterator[Task]:
    """Yield the tasks of a list, the newest first."""
    return found(queue, wanted, after, with_retried=lists_retried(wanted))


def lists_retried(wanted: TaskFilter) -> bool:
    """The list of a period is a record, so it has the tasks that were retried.

    A state without an end of the period asks what is left to do, as in `--state failed --since 1h`.
    """
    has_start = (wanted.since, wanted.ended_since) != (None, None)
    has_end = (wanted.until, wanted.ended_until) != (None, None)
    return has_end or (has_start and wanted.state is None)


def to_retry(queue: Queue, wanted: TaskFilter, after: Task | None = None, *, newest: bool = True) -> Iterator[Task]:
    """Yield the tasks to retry or to close: not those that are closed, nor calls, which go with their callers."""
    tasks = found(queue, wanted, after, newest=newest)
    return (task for task in tasks if task.caller is None and task.resolved_at is None)


def to_cancel(queue: Queue, wanted: TaskFilter) -> Iterator[Task]:
    """Yield the tasks that fit, except for their own calls. A filter without a state means all open ones."""
    callers = set()
    for state in CANCEL_ORDER if wanted.state in (None, OPEN) else [wanted.state]:
        for task in found(queue, replace(wanted, state=state), newest=state != SUSPENDED):
            if task.state == SUSPENDED:
                callers.add(task.task_id)
            if task.caller not in callers:
                yield task
