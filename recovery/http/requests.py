"""Read a request: its body, and the messages and claims in it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Iterable
from dataclasses import fields
from typing import Any, Final

from starlette.requests import Request

from recovery.errors import InvalidEnvelope
from recovery.http.problems import NOT_FOUND, Problem
from recovery.model.encoding.parsing import parsed_json
from recovery.model.messages import Access, Claim, Envelope, GeneratedId, Message, generated_id
from recovery.model.validation import is_text_key

BODY_BYTES_MAX: Final = 16 * 1024 * 1024
BODY_SECONDS: Final = 30.0
FOLLOWING_FIELDS: Final = frozenset(field.name for field in fields(Message)) - {"to", "message_id"}
"""Those of a message that follows from a task."""
SENT_FIELDS: Final = FOLLOWING_FIELDS | {"message_id", "has_generated_id", "hops"}


async def read_body(request: Request, bytes_max: int = BODY_BYTES_MAX) -> bytes:
    """Return the body. Too much is refused before it is read."""
    data = bytearray()
    await stream_body(request, bytes_max, data.extend)
    return bytes(data)


async def stream_body(request: Request, bytes_max: int, take: Callable[[bytes], object]) -> None:
    """Call `take` with each part of the body. Raises Problem if it is too large or too slow."""
    length = request.headers.get("content-length", "0")
    size_bytes = 0
    if length.isdigit() and int(length) <= bytes_max:
        try:
            async with asyncio.timeout(BODY_SECONDS):
                async for chunk in request.stream():
                    size_bytes += len(chunk)
                    if size_bytes > bytes_max:
                        break
                    take(chunk)
                else:
                    return
        except TimeoutError as error:
            raise Problem(408, f"The body must arrive within {BODY_SECONDS:.0f} seconds.") from error
    raise too_large(bytes_max)


def too_large(bytes_max: int) -> Problem:
    """Return the problem for a body of more bytes than this."""
    return Problem(413, f"The request body must not exceed {bytes_max} bytes.", limit=bytes_max)


def parse_json(data: bytes) -> Any:
    """Return the value of a body. Raises Problem."""
    try:
        return parsed_json(data, "The body")
    except InvalidEnvelope as error:
        raise Problem(400, str(error), limit=error.limit) from None


def parse_object(data: bytes) -> dict[str, Any]:
    """Return a body that is a JSON object, or empty. Raises Problem."""
    body = parse_json(data) if data else {}
    if not isinstance(body, dict):
        raise Problem(422, "The body must be a JSON object.")
    return body


def check_names(names: Iterable[str], allowed: Container[str], kind: str = "field") -> None:
    """Raise Problem for the first name that is not allowed."""
    for name in names:
        if name not in allowed:
            remedy = "Check its spelling in /openapi.json, or upgrade the service."
            raise Problem(422, f"The service has no {kind} {name[:100]!r} here. {remedy}", name[:100])


def checked_target(item: Any, access: Access, allowed: frozenset[str]) -> dict[str, Any]:
    """Return a message without its queue. Raises Problem for a queue that the token does not name."""
    if not isinstance(item, dict):
        raise Problem(422, "A message must be a JSON object.")
    if "to" not in item:
        raise Problem(422, "A message must name its queue, as `to`.", "to")
    if item["to"] not in access.sends_to:
        raise Problem(403, "This token may not send to this queue.", "to")
    rest = {name: value for name, value in item.items() if name != "to"}
    check_names(rest, allowed)
    if rest.get("reply_to") not in (None, access.name):
        raise Problem(403, "The reply can go to the sender, or to nobody (null).", "reply_to")
    return rest


def envelope_of(item: Any, access: Access) -> Envelope:
    """Return a message as the queue takes it."""
    rest = checked_target(item, access, SENT_FIELDS)
    rest.setdefault("message_id", generated_id())
    if rest.pop("has_generated_id", False) is True and isinstance(rest["message_id"], str):
        rest["message_id"] = GeneratedId(rest["message_id"])
    return Envelope(**{"payload": None, **rest}, sender=access.name, queue=item["to"])


def message_of(item: Any, access: Access) -> Message:
    """Return a message that follows from a task."""
    rest = checked_target(item, access, FOLLOWING_FIELDS)
    return Message(item["to"], **{"payload": None, **rest})


def claim_of(body: Any, access: Access, field: str = "claim") -> Claim:
    """Return the claim of a request. That of another principal looks as if it did not exist."""
    refusal = Problem(422, f"Send the object returned by claim as `{field}`.", field)
    if not isinstance(body, dict) or not {"task_id", "owner", "fence"} <= body.keys():
        raise refusal
    if type(body["fence"]) is not int or not is_text_key(body["owner"]) or not is_text_key(body["task_id"]):
        raise refusal
    if not body["owner"].startswith(owner_prefix(access)):
        raise Problem(404, NOT_FOUND)
    return Claim(body["task_id"], body["owner"], body["fence"], 0, None, 0.0, 0.0)


def number_of(text: str, name: str) -> float:
    """Return a number of the query."""
    try:
        return float(text)
    except ValueError as error:
        raise Problem(422, f"{name} must be a number.", name) from error


def owner_prefix(access: Access) -> str:
    """Return how the names of a principal's workers begin. Workers with the database's URL have other names."""
    return f"http:{access.name}/"
