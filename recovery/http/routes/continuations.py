"""The route that sends a follow-up message to the agent that completed a task."""

from __future__ import annotations

from typing import Annotated, Any, Final

from starlette.responses import Response

from recovery.http.context import Context
from recovery.http.fields import Field
from recovery.http.inputs import OPTIONS, PAYLOAD, task_in_path
from recovery.http.problems import JsonResponse
from recovery.http.requests import checked_target
from recovery.http.routing import Routes
from recovery.http.schemas import KEY, ref
from recovery.model.messages import Access, Task

routes: Final = Routes()


def _check_may_continue(task: Task, access: Access) -> None:
    """Raise Problem unless the caller may send a follow-up to the agent that ran this task.

    A follow-up gives the agent new instructions, so even an operator needs permission to send to the task's queue.
    """
    checked_target({"to": task.queue}, access, frozenset())


@routes.add(
    "POST",
    "/tasks/{task}/continue",
    {202: ("A new task.", ref("Stored")), 200: ("A duplicate: already stored.", ref("Stored"))},
    is_strict=True,
)
async def continue_task(
    context: Context,
    task: Annotated[Task, task_in_path(_check_may_continue)],
    payload: Annotated[Any, Field(PAYLOAD)],
    message_id: Annotated[str | None, Field(KEY)] = None,
    title: Annotated[str | None, Field(OPTIONS["title"])] = None,
) -> Response:
    """Send a follow-up to the agent that completed a task, in the same conversation."""
    await context.service.use_rate(context.access)
    ack = await context.service.call(
        context.queue.continue_task, task.task_id, payload, message_id=message_id, title=title
    )
    return JsonResponse({"task": ack.task_id, "duplicate": ack.duplicate}, 200 if ack.duplicate else 202)
