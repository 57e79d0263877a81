"""Select tasks by a filter, so that the command line and the web page can list, retry, close or cancel them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from recovery.model.filters import TaskFilter
from recovery.model.messages import Task
from recovery.model.states import (
    ASKED,
    BLOCKED,
    CANCELLED,
    OPEN,
    PENDING,
    REPLACED_BY,
    RUNNING,
    SKIPPED_FOR,
    SKIPPED_FOR_OPEN,
    SUSPENDED,
)
from recovery.queue.queue import Queue

RETRY_BATCH: Final = 200
"""The number of tasks to retry per batch. It is small because each retry copies a payload of up to 1 MiB."""
CANCEL_ORDER: Final = (BLOCKED, SUSPENDED, PENDING, RUNNING, ASKED, OPEN)
"""The order in which a bulk cancellation goes through the task states.

Blocked and suspended tasks come first. Otherwise, cancelling the task that they are waiting for would let them run.
The last pass finds the tasks that the others missed, because they changed their state meanwhile.
"""


def matching_tasks(
    queue: Queue, wanted: TaskFilter, after: Task | None = None, *, newest: bool = True, with_retried: bool = False
) -> Iterator[Task]:
    """Yield all tasks that match the filter. By default, the newest come first and retried tasks are omitted."""
    while page := queue.tasks(**wanted.arguments(), newest=newest, after=after):
        yield from (task for task in page if with_retried or task.retried_as is None)
        after = page[-1]


def to_list(queue: Queue, wanted: TaskFilter, after: Task | None = None) -> Iterator[Task]:
    """Yield the tasks to show in a task list, newest first."""
    return matching_tasks(queue, wanted, after, with_retried=lists_retried(wanted))


def lists_retried(wanted: TaskFilter) -> bool:
    """Return whether a task list should also show old tasks that a manual retry has replaced."""
    # A list for a time range serves as a history, so it includes them. The exception is a filter with a state and no
    # end time, such as `--state failed --since 1h`, where the user wants to see what still needs action.
    has_start = (wanted.since, wanted.ended_since) != (None, None)
    has_end = (wanted.until, wanted.ended_until) != (None, None)
    return has_end or (has_start and wanted.state is None)


def to_retry(queue: Queue, wanted: TaskFilter, after: Task | None = None, *, newest: bool = True) -> Iterator[Task]:
    """Yield the tasks that a bulk `retry` or `resolve` should act on: those that match and are not yet dealt with.

    Child tasks are left out, because they are retried with their workflow. So are those that `if_open` has dropped.
    """
    tasks = matching_tasks(queue, wanted, after, newest=newest)
    return (task for task in tasks if task.caller is None and task.resolved_at is None and not _is_dropped(task))


def _is_dropped(task: Task) -> bool:
    # Only the reason records this. Its wording is part of the contract.
    has_reason = (task.reason or "").startswith((SKIPPED_FOR, SKIPPED_FOR_OPEN, REPLACED_BY))
    return has_reason and task.state == CANCELLED and task.key is not None


def to_cancel(queue: Queue, wanted: TaskFilter) -> Iterator[Task]:
    """Yield the tasks that match a filter, for a bulk cancellation. A filter without a state matches all open tasks.

    A child task is skipped if its workflow also matches, because cancelling the workflow cancels the child.
    """
    seen = set()
    children = {}
    for state in CANCEL_ORDER if wanted.state in (None, OPEN) else [wanted.state]:
        for task in matching_tasks(queue, replace(wanted, state=state), newest=state != SUSPENDED):
            if task.caller is not None:
                children[task.task_id] = task
            elif task.task_id not in seen:
                yield task
            seen.add(task.task_id)
    # Children come last, because cancelling one before its workflow would wake the workflow.
    yield from (task for task in children.values() if task.caller not in seen)


def spares_started(wanted: TaskFilter) -> bool:
    """Return whether a bulk cancellation is only for waiting tasks, and so must spare those that start meanwhile."""
    return wanted.state not in (None, OPEN, RUNNING)


def spared_task(queue: Queue, wanted: TaskFilter, task_id: str, listed_fence: int) -> Task | None:
    """Return an open task if a bulk cancellation must spare it, because it was claimed after it had been listed."""
    # Compare fences instead of states, because a workflow that has started is pending again while it sleeps.
    task = queue.task(task_id) if spares_started(wanted) else None
    return task if task is not None and task.ended_at is None and task.fence != listed_fence else None
