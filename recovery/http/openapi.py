"""Builds the OpenAPI 3.1 document from the declared routes. `docs/reference/http.md` is generated from it."""

from __future__ import annotations

from typing import Any, Final

from recovery.http.routes import ROUTES, SCHEMAS
from recovery.http.routes.sending import message_schemas
from recovery.http.routing import HttpRoute
from recovery.http.schemas import INTEGER, STRING, Schema, described, object_of, ref
from recovery.model.options import ATTEMPTS_MAX

PROBLEMS: Final = {
    "400": "The body is not JSON.",
    "401": "The token is missing, unknown, revoked or expired.",
    "403": "The token does not grant access to this queue.",
    "404": "There is no such task, or the token may not see it.",
    "409": "The id is already used for different content, the task is in the wrong state, or the claim is no longer "
    "valid.",
    "413": "The body is too large.",
    "422": "A field is invalid.",
    "429": (
        "The queue is full, or the token has exceeded its rate limit. Nothing was stored. Try again after "
        "`Retry-After`."
    ),
    "503": "The database is unavailable, or the outcome is unknown. Send the same request again.",
}
PROBLEM: Final = object_of(
    {"status": INTEGER, "detail": described(STRING, "What is wrong, and what to do.")},
    {
        "field": STRING,
        "limit": {"description": "The limit that the field exceeds."},
        "error": described(STRING, "The name of the error, such as Fenced or PayloadCollision."),
        "retry_after": described(INTEGER, "Seconds until the rate limit allows this request."),
        "identity": described(STRING, "The message id that is already in use."),
    },
)


def document(attempts_max: int = ATTEMPTS_MAX) -> dict[str, Any]:
    """Return the service's OpenAPI document. `attempts_max` is the highest `max_attempts` that clients may set."""
    paths: dict[str, dict[str, Any]] = {}
    for route in ROUTES:
        paths.setdefault(f"/v1{route.path}", {})[route.method.lower()] = _operation(route)
    statuses = "\n".join(f"- {status}: {text}" for status, text in PROBLEMS.items())
    problem = {"description": statuses} | _content(ref("Problem"), "application/problem+json")
    return {
        "openapi": "3.1.0",
        "info": {"title": "recovery", "version": "1", "description": "Messages, tasks and replies between agents."},
        "paths": paths,
        "components": {
            "schemas": message_schemas(attempts_max) | SCHEMAS | {"Problem": PROBLEM},
            "responses": {"Problem": problem},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{"token": []}],
    }


def _operation(route: HttpRoute) -> dict[str, Any]:
    responses = {str(status): {"description": text} | _content(body) for status, (text, body) in route.answers.items()}
    responses["default"] = {"$ref": "#/components/responses/Problem"}
    operation: dict[str, Any] = {"summary": route.summary, "responses": responses, "parameters": route.parameters}
    if (body := route.body_schema) is not None:
        operation["requestBody"] = {"required": bool(body.get("required", True))} | _content(body)
    return operation


def _content(schema: Schema | None, media_type: str = "application/json") -> dict[str, Any]:
    return {} if schema is None else {"content": {media_type: {"schema": schema}}}
