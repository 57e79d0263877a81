"""What a replay gets of the request and the response in an error of httpx or requests (clause 11.40)."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from recovery.model.secrets import is_secret

LIBRARIES: Final = ("httpx", "httpx2", "requests")
STATUS: Final = (
    *("reason", "reason_phrase", "ok", "is_informational", "is_success", "is_redirect"),
    *("is_error", "is_client_error", "is_server_error"),
)
ATTRIBUTES: Final = {
    "Response": (*STATUS, "text", "content", "encoding", "headers", "url", "elapsed", "request"),
    # The headers and the body of a request have the caller's login and data.
    "Request": ("method", "url"),
    "PreparedRequest": ("method", "url"),
}
"""What is stored of each class of those libraries, besides its numbers and flags."""
HEADERS: Final = ("Headers", "CaseInsensitiveDict")


def http_attributes(value: object) -> dict[str, Any]:
    """Return the attributes to store of a request or a response. Any other value has none."""
    attributes = {}
    for name in ATTRIBUTES.get(_name_in_library(type(value)), ()):
        with suppress(Exception):  # Only one library has it, or the body was not read.
            attributes[name] = getattr(value, name)
    return attributes


def as_argument(value: Any) -> str | dict[str, str] | None:
    """Return the argument from which the class of a URL or of headers builds them, or None for any other value."""
    kind = _name_in_library(type(value))
    if kind in HEADERS:
        return {name: text for name, text in value.items() if not is_secret(name, text)}
    return str(value) if kind == "URL" else None


def from_argument(kind: type, argument: object) -> object:
    """Build a URL or headers. Raises LookupError for any other class, so that stored data cannot run code."""
    if _name_in_library(kind) not in ("URL", *HEADERS):
        raise LookupError(kind.__name__)
    return kind(argument)


def _name_in_library(kind: type) -> str:
    return kind.__name__ if kind.__module__.partition(".")[0] in LIBRARIES else ""
