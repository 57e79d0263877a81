"""The routes that cancel and retry a task."""

from __future__ import annotations

from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from recovery.http.describing import BOOLEAN, OPTIONS, TASK, TEXT, Endpoint, fields, operation, ref
from recovery.http.problems import Answer
from recovery.http.requests import member, read_json
from recovery.http.service import Service, actor, check_may_send
from recovery.model.messages import Access
from recovery.repositories.inbox import EXPIRES_IN

WHY: Final = {"why": TEXT | {"description": "It is recorded."}}
FROM_START: Final = BOOLEAN | {"description": "true: do not keep its steps and its checkpoint."}
CANCEL: Final = operation(
    "Cancel a task.",
    {"200": ("Whether it was open.", fields({"task": TEXT, "cancelled": BOOLEAN}))},
    fields({}, WHY | {"chain": BOOLEAN | {"description": "true: also cancel every open task below it."}}),
    (TASK,),
)
RETRY: Final = operation(
    "Run a task again that has failed, was cancelled or has expired.",
    {"202": ("A new task.", ref("Stored")), "200": ("It is open already.", ref("Stored"))},
    fields({}, WHY | {"expires_in": OPTIONS["expires_in"], "from_start": FROM_START}),
    (TASK,),
)


async def cancel(service: Service, request: Request, access: Access) -> Response:
    """Cancel an open task."""
    task = await service.find_visible(request.path_params["task"], access)
    body = await read_json(request, {})
    why, chain = member(body, "why", str, None), member(body, "chain", bool, default=False)
    done = await service.call(service.queue.cancel, task.task_id, by=actor(access), why=why, chain=chain)
    return Answer({"task": task.task_id, "cancelled": done})


async def retry(service: Service, request: Request, access: Access) -> Response:
    """Run a task again that failed, was cancelled or has expired."""
    task = await service.find_visible(request.path_params["task"], access)
    check_may_send(task, access)
    body = await read_json(request, {})
    options = {"why": member(body, "why", str, None), "expires_in": body.get("expires_in", EXPIRES_IN)}
    options["from_start"] = member(body, "from_start", bool, default=False)
    await service.use_rate(access)
    ack = await service.call(service.queue.retry, task.task_id, by=actor(access), **options)
    return Answer({"task": ack.task_id, "duplicate": ack.duplicate}, 200 if ack.duplicate else 202)


ENDPOINTS: Final = (
    Endpoint("POST", "/tasks/{task}/cancel", cancel, CANCEL),
    Endpoint("POST", "/tasks/{task}/retry", retry, RETRY),
)
