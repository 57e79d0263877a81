"""Which tasks of a filter are listed, retried or cancelled, by the commands and by the page."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from recovery.model.filters import TaskFilter
from recovery.model.messages import Task
from recovery.model.states import TASK_OPEN
from recovery.queue.queue import Queue

RETRY_BATCH: Final = 200
"""A retry copies its payload, which can have a mebibyte."""


def found(queue: Queue, wanted: TaskFilter, after: Task | None = None, *, newest: bool = True) -> Iterator[Task]:
    """Yield all tasks that fit and were not retried, by default the newest first."""
    while page := queue.tasks(**wanted.arguments(), newest=newest, after=after):
        yield from (task for task in page if task.retried_as is None)
        after = page[-1]


def to_cancel(queue: Queue, wanted: TaskFilter) -> Iterator[Task]:
    """Yield the tasks that fit. A filter without a state means all open ones."""
    for state in [wanted.state] if wanted.state else TASK_OPEN:
        yield from found(queue, replace(wanted, state=state))
