"""Views for the form with which a user sends a new task."""

from __future__ import annotations

import json
import secrets
from dataclasses import replace
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from recovery.errors import RecoveryError
from recovery.http.problems import Problem, problem_of
from recovery.http.requests import BODY_BYTES_MAX, envelope_of
from recovery.http.views.forms import checked_form
from recovery.http.views.site import Site, redirect
from recovery.model.encoding.canonical import content_hash
from recovery.model.encoding.parsing import parsed_json
from recovery.model.messages import DEFAULT_QUEUE, Access, AuthContext


async def show(site: Site, request: Request, access: Access) -> Response:
    """Show the empty form for sending a task."""
    queues = list(access.sends_to)
    if access.token_id in site.linked:
        workers = await site.service.call(site.service.queue.workers)
        queues = sorted({name for worker in workers for name in worker.queues}) or [DEFAULT_QUEUE]
    to = request.query_params.get("to") or (queues[0] if len(queues) == 1 else "")
    values: dict[str, Any] = {"fields": {"to": to, "nonce": secrets.token_hex(12)}, "queues": queues, "problem": None}
    return await site.render("send", request, access, any_queue=access.token_id in site.linked, **values)


async def send(site: Site, request: Request, access: Access) -> Response:
    """Send the task from the submitted form. If that fails, show the form again with the error and the user's input."""
    fields = await checked_form(request, BODY_BYTES_MAX)
    any_queue = access.token_id in site.linked
    to = fields.get("to", "")
    # Submitting the same form twice is a duplicate. If the user goes back and edits it, it is a new task.
    message_id = fields.get("message_id") or content_hash(json.dumps(fields, sort_keys=True))[:24]
    try:
        message = {"to": to, "message_id": message_id, "payload": _payload(fields)}
        message["title"] = fields.get("title", "").strip() or None
        envelope = envelope_of(message, replace(access, sends_to=(to,)) if any_queue else access)
        await site.service.use_rate(access)
        ack = await site.service.call(site.service.queue_of(access).receive, envelope, AuthContext(access.name))
    except (Problem, RecoveryError) as error:
        problem = problem_of(error)
        values: dict[str, Any] = {"fields": fields, "queues": access.sends_to, "problem": problem}
        return await site.render("send", request, access, problem.status, any_queue=any_queue, **values)
    return redirect(request, f"/tasks/{ack.task_id}")


def _payload(fields: dict[str, str]) -> Any:
    text = fields.get("text", "")
    if not text.strip():
        raise Problem(422, "The task is empty. Write a prompt or a JSON object.", "payload")
    if fields.get("format") != "json":
        return {"prompt": text}
    return parsed_json(text, "payload", "Correct it, or send it as a prompt.")
