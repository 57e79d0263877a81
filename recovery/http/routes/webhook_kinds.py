"""How GitHub, Stripe and the senders of Standard Webhooks sign a delivery, and what it says."""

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

from starlette.requests import Request
from starlette.responses import Response

from recovery.http.problems import Answer, Problem
from recovery.http.requests import parse_json, read_body, stream_body, too_large
from recovery.model.access.signing import standard_key
from recovery.model.access.webhooks import GITHUB, STANDARD, STRIPE, Event, Webhook, takes_event
from recovery.model.encoding.canonical import content_hash
from recovery.model.validation import checked_text, is_text_key

GITHUB_BYTES_MAX: Final = 25 * 1024 * 1024
"""GitHub sends nothing larger. Up to this size, signatures of all kinds are checked."""
FORM_START: Final = b"payload="
MCP_HEADER: Final = "X-MCP-Subscription-Id"
DISPATCH_FIELDS: Final = {
    "repository_dispatch": {"action", "branch", "client_payload"},
    "workflow_dispatch": {"inputs", "ref", "workflow"},
}
"""Events that ask for the same thing again and again, with no id or time in the body, and the fields that mark them."""
STANDARD_HEADERS: Final = ("webhook-id", "webhook-timestamp", "webhook-signature")
STRIPE_HEADER: Final = "Stripe-Signature"
TOLERANCE_SECONDS: Final = 300
UNTIMELY: Final = (
    "The signature is valid, but its timestamp is more than 5 minutes {side} the service's clock. "
    "Check both clocks, and sign each attempt with the current time. Otherwise it may be a replay."
)


class Incoming(ABC):
    """One request to a webhook. At most `bytes_max` of its body are kept in memory."""

    signature_headers: tuple[str, ...]
    delivery_id = ""
    """The sender's id for the delivery, as soon as it is known."""
    untimely: Problem | None = None
    """Set by `signed_body` if the signature is right but its time is not, so that the delivery may be a replay."""

    def __init__(self, webhook: Webhook, request: Request, bytes_max: int) -> None:
        assert webhook.secret
        self.webhook = webhook
        self._secret = webhook.secret
        self._request = request
        self._bytes_max = bytes_max

    def looks_like_delivery(self) -> bool:
        """Whether a wrong signature is worth a warning."""
        return bool(self.delivery_id)

    def handshake(self) -> Response | None:
        """Return the answer to a request that is no delivery and needs no signature, if this is one."""
        return None

    @abstractmethod
    async def signed_body(self) -> bytes:
        """Return the raw body, or the start of one that is too large. Raises Problem unless its signature is right."""

    @abstractmethod
    def event(self, data: bytes) -> Event | Response:
        """Return what is to be stored, or the answer if nothing is. Raises Problem or InvalidEnvelope."""

    async def _read_into(self, signature: hmac.HMAC) -> bytes:
        data = bytearray()

        def take(chunk: bytes) -> None:
            signature.update(chunk)  # Also of a body that is too large: if it is signed, its loss needs attention.
            data.extend(chunk[: self._bytes_max + 1 - len(data)])

        await stream_body(self._request, max(GITHUB_BYTES_MAX, self._bytes_max), take)
        return bytes(data)

    def _check_size(self, data: bytes) -> None:
        if len(data) > self._bytes_max:
            raise too_large(self._bytes_max)

    def _check_time(self, signed_at: int, arrived_at: float) -> None:
        if abs(signed_at - arrived_at) > TOLERANCE_SECONDS:
            self.untimely = Problem(401, UNTIMELY.format(side="behind" if signed_at < arrived_at else "ahead of"))

    def _wrong_signature(self, sentence: str) -> Problem:
        """Return the problem for a signature that does not match. If it is of another kind, that is the mistake."""
        kinds = [name for name, kind in KINDS.items() if any(map(self._request.headers.get, kind.signature_headers))]
        if kinds and self.webhook.kind not in kinds:
            sentence = (
                f"The delivery is signed for a different kind of webhook. Create the webhook with --kind {kinds[0]}."
            )
        return Problem(401, sentence)


class FromGitHub(Incoming):
    """GitHub signs the body alone, so the body says whether a delivery can be new, and how it is encoded."""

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
        wanted = {event.partition(".")[0] for event in self.webhook.events}
        if name not in wanted and (wanted or name == "ping"):
            return _ignored()
        self._check_size(data)
        if data.startswith(FORM_START):
            data = unquote_to_bytes(data.removeprefix(FORM_START).replace(b"+", b" "))
        body = parse_json(data)
        if not takes_event(self.webhook, f"{name}.{_text(body, 'action') or ''}"):
            return _ignored()
        delivery_id = checked_text(self.delivery_id, self.id_header)
        # The name of the event is not signed, so it alone must not lift the guard against replays.
        is_dispatch = name in DISPATCH_FIELDS and isinstance(body, dict) and DISPATCH_FIELDS[name] <= body.keys()
        digest = hashlib.sha256(data).hexdigest() + (f"/{delivery_id}" if is_dispatch else "")
        return Event(delivery_id, name, body, digest, self.webhook.fields)


class FromStandard(Incoming):
    """Standard Webhooks, and MCP Events, which are a profile of them."""

    id_header = "webhook-id"
    signature_headers = ("webhook-signature", "svix-signature")

    def __init__(self, webhook: Webhook, request: Request, bytes_max: int) -> None:
        super().__init__(webhook, request, bytes_max)
        # Svix signs in the same way, under names of its own.
        prefix = "webhook-" if "webhook-signature" in request.headers else "svix-"
        self._signing = {name: request.headers.get(name.replace("webhook-", prefix), "") for name in STANDARD_HEADERS}
        self.delivery_id = self._signing[self.id_header]

    def handshake(self) -> Response | None:
        if not (challenge := self._request.headers.get("webhook-challenge")):
            return None
        # The library has this only from 1.4 on, and applications pin older releases.
        key = hmac.digest(standard_key(self._secret), b"wev-v1", "sha256")
        proof = "v1," + base64.b64encode(hmac.digest(key, challenge.encode(), "sha256")).decode()
        return Response(status_code=204, headers={"webhook-challenge-response": proof})

    async def signed_body(self) -> bytes:
        """The library's `verify` needs the whole body in memory, and looks at no signature with a wrong time."""
        if not all(self._signing.values()):
            await read_body(self._request, self._bytes_max)
            names = ", ".join(STANDARD_HEADERS)
            raise self._wrong_signature(f"A delivery needs the headers {names}, or the same with svix-.")
        signed_at = _seconds(self._signing["webhook-timestamp"])
        now = time.time()
        signature = hmac.new(standard_key(self._secret), f"{self.delivery_id}.{signed_at}.".encode(), "sha256")
        data = await self._read_into(signature)
        expected = b"v1," + base64.b64encode(signature.digest())
        claimed = self._signing["webhook-signature"]
        if signed_at is None or not any(hmac.compare_digest(one, expected) for one in claimed.encode().split()):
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
            return Answer({"challenge": body["challenge"]})
        is_control = is_mcp and name is not None  # Such as `gap`: the subscriber must get it whole.
        if is_mcp:
            name = name or _text(body, "name")
            fields = (*fields, "eventId", "cursor") if fields and not is_control else ()
            content = body | {"cursor": None}  # It can move on between two attempts at one event.
        if not is_control and not takes_event(self.webhook, name):
            return _ignored()
        delivery_id = checked_text(self.delivery_id, self.id_header)
        digest = content_hash(json.dumps([delivery_id, content], sort_keys=True))
        return Event(delivery_id, name, body, digest, fields)


class FromStripe(Incoming):
    """Stripe signs a time and the body, and only the body has the id and the name of the event."""

    signature_headers = (STRIPE_HEADER,)

    def looks_like_delivery(self) -> bool:
        return STRIPE_HEADER in self._request.headers

    async def signed_body(self) -> bytes:
        """The header is like `t=1700000000,v1=…`, with one `v1` for each active secret. Other schemes do not count."""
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
        with suppress(Problem):  # A refusal needs the id even if it comes before `event`, as in an outage.
            if is_text_key(event_id := _text(parse_json(data), "id")):
                self.delivery_id = event_id
        return data

    def event(self, data: bytes) -> Event | Response:
        self._check_size(data)
        body = parse_json(data)
        if not takes_event(self.webhook, name := _text(body, "type")):
            return _ignored()
        # The id alone marks a duplicate: it is signed, and `pending_webhooks` can differ between two attempts.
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
    return Answer({"ignored": True, "detail": "The signature is valid, but the webhook does not accept this event."})
