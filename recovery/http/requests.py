"""Functions that read a request body, and parse the messages and claims in it."""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Callable, Container, Iterable
from contextlib import suppress
from dataclasses import fields
from typing import Any, Final

from starlette.requests import Request
from starlette.types import Message as Received

from recovery.errors import InvalidEnvelope
from recovery.http.problems import NOT_FOUND, Problem
from recovery.model.encoding.parsing import parsed_json
from recovery.model.messages import EXTENDABLE_ATTEMPTS, Access, Claim, Envelope, GeneratedId, Message, generated_id
from recovery.model.validation import is_text_key

BODY_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size limit of a form, and the lowest one of a request to the API."""
BODY_VALUES_MAX: Final = BODY_BYTES_MAX // 2
"""The most values that fit into `BODY_BYTES_MAX`. A body with many more would take gigabytes to parse."""
BODY_SECONDS: Final = 30.0
BYTES_PER_SECOND_MIN: Final = 256 * 1024
"""A body gets one more second to arrive for each time that this many bytes have come."""
TOO_SLOW: Final = "The body must arrive within {seconds:.0f} seconds, plus one for every {kib} KiB."
STRING: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
READ_AHEAD_SECONDS: Final = 5.0
FOLLOWING_FIELDS: Final = frozenset(
    {"extends_attempts", *(field.name for field in fields(Message))} - {"to", "message_id"}
)
"""The fields, besides `to`, that a follow-up message of a task may have."""
SENT_FIELDS: Final = FOLLOWING_FIELDS | {"message_id", "has_generated_id", "hops"}


def body_bytes_max(json_bytes_max: int) -> int:
    """Return the size limit of a request to the API. It leaves room for escapes and spaces in a payload."""
    return max(BODY_BYTES_MAX, 2 * json_bytes_max)


async def read_body(request: Request, bytes_max: int) -> bytes:
    """Return the request body. Raises Problem as soon as it exceeds the size limit, or if it arrives too slowly."""
    data = bytearray()
    await stream_body(request, bytes_max, data.extend)
    return bytes(data)


async def read_ahead(request: Request, bytes_max: int) -> Request:
    """Buffer the start of the body, and return a request from which it can be read even if the client hangs up."""
    if _is_declared_larger(request, bytes_max):
        return request
    buffered: deque[Received] = deque()
    size_bytes = 0
    with suppress(TimeoutError):
        async with asyncio.timeout(READ_AHEAD_SECONDS):
            while not buffered or (buffered[-1].get("more_body") and size_bytes <= bytes_max):
                buffered.append(await request.receive())
                size_bytes += len(buffered[-1].get("body", b""))

    async def receive() -> Received:
        return buffered.popleft() if buffered else await request.receive()

    return Request(request.scope, receive)


async def stream_body(request: Request, bytes_max: int, on_chunk: Callable[[bytes], object]) -> None:
    """Pass each chunk of the request body to a callback. Raises Problem if the body is too large or too slow."""
    size_bytes = 0
    if not _is_declared_larger(request, bytes_max):
        deadline = asyncio.get_running_loop().time() + BODY_SECONDS
        try:
            async with asyncio.timeout_at(deadline) as timeout:
                async for chunk in request.stream():
                    size_bytes += len(chunk)
                    if size_bytes > bytes_max:
                        break
                    on_chunk(chunk)
                    timeout.reschedule(deadline + size_bytes / BYTES_PER_SECOND_MIN)
                else:
                    return
        except TimeoutError as error:
            raise Problem(408, TOO_SLOW.format(seconds=BODY_SECONDS, kib=BYTES_PER_SECOND_MIN // 1024)) from error
    raise too_large(bytes_max)


def _is_declared_larger(request: Request, bytes_max: int) -> bool:
    length = request.headers.get("content-length", "0")
    return not length.isdigit() or int(length) > bytes_max


def too_large(bytes_max: int) -> Problem:
    """Return the 413 error for a request body that exceeds the size limit."""
    remedy = "Send less, or raise the service's setting json_bytes_max."
    return Problem(413, f"The request body must not exceed {bytes_max} bytes. {remedy}", limit=bytes_max)


def parse_json(data: bytes) -> Any:
    """Parse a request body as JSON. Raises Problem if it is invalid."""
    if len(data) > BODY_BYTES_MAX and _has_too_many_values(data):
        raise Problem(413, f"The request body must have at most {BODY_VALUES_MAX} values.", limit=BODY_VALUES_MAX)
    try:
        return parsed_json(data, "The body")
    except InvalidEnvelope as error:
        raise Problem(400, str(error), limit=error.limit) from None


def _has_too_many_values(data: bytes) -> bool:
    """Count the values of a JSON text without building them: each follows a comma or a bracket outside of strings."""
    structure = STRING.sub(b"", data)
    return sum(map(structure.count, b",[{")) > BODY_VALUES_MAX


def parse_object(data: bytes) -> dict[str, Any]:
    """Parse a request body that must be a JSON object, or raise Problem. An empty body counts as an empty object."""
    body = parse_json(data) if data else {}
    if not isinstance(body, dict):
        raise Problem(422, "The body must be a JSON object.")
    return body


def check_names(names: Iterable[str], allowed: Container[str], kind: str = "field") -> None:
    """Raise Problem if a request has a field or query parameter that the route does not accept."""
    for name in names:
        if name not in allowed:
            remedy = "Check its spelling in /openapi.json, or upgrade the service."
            raise Problem(422, f"The service has no {kind} {name[:100]!r} here. {remedy}", name[:100])


def checked_target(item: Any, access: Access, allowed: frozenset[str]) -> dict[str, Any]:
    """Check that the caller may send this JSON message to the queue in its `to` field. Return the other fields.

    Raises Problem for a forbidden queue, an unknown field, or a `reply_to` that names someone else.
    """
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
    if rest.pop("extends_attempts", False) is True:
        rest["max_attempts"] = EXTENDABLE_ATTEMPTS
    return rest


def envelope_of(item: Any, access: Access) -> Envelope:
    """Parse a JSON message that a client wants to send. Its sender is always the token's principal."""
    rest = checked_target(item, access, SENT_FIELDS)
    rest.setdefault("message_id", generated_id())
    if rest.pop("has_generated_id", False) is True and isinstance(rest["message_id"], str):
        rest["message_id"] = GeneratedId(rest["message_id"])
    rest.setdefault("payload", None)
    return Envelope(**rest, sender=access.name, queue=item["to"])


def message_of(item: Any, access: Access) -> Message:
    """Parse a JSON message with which a running task starts another task."""
    rest = checked_target(item, access, FOLLOWING_FIELDS)
    rest.setdefault("payload", None)
    return Message(item["to"], **rest)


def claim_of(body: Any, access: Access, field: str = "claim") -> Claim:
    """Parse the claim that a worker includes in an HTTP request.

    Using another principal's claim raises a 404 Problem, as if the task did not exist.
    """
    refusal = Problem(422, f"Send the object returned by claim as `{field}`.", field)
    if not isinstance(body, dict) or not {"task_id", "owner", "fence"} <= body.keys():
        raise refusal
    if type(body["fence"]) is not int or not is_text_key(body["owner"]) or not is_text_key(body["task_id"]):
        raise refusal
    if not body["owner"].startswith(owner_prefix(access)):
        raise Problem(404, NOT_FOUND)
    return Claim(body["task_id"], body["owner"], body["fence"], 0, None, 0.0, 0.0)


def number_of(text: str, name: str) -> float:
    """Parse a query or form parameter as a number. Raises Problem if it is not one."""
    try:
        return float(text)
    except ValueError as error:
        raise Problem(422, f"{name} must be a number.", name) from error


def owner_prefix(access: Access) -> str:
    """Return the prefix for this client's worker names, such as `http:alice/`.

    The service uses the prefix to tell which client has claimed a task.
    """
    return f"http:{access.name}/"
