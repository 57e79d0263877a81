"""Routes that use a claim to renew its lease, store a checkpoint, or end the attempt."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Final, TypeAlias

from starlette.responses import Response

from recovery.http.context import Context
from recovery.http.fields import ANY, TEXT
from recovery.http.inputs import BEGAN, DELAY, OWN_CLAIM, RETRYABLE, THEN
from recovery.http.problems import JsonResponse
from recovery.http.requests import parse_json
from recovery.http.routing import Routes
from recovery.http.schemas import INTEGER, KEY, NUMBER, object_of
from recovery.model.messages import Claim, Message
from recovery.model.states import DONE, TASK_STATES

routes: Final = Routes()
CLAIM_KEYS: Final = {"task_id": KEY, "owner": KEY, "fence": INTEGER}
routes.named("UsedClaim", object_of(CLAIM_KEYS))
LEASE: Final = object_of(CLAIM_KEYS | {"lease_until": NUMBER})
RENEWED: Final = {200: ("The lease is renewed.", LEASE)}
NEW_STATE: Final = {200: ("The task's state after the change.", object_of({"state": {"enum": list(TASK_STATES)}}))}
OwnClaim: TypeAlias = Annotated[Claim, OWN_CLAIM.described("The object returned by `claim`.")]


def _parse(data: bytes) -> dict[str, Any]:
    """Parse the JSON body of a request that uses a claim, such as a request to renew a lease."""
    # An empty body is refused as invalid JSON.
    body = parse_json(data)
    # Treat other JSON as an empty object, so that the error reports the missing claim.
    return body if isinstance(body, dict) else {}


def _lease(claim: Claim) -> Response:
    return JsonResponse({name: getattr(claim, name) for name in LEASE["properties"]})


@routes.add("POST", "/claims/renew", RENEWED, parse=_parse)
def renew(context: Context, claim: OwnClaim) -> Response:
    """Renew the lease of a claim."""
    return _lease(context.queue.renew(claim))


@routes.add("POST", "/claims/resume", RENEWED, parse=_parse)
def resume(context: Context, claim: OwnClaim) -> Response:
    """Renew a claim whose lease has expired, unless another worker has claimed the task."""
    return _lease(context.queue.resume(claim))


@routes.add("POST", "/claims/checkpoint", NEW_STATE, parse=_parse)
def checkpoint(
    context: Context, claim: OwnClaim, data: Annotated[Any, ANY.described("Up to 64 KiB.")] = None
) -> Response:
    """Save a claimed task's progress as JSON, so that a later attempt can continue from there."""
    context.queue.checkpoint(claim, data)
    return JsonResponse({"state": "running"})


@routes.add("POST", "/claims/finish", NEW_STATE, parse=_parse)
def finish(
    context: Context, claim: OwnClaim, result: Annotated[Any, ANY] = None, then: Annotated[Sequence[Message], THEN] = ()
) -> Response:
    """Finish the task as done. Safe to repeat."""
    context.queue.finish(claim, result, then=then)
    return JsonResponse({"state": DONE})


@routes.add("POST", "/claims/fail", NEW_STATE, parse=_parse)
def fail(
    context: Context,
    claim: OwnClaim,
    reason: Annotated[str, TEXT] = "no reason given",
    retryable: Annotated[bool, RETRYABLE] = True,
    delay: Annotated[float | None, DELAY] = None,
) -> Response:
    """Report that the current attempt failed. The task then either gets another attempt or ends as failed."""
    return JsonResponse({"state": context.queue.fail(claim, reason, retryable=retryable, delay=delay)})


@routes.add("POST", "/claims/release", NEW_STATE, parse=_parse)
def release(
    context: Context,
    claim: OwnClaim,
    began: Annotated[bool, BEGAN] = True,
    delay: Annotated[float | None, DELAY] = None,
) -> Response:
    """Return a claimed task to its queue. The attempt does not count toward `max_attempts`."""
    return JsonResponse({"state": context.queue.release(claim, began=began, delay=delay)})
