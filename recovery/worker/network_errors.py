"""Tells from the exception of a batch whether its provider is busy (clause 4.46)."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from recovery.model.encoding.comparison import is_mapped

BUSY_STATUSES: Final = (429, 503, 529)
SERVER_BUSY: Final = "server busy"
"""What `kind_of_error` returns if the server is rate limiting or overloaded."""


def kind_of_error(error: BaseException) -> str:
    """Return `SERVER_BUSY`, or else the error's class, with the HTTP status if it has one."""
    statuses: list[int] = []
    with suppress(Exception):  # These attributes may be properties of any class.
        layers = _layers_of(error)
        owners = (owner for layer in layers for owner in (layer, getattr(layer, "response", None)))
        plain_owners = (owner for owner in owners if not is_mapped(type(owner)))
        values = (getattr(owner, name, None) for owner in plain_owners for name in ("status_code", "status"))
        statuses.extend(value for value in values if isinstance(value, int))
    if any(status in BUSY_STATUSES for status in statuses):
        return SERVER_BUSY
    return f"{type(error).__name__} {statuses[0]}" if statuses else type(error).__name__


def _layers_of(error: BaseException) -> list[BaseException]:
    """List an error and all that it wraps, nearest first. Each is visited once."""
    errors: dict[int, Any] = {}
    candidates: list[Any] = [error]
    for each in candidates:  # The list grows during the loop.
        if issubclass(type(each), BaseException) and id(each) not in errors:
            errors[id(each)] = each
            candidates += _wrapped_by(each)
    return list(errors.values())


def _wrapped_by(error: BaseException) -> list[object]:
    """Return what an error may wrap. Clients wrap with `from`, as `reason`, or as an argument."""
    arguments = vars(BaseException)["args"].__get__(error)  # A subclass may use that name for something else.
    return [error.__cause__, vars(error).get("reason"), *arguments]
