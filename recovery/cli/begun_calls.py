"""The calls that a cancellation may have reached too late, or that a retry would repeat."""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Self

from recovery import Explanation, Queue, Task
from recovery.cli.options import ID_CHARACTERS
from recovery.cli.tasks import latest_retry, whole_chain
from recovery.cli.terminal import wrapped
from recovery.model.filters import TaskFilter
from recovery.model.states import CANCELLED, RUNNING, SUSPENDED, TASK_BAD_ENDS, TASK_OPEN
from recovery.operations.step_status import StepStatus, warning_of
from recovery.queue.selection import found
from recovery.storage.settings import is_service


class BegunCalls:
    """Warns of them when its block ends, below the command's own output."""

    def __init__(self, queue: Queue, *, is_bulk: bool) -> None:
        self._queue, self._is_bulk = queue, is_bulk
        self._callers: set[str] = set()
        self._warnings: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for line in self._warnings:
            print(line, file=sys.stderr)

    def noting(self, tasks: Iterable[Task]) -> Iterator[Task]:
        """Pass tasks through. Of many, only those that wait for calls are worth more queries."""
        for task in tasks:
            if task.state == SUSPENDED:
                self._callers.add(task.task_id)
            yield task

    @contextmanager
    def watching(self, task_id: str) -> Iterator[None]:
        """Enclose the cancellation of one task."""
        calls = list(open_calls(self._queue, task_id)) if task_id in self._callers or not self._is_bulk else []
        yield
        if calls:
            self._warnings += warnings(self._queue, self._queue.task(task_id), calls)


def open_calls(queue: Queue, task_id: str) -> Iterator[StepStatus]:
    """Yield the open calls of a task's latest retry, and theirs, as far as the caller may see them."""
    if (task := queue.task(task_id)) is None:
        return
    for call in (latest_retry(queue, task) or queue.explain(task_id)).steps:
        if call.state in TASK_OPEN:
            yield call
        if call.state == SUSPENDED and call.task_id is not None:
            yield from open_calls(queue, call.task_id)


def warnings(queue: Queue, request: Task | None, calls: list[StepStatus]) -> Iterator[str]:
    """After the cancellation, yield a line for each of those calls that had begun, even at the last moment."""
    claimed = {task.task_id for task in whole_chain(queue, request) if task.attempts} if request else set()
    for call in calls:
        if call.state in (RUNNING, SUSPENDED) or call.task_id in claimed:
            name = f"{call.target!r} (task {str(call.task_id)[:ID_CHARACTERS]})"
            yield f"Warning: The call to {name} had begun, and may have had its effect."


def warn_before_retry(queue: Queue, story: Explanation) -> None:
    """Warn if a retry would repeat a call that had begun its only attempt."""
    if calls := (latest_retry(queue, story.task) or story).uncertain_calls:
        print(wrapped(f"Warning: For {story.task.message_id!r}, {warning_of(calls)}."), file=sys.stderr)


class RetriedCallers:
    """Finds the tasks of a bulk retry that need a warning."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._roots: dict[str, str] = {}
        self._since = math.inf

    def noting(self, tasks: Iterable[Task]) -> Iterator[Task]:
        """Yield all tasks, and remember those that may have calls: retries, and tasks whose attempts were reset."""
        for task in tasks:
            if task.retry_of or (task.owner is not None and task.fence > task.attempts):
                self._roots[task.task_id] = task.root or task.task_id
                self._since = min(self._since, 0 if task.retry_of else task.received_at)  # A retry inherits calls.
            yield task

    def warn(self) -> None:
        """Print the warnings."""
        roots = set(self._roots.values())
        if roots and not is_service(self._queue._url()):  # A token may not be allowed to list the calls.
            filters = (TaskFilter(state=state, since=self._since) for state in (*TASK_BAD_ENDS, CANCELLED))
            calls = (task for wanted in filters for task in found(self._queue, wanted) if task.caller)
            roots &= {call.root for call in calls if call.max_attempts == 1}
        for task_id, root in self._roots.items():
            if root in roots:
                warn_before_retry(self._queue, self._queue.explain(task_id))
