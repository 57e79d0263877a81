"""The route that receives webhooks. Requests are authenticated by their signature, and tokens are ignored."""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from recovery.errors import InvalidEnvelope, RateLimited, RecoveryError
from recovery.http.problems import JsonResponse, Problem, problem_of, with_problem_responses
from recovery.http.requests import read_ahead
from recovery.http.routes.webhook_kinds import KINDS, Incoming
from recovery.http.service import Service
from recovery.http.turns import QueueAndKey
from recovery.model.access.webhooks import NAME, PATH_PREFIX, Event, Webhook, task_key
from recovery.model.validation import JSON_DEPTH_MAX
from recovery.repositories.sql.access.webhook_deliveries import REFUSALS_MAX, REPLAYS_SHARE
from recovery.worker.loop import NO_ANSWER, PAUSE_SECONDS, logger

BODY_FACTOR: Final = 4
"""The size limit of a body, as a multiple of the payload limit. Form encoding can triple a payload's size."""
TURN_SECONDS: Final = 120.0
"""How long a delivery waits for its turn before it is refused."""
LESS: Final = "Use the webhook's --field option to keep only part of each body."
TOO_NEW: Final = "The webhook %r needs a newer release, so a delivery was not stored. Upgrade this service."
REFUSED: Final = "The webhook %r refused the delivery %.130r: %s"
UNCONFIRMED: Final = "The webhook %r refused the delivery %.130r without confirming its signature: %s"


class Refusal(NamedTuple):
    """The reason why a correctly signed webhook request was refused."""

    problem: Problem
    may_be_replay: bool


class WebhookApi:
    """The webhook endpoint. It stores correctly signed requests, or records why they were refused."""

    def __init__(self, service: Service) -> None:
        self._call = service.call
        self._runtime = service.runtime
        self._cached_webhooks: dict[str, Webhook] = {}
        """A cache of webhooks by name, used to verify signatures while the database is unavailable."""
        self._unrecorded: dict[tuple[str, str], Refusal] = {}
        self._recording: asyncio.Task[None] | None = None
        self._turns = service.turns

    def route(self) -> Route:
        """Return the Starlette route that receives all webhooks."""
        return Route(PATH_PREFIX + "{name}", with_problem_responses(self._answer), methods=["POST"])

    async def _answer(self, request: Request) -> Response:
        name = request.path_params["name"]
        bytes_max = BODY_FACTOR * self._runtime.settings.for_webhooks().json_bytes_max
        request = await read_ahead(request, bytes_max)  # GitHub hangs up after 10 seconds, and does not retry.
        outage = None
        try:
            webhook = await self._find(name)
        except NO_ANSWER as error:
            if name not in self._cached_webhooks:
                raise
            webhook = self._cached_webhooks[name]
            outage = error
        if webhook.kind not in KINDS:
            logger.warning(TOO_NEW, name)
            raise Problem(503, TOO_NEW % name)
        incoming = KINDS[webhook.kind](webhook, request, bytes_max)
        if handshake := incoming.handshake():
            return handshake
        try:
            data = await incoming.signed_body()
        except Problem as refusal:
            # Only log this. Anybody can send an unsigned request, so it must not be stored in the database.
            if incoming.looks_like_delivery():
                logger.warning(UNCONFIRMED, name, incoming.delivery_id, refusal.detail)
            raise outage or refusal from None  # During an outage, the cached secret may be out of date.
        try:
            if outage:
                raise outage
            return await self._store(incoming, data)
        except asyncio.CancelledError:
            logger.warning(REFUSED, name, incoming.delivery_id, "The service was stopped, so it may not be stored.")
            raise
        except (Problem, RecoveryError) as error:
            problem = problem_of(error)
            # Leave out the retry delay, which is out of date when the record is read.
            if isinstance(error, RateLimited):
                problem = Problem(problem.status, f"The rate of {error.rate} was used up.")
            await self._record_refusal(
                name, incoming.delivery_id, Refusal(problem, incoming.timestamp_error is not None)
            )
            raise

    async def _find(self, name: str) -> Webhook:
        webhook = await self._call(self._runtime.find_webhook, name) if NAME.fullmatch(name) else None
        if webhook is None:
            self._cached_webhooks.pop(name, None)
            raise Problem(404, "There is no such webhook. `recovery webhook list` shows the paths.")
        self._cached_webhooks[name] = webhook
        return webhook

    async def _store(self, incoming: Incoming, data: bytes) -> Response:
        if incoming.timestamp_error is not None:
            # Do not record a refusal: no task is lost, and a redelivery would never clear the record.
            if await self._call(_creates_no_task, incoming, data):
                return incoming.timestamp_error.response()
            raise incoming.timestamp_error
        try:
            event = await self._call(incoming.event, data)
            if isinstance(event, Response):
                return event
            async with self._turns.take(_keys_of(incoming.webhook, event), TURN_SECONDS):
                ack = await self._call(self._runtime.receive_event, incoming.webhook, event)
        except RecursionError:
            raise Problem(
                413, f"A payload may be nested at most {JSON_DEPTH_MAX} levels deep.", "payload", JSON_DEPTH_MAX
            ) from None
        except InvalidEnvelope as error:
            if error.field == "payload" and error.limit is not None:
                raise Problem(413, f"{error} {LESS}", error.field, error.limit) from error
            raise
        return JsonResponse({"task": ack.task_id, "duplicate": ack.duplicate}, 200 if ack.duplicate else 202)

    async def _record_refusal(self, name: str, delivery_id: str, refusal: Refusal) -> None:
        """Record that a webhook request was refused. If the database is down, keep trying in the background."""
        if refusal.problem.status != 503 and await self._record(name, delivery_id, refusal):
            return
        logger.warning(REFUSED, name, delivery_id, refusal.problem.detail)
        if refusal.may_be_replay:
            if len(self._unrecorded) < REPLAYS_SHARE * REFUSALS_MAX:
                self._unrecorded.setdefault((name, delivery_id), refusal)
        elif len(self._unrecorded) < REFUSALS_MAX:
            self._unrecorded[name, delivery_id] = refusal
        if self._recording is None or self._recording.done():
            self._recording = asyncio.create_task(self._record_later())

    async def _record_later(self) -> None:
        while self._unrecorded:
            key, refusal = next(iter(self._unrecorded.items()))
            if await self._record(*key, refusal):
                del self._unrecorded[key]
            else:
                await asyncio.sleep(PAUSE_SECONDS)

    async def _record(self, name: str, delivery_id: str, refusal: Refusal) -> bool:
        problem = refusal.problem
        # A redelivery may have stored it in the meantime, or a COMMIT with an unknown outcome may have succeeded.
        may_be_stored = problem.status in (429, 503)
        options = {"unless_stored": may_be_stored, "may_be_replay": refusal.may_be_replay}
        try:
            await self._call(self._runtime.note_refusal, name, delivery_id, problem.detail, **options)
        except RecoveryError:
            return False
        return True


def _keys_of(webhook: Webhook, event: Event) -> list[QueueAndKey]:
    try:
        key = task_key(webhook, event)
    except InvalidEnvelope:  # Storing the delivery reports this.
        return []
    return [] if key is None else [(webhook.to, key)]


def _creates_no_task(incoming: Incoming, data: bytes) -> bool:
    """Return whether an incoming webhook request would be ignored, for example because of its event type."""
    try:
        return isinstance(incoming.event(data), Response)
    except (Problem, InvalidEnvelope, RecursionError):
        return False
