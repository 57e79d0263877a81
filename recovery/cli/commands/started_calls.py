"""Warn the user of `recovery cancel` about child tasks that had already started.

Cancelling a workflow also cancels its child tasks, but does not undo anything that they have already done.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Self

from recovery import Queue, Task
from recovery.cli.commands.tasks import latest_retry, whole_chain
from recovery.cli.output.terminal import wrapped
from recovery.model.states import RUNNING, SUSPENDED, TASK_OPEN
from recovery.model.workflows.steps import StepKind
from recovery.operations.step_status import StepStatus
from recovery.short_ids import short_id


class StartedCallWarnings:
    """A context manager that collects warnings about child tasks that were cancelled after they had started.

    The warnings are printed when the `with` block ends, so that they follow the command's own output.
    """

    def __init__(self, queue: Queue, *, is_bulk: bool) -> None:
        self._queue = queue
        self._is_bulk = is_bulk
        self._callers: set[str] = set()
        self._warnings: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for line in self._warnings:
            print(wrapped(line), file=sys.stderr)

    def track_candidates(self, tasks: Iterable[Task]) -> Iterator[Task]:
        """Yield the tasks of a bulk cancellation unchanged, and remember which of them may need a warning.

        To save queries, `around_cancel` then inspects only those: suspended workflows and running child tasks.
        """
        for task in tasks:
            if task.state == SUSPENDED or (task.caller is not None and task.state == RUNNING):
                self._callers.add(task.task_id)
            yield task

    @contextmanager
    def around_cancel(self, task_id: str) -> Iterator[None]:
        """Collect a warning for each child task that had already started when the `with` block cancelled its parent."""
        calls = list(open_calls(self._queue, task_id)) if task_id in self._callers or not self._is_bulk else []
        yield
        if calls:
            self._warnings += started_call_warnings(self._queue, self._queue.task(task_id), calls)


def open_calls(queue: Queue, task_id: str) -> Iterator[StepStatus]:
    """Yield a workflow's unfinished child tasks, their unfinished children, and so on."""
    if (task := queue.task(task_id)) is None:
        return
    # If the task is itself a running child task, include it too.
    if task.caller is not None and task.state == RUNNING:
        yield StepStatus(0, StepKind.CALL, task.queue, task.task_id, task.state)
    for call in (latest_retry(queue, task) or queue.explain(task_id)).steps:
        if call.state in TASK_OPEN:
            yield call
        if call.state == SUSPENDED and call.task_id is not None:
            yield from open_calls(queue, call.task_id)


def started_call_warnings(queue: Queue, request: Task | None, calls: list[StepStatus]) -> Iterator[str]:
    """After a workflow is cancelled, yield a warning for each of its child tasks that had already started."""
    # Read the tasks again, to catch those that were claimed at the last moment.
    claimed = {task.task_id for task in whole_chain(queue, request) if task.attempts} if request else set()
    for call in calls:
        if call.state in (RUNNING, SUSPENDED) or call.task_id in claimed:
            name = f"{call.target!r} (task {short_id(str(call.task_id))})"
            yield f"Warning: The call to {name} had already started, and may have taken effect."
