"""Signature verification and event parsing for each kind of webhook: GitHub, Stripe and Standard Webhooks."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import math
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote_to_bytes

import standardwebhooks
from starlette.requests import Request
from starlette.responses import Response

from recovery.http.problems import JsonResponse, Problem
from recovery.http.requests import parse_json, read_body, stream_body, too_large
from recovery.model.access.signing import standard_key
from recovery.model.access.webhooks import GITHUB, STANDARD, STRIPE, Event, Webhook, takes_event
from recovery.model.encoding.canonical import content_hash
from recovery.model.validation import checked_text, is_text_key

GITHUB_BYTES_MAX: Final = 25 * 1024 * 1024
"""The size of GitHub's largest deliveries. For every kind of webhook, signatures are verified up to this size."""
FORM_START: Final = b"payload="
MCP_HEADER: Final = "X-MCP-Subscription-Id"
DISPATCH_FIELDS: Final = {
    "repository_dispatch": {"action", "branch", "client_payload"},
    "workflow_dispatch": {"inputs", "ref", "workflow"},
}
"""GitHub's dispatch events, and the body fields that identify each of them.

Their bodies contain no id or timestamp, so two separate events can have identical bodies.
"""
STANDARD_HEADERS: Final = ("webhook-id", "webhook-timestamp", "webhook-signature")
STRIPE_HEADER: Final = "Stripe-Signature"
TOLERANCE_SECONDS: Final = 300
BAD_TIMESTAMP: Final = (
    "The signature is valid, but its timestamp is more than 5 minutes {side} the service's clock. "
    "Check both clocks, and sign each attempt with the current time. Otherwise it may be a replay."
)


class Incoming(ABC):
    """The base class for an incoming webhook request. Only a limited amount of its body is kept in memory."""

    signature_headers: tuple[str, ...]
    delivery_id = ""
    """The id that the sender gave the delivery. It is empty until it has been read from the request."""
    timestamp_error: Problem | None = None
    """The error for a delivery whose signature is valid, but whose timestamp is too far from the current time.

    Such a delivery may be a replay. `signed_body` sets this attribute.
    """

    def __init__(self, webhook: Webhook, request: Request, bytes_max: int) -> None:
        assert webhook.secret
        self.webhook = webhook
        self._secret = webhook.secret
        self._request = request
        self._bytes_max = bytes_max

    def looks_like_delivery(self) -> bool:
        """Return whether the request seems to come from a webhook sender. This keeps stray traffic out of the log."""
        return bool(self.delivery_id)

    def handshake(self) -> Response | None:
        """Return a response if this is an unsigned request that only verifies the webhook URL, and otherwise None."""
        return None

    @abstractmethod
    async def signed_body(self) -> bytes:
        """Verify the signature, and return the raw body. Raises Problem if the signature is invalid.

        To save memory, an oversized body is cut to the size limit plus one byte. The extra byte tells `event()` that
        the body was too large.
        """

    @abstractmethod
    def event(self, data: bytes) -> Event | Response:
        """Parse the body into the event that the sender reports, such as a GitHub push.

        If the webhook ignores such events, return the HTTP response to send instead. Raises Problem or InvalidEnvelope
        for an invalid body.
        """

    async def _read_into(self, signature: hmac.HMAC) -> bytes:
        data = bytearray()

        def on_chunk(chunk: bytes) -> None:
            # Hash an oversized body in full too: if its signature is valid, the refusal must be recorded.
            signature.update(chunk)
            data.extend(chunk[: self._bytes_max + 1 - len(data)])

        await stream_body(self._request, max(GITHUB_BYTES_MAX, self._bytes_max), on_chunk)
        return bytes(data)

    def _check_size(self, data: bytes) -> None:
        if len(data) > self._bytes_max:
            raise too_large(self._bytes_max)

    def _check_time(self, signed_at: int, arrived_at: float) -> None:
        if abs(signed_at - arrived_at) > TOLERANCE_SECONDS:
            self.timestamp_error = Problem(
                401, BAD_TIMESTAMP.format(side="behind" if signed_at < arrived_at else "ahead of")
            )

    def _wrong_signature(self, sentence: str) -> Problem:
        """Return the 401 error for an invalid signature.

        The error points out a mix-up of providers, such as a Stripe signature sent to a GitHub webhook.
        """
        kinds = [name for name, kind in KINDS.items() if any(map(self._request.headers.get, kind.signature_headers))]
        if kinds and self.webhook.kind not in kinds:
            sentence = (
                f"The delivery is signed for a different kind of webhook. Create the webhook with --kind {kinds[0]}."
            )
        return Problem(401, sentence)


class FromGitHub(Incoming):
    """A webhook request from GitHub.

    GitHub does not sign the headers, so they could be forged. The body is therefore used to detect duplicates and to
    tell JSON from form data.
    """

    id_header = "X-GitHub-Delivery"
    signature_headers = ("X-Hub-Signature-256",)

    def __init__(self, webhook: Webhook, request: Request, bytes_max: int) -> None:
        super().__init__(webhook, request, bytes_max)
        self.delivery_id = request.headers.get(self.id_header, "")

    async def signed_body(self) -> bytes:
        signature = hmac.new(self._secret.encode(), digestmod="sha256")
        data = await self._read_into(signature)
        claimed = self._request.headers.get("X-Hub-Signature-256", "")
        if hmac.compare_digest(claimed.encode(), f"sha256={signature.hexdigest()}".encode()):
            return data
        self._check_size(data)
        raise self._wrong_signature("X-Hub-Signature-256 is missing or wrong. Give GitHub the secret of this webhook.")

    def event(self, data: bytes) -> Event | Response:
        name = self._request.headers.get("X-GitHub-Event")
        accepted_names = {event.partition(".")[0] for event in self.webhook.events}
        if name not in accepted_names and (accepted_names or name == "ping"):
            return _ignored()
        self._check_size(data)
        if data.startswith(FORM_START):
            data = unquote_to_bytes(data.removeprefix(FORM_START).replace(b"+", b" "))
        body = parse_json(data)
        if not takes_event(self.webhook, f"{name}.{_text(body, 'action') or ''}"):
            return _ignored()
        delivery_id = checked_text(self.delivery_id, self.id_header)
        # The event name is not signed, so the body must match it before replay protection is relaxed.
        is_dispatch = name in DISPATCH_FIELDS and isinstance(body, dict) and DISPATCH_FIELDS[name] <= body.keys()
        digest = hashlib.sha256(data).hexdigest() + (f"/{delivery_id}" if is_dispatch else "")
        return Event(delivery_id, name, body, digest, self.webhook.fields)


class FromStandard(Incoming):
    """An incoming request in the Standard Webhooks format. Model Context Protocol events use it, for example."""

    id_header = "webhook-id"
    signature_headers = ("webhook-signature", "svix-signature")

    def __init__(self, webhook: Webhook, request: Request, bytes_max: int) -> None:
        super().__init__(webhook, request, bytes_max)
        # Svix uses the same signature scheme with different header names.
        prefix = "webhook-" if "webhook-signature" in request.headers else "svix-"
        self._signing = {name: request.headers.get(name.replace("webhook-", prefix), "") for name in STANDARD_HEADERS}
        self.delivery_id = self._signing[self.id_header]

    def handshake(self) -> Response | None:
        if not (challenge := self._request.headers.get("webhook-challenge")):
            return None
        proof = standardwebhooks.Webhook(self._secret).endpoint_verification_response(challenge)
        return Response(status_code=204, headers={"webhook-challenge-response": proof})

    async def signed_body(self) -> bytes:
        """Verify the Standard Webhooks signature, and return the raw body."""
        if not all(self._signing.values()):
            await read_body(self._request, self._bytes_max)
            names = ", ".join(STANDARD_HEADERS)
            raise self._wrong_signature(f"A delivery needs the headers {names}, or the same with svix-.")
        signed_at = _seconds(self._signing["webhook-timestamp"])
        now = time.time()
        # The standardwebhooks package needs the whole body in memory, so anybody could make us hold 25 MiB per request.
        signature = hmac.new(standard_key(self._secret), f"{self.delivery_id}.{signed_at}.".encode(), "sha256")
        data = await self._read_into(signature)
        expected = b"v1," + base64.b64encode(signature.digest())
        claimed = self._signing["webhook-signature"]
        if signed_at is None or not any(
            hmac.compare_digest(candidate, expected) for candidate in claimed.encode().split()
        ):
            self._check_size(data)
            remedy = "Sign with the secret of this webhook, and the time in seconds since 1970."
            raise Problem(401, f"No matching signature found. {remedy}")
        self._check_time(signed_at, now)
        return data

    def event(self, data: bytes) -> Event | Response:
        self._check_size(data)
        content = body = parse_json(data)
        name = _text(body, "type")
        fields = self.webhook.fields
        is_mcp = MCP_HEADER in self._request.headers and isinstance(body, dict)
        if name == "verification" and _text(body, "challenge") and (is_mcp or len(body) == 2):
            return JsonResponse({"challenge": body["challenge"]})
        # A control event, such as `gap`, must reach the subscriber with all its fields.
        is_control = is_mcp and name is not None
        if is_mcp:
            name = name or _text(body, "name")
            fields = (*fields, "eventId", "cursor") if fields and not is_control else ()
            content = body | {"cursor": None}  # The cursor can change between two deliveries of the same event.
        if not is_control and not takes_event(self.webhook, name):
            return _ignored()
        delivery_id = checked_text(self.delivery_id, self.id_header)
        digest = content_hash(json.dumps([delivery_id, content], sort_keys=True))
        return Event(delivery_id, name, body, digest, fields)


class FromStripe(Incoming):
    """A webhook request from Stripe.

    Stripe signs a timestamp and the body. The event's id and name are in the body, not in headers.
    """

    signature_headers = (STRIPE_HEADER,)

    def looks_like_delivery(self) -> bool:
        return STRIPE_HEADER in self._request.headers

    async def signed_body(self) -> bytes:
        """Verify the Stripe signature, and return the raw body.

        The header has the form `t=1700000000,v1=…`, with one `v1` for each active secret. Other schemes are ignored.
        """
        items = [item.strip().partition("=") for item in self._request.headers.get(STRIPE_HEADER, "").split(",")]
        signed_at = _seconds(next((value for name, _, value in items if name == "t"), ""))
        now = time.time()
        signature = hmac.new(self._secret.encode(), f"{signed_at}.".encode(), "sha256")
        data = await self._read_into(signature)
        expected = signature.hexdigest().encode()
        claimed = [value for name, _, value in items if name == "v1"]
        if signed_at is None or not any(hmac.compare_digest(value.encode(), expected) for value in claimed):
            self._check_size(data)
            remedy = "Give the webhook the signing secret that Stripe shows for this endpoint."
            raise self._wrong_signature(f"{STRIPE_HEADER} is missing or wrong. {remedy}")
        self._check_time(signed_at, now)
        # Read the id now: a refusal needs it even if `event` is never called, as during an outage.
        with suppress(Problem):
            if is_text_key(event_id := _text(parse_json(data), "id")):
                self.delivery_id = event_id
        return data

    def event(self, data: bytes) -> Event | Response:
        self._check_size(data)
        body = parse_json(data)
        if not takes_event(self.webhook, name := _text(body, "type")):
            return _ignored()
        # Detect duplicates by the signed id alone, because `pending_webhooks` can differ between two attempts.
        delivery_id = checked_text(self.delivery_id, "id")
        return Event(delivery_id, name, body, f"id/{delivery_id}", self.webhook.fields)


KINDS: Final[dict[str, type[Incoming]]] = {GITHUB: FromGitHub, STANDARD: FromStandard, STRIPE: FromStripe}


def _seconds(text: str) -> int | None:
    try:
        return math.floor(float(text))
    except (ValueError, OverflowError):
        return None


def _text(body: Any, name: str) -> str | None:
    value = body.get(name) if isinstance(body, dict) else None
    return value if isinstance(value, str) else None


def _ignored() -> Response:
    return JsonResponse(
        {"ignored": True, "detail": "The signature is valid, but the webhook does not accept this event."}
    )
