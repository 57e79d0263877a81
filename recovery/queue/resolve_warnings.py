"""The warnings that are shown before a person manually gives a failed task a result."""

from __future__ import annotations

from recovery.model.messages import Task
from recovery.model.states import DONE
from recovery.model.workflows.steps import StepKind
from recovery.operations.explain import Explanation
from recovery.queue.queue import Queue
from recovery.short_ids import short_id


def warnings_of_result(queue: Queue, story: Explanation) -> list[str]:
    """Return the warnings to show before a person enters a failed task's result by hand.

    For example, giving a workflow a result skips its remaining steps.
    """
    task = story.task
    if task.reason is None or task.retried_as:
        return []
    calls = [step.task_id for step in story.steps if step.kind == StepKind.CALL and step.state != DONE]
    if story.steps and task.caller is None:
        instead = f"; to let it go on, resolve its call instead (task {short_id(str(calls[-1]))})" if calls else ""
        return [f"this result ends the whole request, and its remaining steps are never taken{instead}"]
    request: Task | None = task
    while request is not None and request.caller is not None:
        request = queue.task(request.caller)
    if request is None or request is task:
        return []
    warnings = queue.retry_warnings([request.task_id]).get(request.task_id, ())
    return [f"for its request, {text}" for text in warnings if short_id(task.task_id) not in text]
