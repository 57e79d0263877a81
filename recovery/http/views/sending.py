"""Views for the form with which a user sends a new task."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from recovery.http.problems import Problem
from recovery.http.requests import envelope_of
from recovery.http.views.forms import exact_name
from recovery.http.views.site import Site, redirect
from recovery.model.encoding.canonical import content_hash, task_id
from recovery.model.encoding.encrypted import SECRET_KEY
from recovery.model.encoding.parsing import parsed_json
from recovery.model.messages import DEFAULT_QUEUE, FUNCTION_KEY, Access, AuthContext, Task, function_of

RECENT_TASKS: Final = 200
"""How many of the latest tasks supply the functions that the form suggests."""


async def show(site: Site, request: Request, access: Access) -> Response:
    """Show the form for sending a task."""
    queues = await _offered_queues(site, access)
    sender = None if access.operates else access.name
    recent = await site.service.call(site.service.queue.tasks, sender=sender, limit=RECENT_TASKS)
    values: dict[str, Any] = {
        "queues": queues,
        "to": request.query_params.get("to") or (queues[0] if len(queues) == 1 else ""),
        "functions": sorted({task.function for task in recent if task.function and task.queue in queues}),
    }
    return await site.render("send", request, access, any_queue=access.token_id in site.linked, **values)


async def _offered_queues(site: Site, access: Access) -> list[str]:
    if access.token_id not in site.linked:
        return list(access.sends_to)
    workers = await site.service.call(site.service.queue.workers)
    return sorted({name for worker in workers for name in worker.queues}) or [DEFAULT_QUEUE]


async def send(site: Site, request: Request, access: Access, fields: dict[str, str]) -> Response:
    """Send the task from the submitted form, and show it."""
    service = site.service
    queues = await _offered_queues(site, access)
    to = fields.get("to", "")
    if to not in queues:
        to = exact_name(to.strip(), [*queues, fields.get("exact", "")])
    if not to:
        raise Problem(422, "The queue is missing. Enter its name.", "to")
    # Submitting the same form twice is a duplicate. If the user goes back and edits it, it is a new task.
    message_id = fields.get("message_id", "").strip() or content_hash(json.dumps(fields, sort_keys=True))[:24]
    message = {"to": to, "message_id": message_id, "payload": _payload(fields)}
    if function := fields.get("function", "").strip():
        _check_needs_no_app(await service.call(service.queue.tasks, queue=to, function=function, limit=1))
    message["title"] = fields.get("title", "").strip() or None
    envelope = envelope_of(message, replace(access, sends_to=(to,)) if access.token_id in site.linked else access)
    if access.rate and await service.call(service.queue.task, task_id(access.name, message_id)) is None:
        await service.use_rate(access)
    ack = await service.call(service.queue_of(access).receive, envelope, AuthContext(access.name))
    return redirect(request, f"/tasks/{ack.task_id}")


def _check_needs_no_app(latest_tasks: list[Task]) -> None:
    """Refuse a function whose last task had what only its App can add. Without that, it would run out of turn."""
    for task in latest_tasks:
        if task.key is not None or task.tenant is not None or SECRET_KEY in json.dumps(task.payload):
            raise Problem(
                422,
                "This function's tasks have a key, a tenant or an encrypted argument, which this form cannot add. "
                "Call its send() in Python.",
                "function",
            )


def _payload(fields: dict[str, str]) -> Any:
    text = fields.get("text", "")
    if function := fields.get("function", "").strip():
        remedy = 'Write them like {"order": 77}.'
        arguments = parsed_json(text.strip() or "{}", "payload", remedy)
        if not isinstance(arguments, dict):
            raise Problem(422, f"The arguments must be a JSON object. {remedy}", "payload")
        payload = arguments | {FUNCTION_KEY: function}
        if function_of(payload) is None:
            raise Problem(422, "The name of a function must have 1 to 128 printable characters.", "function", 128)
        return payload
    if not text.strip():
        raise Problem(422, "The task is empty. Write a prompt or a JSON object, or name a function.", "payload")
    if fields.get("format") != "json":
        return {"prompt": text}
    return parsed_json(text, "payload", "Correct it, or send it as a prompt.")
