"""Routes for remote programs that notify people when a task asks them a question.

Each such notification is called a notice. A program claims a notice, delivers it, and reports the outcome.
"""

from __future__ import annotations

import json
from dataclasses import asdict, replace
from typing import Annotated, Any, Final, TypeAlias

from starlette.responses import Response

from recovery.http.context import Context
from recovery.http.fields import FLAG, TEXT, Field, in_path
from recovery.http.inputs import DELAY, WORKER
from recovery.http.problems import JsonResponse, Problem
from recovery.http.requests import claim_of, owner_prefix
from recovery.http.routing import Routes
from recovery.http.schemas import BOOLEAN, KEY, NUMBER, list_of, object_of, ref, schema_of
from recovery.http.service import visible_part
from recovery.model.encoding.canonical import NOTICE_PREFIX, canonical_json
from recovery.model.messages import Delivery
from recovery.model.states import DEAD, PENDING, SENT
from recovery.model.validation import checked_names, checked_page_url

routes: Final = Routes()


def _read_people(value: object, name: str, context: Context) -> tuple[str, ...]:
    """Parse a list of people, and check that the caller may deliver their notifications."""
    people = checked_names(value, name)
    access = context.access
    # Claiming a notice can stop it from reaching its recipient, so only an operator may name other people.
    if not access.operates and set(people) != {access.name}:
        raise Problem(403, f"This token may deliver only the questions to {access.name!r}.", name)
    return people


def _read_notice(value: Any, name: str, context: Context) -> Delivery:
    claim = claim_of(value, context.access, name)
    return Delivery(NOTICE_PREFIX + claim.task_id, claim.owner, claim.fence, 0, "", 0.0)


OwnNotice: TypeAlias = Annotated[
    Delivery,
    Field(ref("UsedClaim"), _read_notice).described("The question's `task_id`, and the notice's `owner` and `fence`."),
]
PEOPLE: Final = Field(list_of(KEY), _read_people).described("Your name. An operator can name any recipient.")
PERSON: Final = in_path("person", "Your name.", lambda text, name, context: _read_people([text], name, context))
CLAIMED: Final = {
    200: ("`payload` is the body to deliver.", schema_of(Delivery)),
    204: ("There is no notice to deliver.", None),
}
SETTLED: Final = object_of({"state": {"enum": [SENT, PENDING, DEAD]}})


@routes.add("POST", "/notices/claim", CLAIMED)
def claim_notice(
    context: Context,
    recipients: Annotated[tuple[str, ...], PEOPLE],
    page_url: Annotated[str, TEXT.described("The base URL of links to questions, such as https://queue.example.")],
    worker: Annotated[str, WORKER.described("The name of the dispatcher.")] = "dispatcher",
) -> Response:
    """Claim the longest-waiting notice (a notification about an open question), in order to deliver it."""
    runtime = context.queue.runtime
    origin = checked_page_url(page_url)
    runtime.add_notices(recipients)
    notice = runtime.claim_notice(owner_prefix(context.access) + worker, recipients, origin)
    return Response(status_code=204) if notice is None else JsonResponse(asdict(_visible_part(notice, context)))


def _visible_part(notice: Delivery, context: Context) -> Delivery:
    """Redact the task title in a notification, unless the caller may read that task."""
    body = json.loads(notice.payload)
    # The title is that of the request, which is the top-level task that led to the question.
    request = None if body["title"] is None else context.queue.task(body["root"])
    if request is not None and (part := visible_part(request, context.access)) is not None and part.payload is not None:
        return notice
    return replace(notice, payload=canonical_json(body | {"title": None}))


@routes.add("POST", "/notices/renew", {200: ("The lease is renewed.", object_of({"lease_until": NUMBER}))})
def renew_notice(context: Context, claim: OwnNotice) -> Response:
    """Renew the lease on a claimed notice (a notification about a question), to get more time to deliver it."""
    return JsonResponse({"lease_until": context.queue.runtime.renew_notice(claim).lease_until})


@routes.add("POST", "/notices/settle", {200: ("The outcome is stored.", SETTLED)})
def settle_notice(
    context: Context,
    claim: OwnNotice,
    delivered: Annotated[bool, FLAG],
    error: Annotated[str | None, TEXT.described("Why it was not delivered.")] = None,
    permanent: Annotated[bool, FLAG.described("true: the failure is permanent, so make no further attempt.")] = False,
    reached: Annotated[
        bool, FLAG.described("false: the receiver was unreachable, so the attempt does not count.")
    ] = True,
    delay: Annotated[float | None, DELAY] = None,
) -> Response:
    """Report whether a claimed notice (a notification about a question) was delivered."""
    outcome = {"error": error, "permanent": permanent, "reached": reached, "delay": delay or 0.0}
    return JsonResponse({"state": context.queue.runtime.settle_notice(claim, delivered=delivered, **outcome)})


@routes.add("GET", "/notices/{person}", {200: ("Whether such a question exists.", object_of({"has_open": BOOLEAN}))})
def has_open_notices(context: Context, person: Annotated[tuple[str, ...], PERSON]) -> Response:
    """Check whether a person still needs to be notified of an open question."""
    return JsonResponse({"has_open": context.queue.runtime.has_open_notices(person)})
