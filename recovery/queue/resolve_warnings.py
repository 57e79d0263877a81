"""The warnings that are shown before a person manually gives a failed task a result."""

from __future__ import annotations

from recovery.model.messages import Task
from recovery.model.states import CANCELLED
from recovery.operations.explain import Explanation
from recovery.queue.queue import Queue
from recovery.queue.runtime import DatabaseRuntime
from recovery.short_ids import short_id


def warnings_of_result(queue: Queue, story: Explanation) -> list[str]:
    """Return the warnings to show before a person enters a failed task's result by hand.

    For example, giving a workflow a result skips its remaining steps.
    """
    task = story.task
    if task.reason is None or task.retried_as:
        return []
    if story.steps and task.caller is None:
        calls = _calls_that_continue(queue, task)
        instead = f"; to let it go on, resolve its call instead (task {short_id(calls[-1])})" if calls else ""
        return [f"this result ends the whole request, and its remaining steps are never taken{instead}"]
    if (request := request_of(queue, task)) is None:
        return []
    warnings = queue.retry_warnings([request.task_id]).get(request.task_id, ())
    return [f"for its request, {text}" for text in warnings if short_id(task.task_id) not in text]


def request_of(queue: Queue, call: Task) -> Task | None:
    """Return the outermost workflow of a call, or None for a task that is not a call."""
    request: Task | None = call
    while request is not None and request.caller is not None:
        request = queue.task(request.caller)
    return None if request is call else request


def _calls_that_continue(queue: Queue, request: Task) -> list[str]:
    """Return the ids of the calls whose results would let a request go on. A service does not tell them."""
    if request.state == CANCELLED or not isinstance(queue.runtime, DatabaseRuntime):
        return []
    plan = queue.runtime.retry_plans([request.task_id]).get(request.task_id)
    return [] if plan is None or plan.passes_cleanup() else plan.resolvable_calls()
