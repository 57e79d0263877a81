"""Converts HTTP requests and responses for clients and services of earlier releases.

Protocol 1, of release 0.1.0 (schema 0001), cannot handle unknown fields: its client fails, and its service ignores
them. This module lists the routes and fields of that version, so that newer code can send only those.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, replace
from typing import Any, Final, TypeAlias

from recovery.model.exchange import Update
from recovery.model.messages import Claim
from recovery.model.workflows.steps import Note

Shape: TypeAlias = Mapping[str, "Shape | None"]
"""Maps each field of a JSON object to the shape of its value, or to None if the value is passed on unchanged."""
PROTOCOL_HEADER: Final = "Recovery-Protocol"
"""The request header that contains the client's protocol version. Clients with protocol 1 do not send it."""


def _shape(names: str, **nested: Shape) -> Shape:
    return dict.fromkeys(names.split()) | nested


# These shapes describe release 0.1.0 (schema 0001), so never add fields to them.
_TASK: Final = _shape(
    "task sender message_id fingerprint queue priority state payload result reason deadline hops max_attempts attempts "
    "fence available_at owner lease_until last_error received_at ended_at reply_to retry_of retried_as parent root"
)
_REPLY: Final = _shape(
    "reply_id task_id recipient status payload state attempts fence available_at owner lease_until last_error "
    "created_at settled_at"
)
_CHANGE: Final = _shape("at subject from_state to_state owner fence attempt reason")
_STORY: Final = _shape("task_id as_of received work ending delivery next", task=_TASK, reply=_REPLY, timeline=_CHANGE)
_CLAIM: Final = _shape("task_id owner fence attempt payload lease_until deadline sender message_id queue checkpoint")
_LEASE: Final = _shape("task_id owner fence lease_until")
_TOKEN: Final = _shape(
    "name token_id sends_to works_on operates created_at expires_at lease_seconds json_bytes_max request_bytes_max"
)
_MESSAGE: Final = "to payload message_id hops parent priority max_attempts delay run_at expires_in deadline reply_to"
V1_ROUTES: Final[Mapping[str, tuple[str, Shape]]] = {
    "GET /token": ("", _TOKEN),
    "GET /tasks": ("state queue sender message_id root since until newest limit after", _TASK),
    "POST /tasks": (_MESSAGE, _shape("task duplicate")),
    "GET /tasks/{task}": ("wait", _TASK),
    "POST /tasks/{task}/cancel": ("why", _shape("task cancelled")),
    "POST /tasks/{task}/retry": ("why expires_in", _shape("task duplicate")),
    "GET /explanations/{task}": ("", _STORY),
    "GET /queues": ("ended", _shape("queue waiting later running ended oldest_at paused")),
    "POST /queues/{queue}/claim": ("also wait worker", _CLAIM),
    "PUT /workers/{worker}": ("queues", {}),
    "DELETE /workers/{worker}": ("", {}),
    "POST /claims/renew": ("claim", _LEASE),
    "POST /claims/resume": ("claim", _LEASE),
    "POST /claims/checkpoint": ("claim data", _shape("state")),
    "POST /claims/finish": ("claim result then", _shape("state")),
    "POST /claims/fail": ("claim reason retryable", _shape("state")),
    "POST /claims/release": ("claim began", _shape("state")),
}
"""The routes of protocol 1, each with the input names it accepted and the shape of its response."""


def is_v1_client(headers: Mapping[str, str]) -> bool:
    """Guess from a request's headers whether the client uses protocol 1.

    Such a client fails if a response has fields that it does not know.
    """
    return PROTOCOL_HEADER not in headers and headers.get("User-Agent", "").startswith("Python-urllib/")


def trim_to_shape(value: Any, shape: Shape | None) -> Any:
    """Return a copy of a JSON object, or of a list of objects, with only the given fields."""
    if shape is None or value is None:
        return value
    if isinstance(value, list):
        return [trim_to_shape(item, shape) for item in value]
    return {name: trim_to_shape(item, shape[name]) for name, item in value.items() if name in shape}


def missing_in_v1_service(method: str, path: str, names: Iterable[str]) -> str | None:
    """Return the route or field of an HTTP request that an old service (protocol 1) does not support, or None."""
    for route, (accepted, _) in V1_ROUTES.items():
        if re.fullmatch(re.sub(r"{\w+}", "[^/]+", route), f"{method} {path}"):
            return next((name for name in names if name not in accepted.split()), None)
    return f"{method} /v1{path}"


def without_traces(body: Any) -> Any:
    """Remove the `traceparent` fields from an HTTP request body, for an old service (protocol 1).

    That service does not support tracing. The user did not ask for these fields, so they must not make a call fail.
    """
    if isinstance(body, list):
        return list(map(without_traces, body))
    if not isinstance(body, dict):
        return body
    return {
        name: without_traces(item) if name == "then" else item for name, item in body.items() if name != "traceparent"
    }


def without_carried(body: Any) -> Any:
    """Remove the `carried` fields from an HTTP request body, because services up to release 0.4.0 do not know them.

    The fields hold the sender's context variables. `App` added them by itself, so they should not fail the call.
    """
    if isinstance(body, list):
        return list(map(without_carried, body))
    if not isinstance(body, dict):
        return body
    nested = {name: without_carried(body[name]) for name in body.keys() & {"then", "updates", "step", "messages"}}
    return {name: item for name, item in body.items() if name != "carried"} | nested


def saved_claim(claim: Claim) -> str:
    """Return a claim as JSON for an agent's MCP server, which may be of a release that would fail on its tenant."""
    fields = asdict(claim)
    del fields["tenant"]  # A child takes its tenant from the parent's row.
    return json.dumps(fields)


def without_step_marks(update: Update) -> Update:
    """Drop the notes about a step's uncommitted changes, which an HTTP service of release 0.9.0 would refuse."""
    unknown = (Note.COMMITTED, Note.SKIPPED_UNCOMMITTED)
    return replace(update, notes=update.notes and [note for note in update.notes if note.kind not in unknown])


def without_step_facts(update: Update) -> Update:
    """Simplify a worker's report on a task, so that an HTTP service of release 0.2.0 accepts it.

    Newer details about workflow steps, such as the `is_cleanup` flag, are dropped or replaced by an older equivalent.
    """
    nearest = {Note.CLEANUP_SKIPPED: Note.NOT_REACHED, Note.NOT_COMPARABLE: Note.UNKNOWN_ARGUMENTS}
    notes = update.notes and [
        replace(note, kind=nearest.get(note.kind, note.kind))
        for note in update.notes
        if note.kind not in (Note.MARKED, Note.UNMARKED)
    ]
    return replace(update, notes=notes, step=update.step and replace(update.step, is_cleanup=False))


def for_unnamed_steps(update: Update) -> Update:
    """Simplify a worker's report on a task, so that an HTTP service of release 0.1.0 (schema 0011) accepts it.

    That release cannot store a workflow step's arguments, or notes such as "step 3 was renamed", so both are dropped.
    """
    # If the handler wrapped the failure in its own error, omit the failed step: the service would delete the steps
    # after it.
    failed_step = None if update.is_wrapped else update.failed_step
    step = update.step and replace(update.step, arguments=None)
    return replace(update, notes=None, step=step, failed_step=failed_step)


def v1_response_converter(headers: Mapping[str, str], method: str, path: str) -> Callable[[bytes], Any] | None:
    """Return a function that converts a JSON response for a protocol 1 client, or None if no conversion is needed."""
    if not is_v1_client(headers) or (route := V1_ROUTES.get(f"{method} {path}")) is None:
        return None
    _, shape = route
    return lambda body: trim_to_shape(json.loads(body), shape)
