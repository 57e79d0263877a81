"""Routes with which a worker sends heartbeats, reports its exit, and reads its rights and the service's limits."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Any, Final, TypeAlias

from starlette.responses import Response

from recovery.http.context import Context
from recovery.http.fields import TEXT, Field, Fields, checked_type, fields_schema, in_path, objects_field, read_strictly
from recovery.http.inputs import read_worked_queues
from recovery.http.problems import JsonResponse
from recovery.http.requests import owner_prefix
from recovery.http.routing import Routes
from recovery.http.schemas import INTEGER, KEY, NUMBER, list_of, object_of, schema_of
from recovery.http.service import check_may_work
from recovery.model.messages import Access, WorkerPause, WorkerSlots
from recovery.model.validation import NAMES_MAX, checked_text
from recovery.remote.protocol import PROTOCOL, REPORTED_SETTINGS

routes: Final = Routes()
PAUSE_FIELDS: Final[Fields] = {
    "queue": Field(KEY, lambda value, _, context: read_worked_queues([value], context)[0]).required(),
    "reason": TEXT,
    "until": Field({"type": ["number", "null"]}),
    "kind": Field(KEY),
}
LIMITS: Final = {
    "lease_seconds": NUMBER,
    "json_bytes_max": INTEGER,
    "attempts_max": INTEGER,
    "chain_tasks_max": INTEGER,
    "request_bytes_max": INTEGER,
    "protocol": INTEGER,
}
TOKEN: Final = routes.named("Token", object_of(schema_of(Access)["properties"] | LIMITS))
NOTED: Final = {204: ("Recorded.", None)}


def _read_owner(worker: str, name: str, context: Context) -> str:
    return owner_prefix(context.access) + checked_text(worker, name)


def _read_queues(value: object, name: str, context: Context) -> object:
    check_may_work(checked_type(value, name, list), context.access)
    return value


def _read_pause(item: dict[str, Any], context: Context) -> WorkerPause:
    values = read_strictly(PAUSE_FIELDS, item, context)
    return WorkerPause(values["queue"], values.get("reason", ""), values.get("until"), kind=values.get("kind"))


def _read_slots(item: dict[str, Any], context: Context) -> WorkerSlots:
    return WorkerSlots(**read_strictly(SLOTS_FIELDS, item, context))


Owner: TypeAlias = Annotated[str, in_path("worker", "The name that the worker uses for its claims.", _read_owner)]
QUEUES: Final = Field(list_of(KEY) | {"minItems": 1}, _read_queues, if_missing=[])
SLOTS_FIELDS: Final[Fields] = {"queues": QUEUES.required(), "count": Field(INTEGER).required()}
SLOTS: Final = objects_field(routes.named("Slots", fields_schema(SLOTS_FIELDS)), _read_slots, NAMES_MAX)
PAUSES: Final = objects_field(routes.named("Pause", fields_schema(PAUSE_FIELDS)), _read_pause, NAMES_MAX)


@routes.add("PUT", "/workers/{worker}", NOTED)
def note_worker(
    context: Context,
    owner: Owner,
    queues: Annotated[list[str], QUEUES],
    pauses: Annotated[list[WorkerPause] | None, PAUSES] = None,
    slots: Annotated[list[WorkerSlots] | None, SLOTS] = None,
) -> Response:
    """Send a worker's heartbeat. Call this once a minute during a long task."""
    context.queue.note_worker(owner, queues, pauses=pauses, slots=slots)
    return Response(status_code=204)


@routes.add("DELETE", "/workers/{worker}", NOTED)
async def forget_worker(context: Context, owner: Owner) -> Response:
    """Report that a worker has exited."""
    await context.service.forget_worker(owner)
    return Response(status_code=204)


@routes.add("GET", "/token", {200: ("The token.", TOKEN)})
async def show_token(context: Context) -> Response:
    """Return your token's permissions, and the settings that workers need, such as the lease time and size limits."""
    limits = {name: getattr(context.queue.settings, name) for name in REPORTED_SETTINGS}
    limits["request_bytes_max"] = context.service.body_bytes_max
    return JsonResponse(asdict(context.access) | limits | {"protocol": PROTOCOL})
