"""The API's error responses, which explain what went wrong in the `application/problem+json` format."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response

from recovery.errors import (
    Busy,
    CommitUnknown,
    Fenced,
    InvalidEnvelope,
    NotFound,
    PayloadCollision,
    QueueFull,
    RateLimited,
    ReadOnly,
    RecoveryError,
    Unauthorized,
    Unavailable,
    WrongState,
)
from recovery.storage.backends.base import SERVER_SAID

STATUS: Final[tuple[tuple[type[RecoveryError], int], ...]] = (
    (InvalidEnvelope, 422),
    (PayloadCollision, 409),
    (WrongState, 409),
    (Fenced, 409),
    (NotFound, 404),
    (Unauthorized, 403),
    (CommitUnknown, 503),
    (Busy, 503),
    (Unavailable, 503),
    (ReadOnly, 503),
)
NOT_FOUND: Final = "There is no such task, or this token may not see it."
UNKNOWN: Final = "The outcome is unknown. Repeat the same request."


class JsonResponse(JSONResponse):
    """A JSON response whose body ends with a newline, so that it prints cleanly in a terminal."""

    def render(self, content: Any) -> bytes:
        """Serialize the body as ASCII-only JSON, because a string can contain surrogates that UTF-8 cannot encode."""
        return json.dumps(content, separators=(",", ":")).encode() + b"\n"


class Problem(Exception):
    """An exception that refuses a request with an HTTP status and an explanation."""

    def __init__(self, status: int, detail: str, field: str | None = None, limit: object = None, **more: Any) -> None:
        super().__init__(detail)
        self.status = status
        self.detail = detail
        self.field = field
        self.limit = limit
        self._more = more

    def response(self) -> JsonResponse:
        """Return the `application/problem+json` response for this error."""
        members: dict[str, Any] = {
            "status": self.status,
            "detail": self.detail,
            "field": self.field,
            "limit": self.limit,
            **self._more,
        }
        headers = {"Retry-After": str(members.get("retry_after", 1))} if self.status in (429, 503) else {}
        headers |= {"WWW-Authenticate": "Bearer"} if self.status == 401 else {}
        headers |= {"Connection": "close"} if self.status in (408, 413) else {}  # The rest of the body is not read.
        return JsonResponse(
            {name: value for name, value in members.items() if value is not None},
            status_code=self.status,
            headers=headers,
            media_type="application/problem+json",
        )


def problem_of(error: RecoveryError | Problem) -> Problem:
    """Convert a library error to a Problem with the matching HTTP status. A Problem is returned unchanged."""
    if isinstance(error, Problem):
        return error
    if isinstance(error, RateLimited):  # Reported as Busy, which clients of every release understand.
        return Problem(429, str(error), "rate", error.rate, error="Busy", retry_after=error.retry_after_seconds)
    if isinstance(error, QueueFull):
        facts = {"queue": error.queue, "waiting": error.waiting, "batch_size": error.batch_size}
        return Problem(429, str(error), "backlog", error.limit, error="QueueFull", retry_after=1, **facts)
    status = next((status for kind, status in STATUS if isinstance(error, kind)), 500)
    name = type(error).__name__
    if status == 404:
        return Problem(404, NOT_FOUND)
    if isinstance(error, CommitUnknown):
        return Problem(503, UNKNOWN, error=name)
    if isinstance(error, Fenced):  # Hide the original message: it reveals the task's state, and a claim can be guessed.
        return Problem(409, "This claim is no longer valid. Stop working on the task.", "claim", error=name)
    field = getattr(error, "field", None)
    limit = getattr(error, "limit", None)
    identity = error.identity if isinstance(error, PayloadCollision) else None
    limit = limit if isinstance(limit, int | float | str) else None
    sentence = str(error).partition(SERVER_SAID)[0]  # Clients must not learn the names of the database and its user.
    return Problem(status, sentence, field or None, limit, error=name, identity=identity)


def with_problem_responses(
    endpoint: Callable[[Request], Awaitable[Response]],
) -> Callable[[Request], Awaitable[Response]]:
    """Wrap an endpoint so that a Problem or a library error becomes an `application/problem+json` response."""

    async def answer(request: Request) -> Response:
        try:
            return await endpoint(request)
        except (Problem, RecoveryError) as error:
            return problem_of(error).response()
        except ClientDisconnect:
            return Response(status_code=400)
        except asyncio.CancelledError:  # The server is shutting down.
            return Problem(503, UNKNOWN, error="CommitUnknown").response()

    return answer
