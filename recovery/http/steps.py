"""The steps of a worker with a token. The service builds each step itself, and takes a value only for `once`."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from recovery.http.describing import INTEGER, KEY, NUMBER, OPTIONS, TEXT, Endpoint, fields, list_of, operation, ref
from recovery.http.problems import Answer, Problem
from recovery.http.requests import check_names, claim_of, member, message_of, read_json
from recovery.http.service import Service, check_may_work
from recovery.model.messages import Access, Claim
from recovery.model.steps import FIRST_STEP, NewStep, StepKind
from recovery.model.validation import checked_int, checked_text
from recovery.repositories import new_steps
from recovery.storage.settings import Settings

NUMBER_MAX: Final = 2**31 - 1
STEP_NUMBER: Final = INTEGER | {"minimum": FIRST_STEP, "description": "The next number, or that of an exact repeat."}
FIELDS_BY_KIND: Final[dict[str, dict[str, Any]]] = {
    StepKind.CALL: {"messages": list_of("Following") | {"description": "For `call`."}},
    StepKind.ASK: {
        "to": KEY | {"description": "For `ask`: the person."},
        "question": TEXT,
        "choices": {"type": "array", "items": KEY},
        "expires_in": OPTIONS["expires_in"] | {"description": "For `ask`. By default, until the task's deadline."},
    },
    StepKind.SLEEP: {"seconds": NUMBER | {"description": "For `sleep`."}},
}
WAITING_STEP: Final = fields(
    {"number": STEP_NUMBER, "kind": {"enum": list(map(str, FIELDS_BY_KIND))}},
    {name: schema for of_kind in FIELDS_BY_KIND.values() for name, schema in of_kind.items()},
)
READ: Final = operation(
    "Return the steps that a claimed task has taken. An exchange adds a step that waits.",
    {"200": ("An item for each call. `value` is JSON as a text, or null if it is over 4 KiB.", list_of("StepItem"))},
    fields({"claim": ref("UsedClaim")}, {"step": INTEGER | {"description": "Only this step, with all its values."}}),
)
ADD_ONCE: Final = operation(
    "Store the result of a function as a step. It may be repeated.",
    {"204": ("It is stored.", None)},
    fields({"claim": ref("UsedClaim"), "number": STEP_NUMBER, "name": KEY, "value": {}}),
)


def step_number(body: dict[str, Any], name: str) -> int:
    """Return a field that names a step."""
    return checked_int(body.get(name), name, FIRST_STEP, NUMBER_MAX)


def waiting_step_of(item: object, claim: Claim, access: Access, settings: Settings) -> NewStep:
    """Return the step with which a worker suspends its task. Raises Problem or InvalidEnvelope."""
    if not isinstance(item, dict) or item.get("kind") not in list(FIELDS_BY_KIND):
        raise Problem(422, f"step must be an object whose kind is one of {', '.join(FIELDS_BY_KIND)}.", "step")
    check_names(item, {"number", "kind", *FIELDS_BY_KIND[item["kind"]]})
    number = step_number(item, "number")
    if item["kind"] == StepKind.SLEEP:
        return new_steps.sleep_step(number, item.get("seconds"))
    if item["kind"] == StepKind.ASK:
        _check_right("ask", item, access)
        question = new_steps.question_message(*map(item.get, FIELDS_BY_KIND[StepKind.ASK]))
        return new_steps.ask_step(claim.task_id, number, question, settings)
    messages = member(item, "messages", list, [])
    for message in messages:
        _check_right("call", message, access)
    return new_steps.call_step(claim.task_id, number, [message_of(message, access) for message in messages], settings)


def _check_right(verb: str, item: object, access: Access) -> None:
    if isinstance(item, dict) and (name := checked_text(item.get("to"), "to")) not in access.sends_to:
        remedy = "Give it a token with --send for that name, then retry the task."
        raise Problem(403, f"The worker's token may not {verb} {name!r}. {remedy}", "to")


async def _own_claim(service: Service, body: dict[str, Any], access: Access) -> Claim:
    """A claim can be guessed, so a token of the same name that does not work gets no steps."""
    claim = claim_of(body.get("claim"), access)
    task = await service.call(service.queue.task, claim.task_id)
    if task is not None and task.owner == claim.owner:
        check_may_work([task.queue], access)
    return claim


async def read_steps(service: Service, request: Request, access: Access) -> Response:
    """Return the steps of a claimed task, whoever has taken them."""
    body = await read_json(request, {})
    claim, step = await _own_claim(service, body, access), step_number(body, "step") if "step" in body else None
    return await service.call(lambda: Answer([asdict(item) for item in service.queue._steps(claim, step)]))


async def add_once(service: Service, request: Request, access: Access) -> Response:
    """Store the result of a function."""
    body, queue = await read_json(request, {}), service.queue
    claim = await _own_claim(service, body, access)
    step = new_steps.once_step(step_number(body, "number"), body.get("name"), body.get("value"), queue.settings)
    await service.call(queue._add_once, claim, step)
    return Response(status_code=204)


ENDPOINTS: Final = (
    Endpoint("POST", "/claims/steps", read_steps, READ),
    Endpoint("POST", "/claims/once", add_once, ADD_ONCE),
)
