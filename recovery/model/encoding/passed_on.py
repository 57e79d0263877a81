"""Lets a workflow pass a typed result on where only JSON fits, as the JSON that is stored for it (clause 11.6)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from recovery.model.encoding.comparison import field_names
from recovery.model.encoding.values import as_json
from recovery.model.validation import JSON_DEPTH_MAX


class TypedPart(NamedTuple):
    """A value in a step's result that JSON cannot hold, such as a date, and the JSON that is stored for it.

    For a model, `written` is its JSON at the time when the handler got it, which shows whether it was changed since.
    """

    value: Any
    stored: Any
    written: Any = None


TypedParts = Mapping[int, TypedPart]
"""Those parts of a run's results, by id."""
typed_parts: Final[list[Callable[[], TypedParts]]] = []
"""The worker adds a function that returns those of the running workflow."""


def as_stored(value: Any) -> Any:
    """Replace what the running workflow has got from its steps with JSON. Validate the output."""
    parts = next((running for read in typed_parts if (running := read())), None)
    if parts is None:
        return value
    try:
        return _as_stored(value, parts, set())
    except RecursionError:  # It is too deep for JSON, or contains itself.
        return value


def written(model: object) -> Any:
    """Return a model's present JSON, or the model if it has none."""
    with suppress(Exception):  # The handler may have put anything into it.
        return as_json(model, "payload")
    return model


def _as_stored(value: Any, parts: TypedParts, outer: set[int]) -> Any:
    part = parts.get(id(value))
    is_dict = type(value) is dict or (part is not None and isinstance(value, dict))
    if is_dict or type(value) is list or (part is not None and isinstance(value, tuple | set | frozenset)):
        if id(value) in outer or len(outer) > JSON_DEPTH_MAX:
            raise RecursionError
        outer = outer | {id(value)}
        if is_dict:
            return {key: _as_stored(item, parts, outer) for key, item in value.items()}
        return [_as_stored(item, parts, outer) for item in value]
    if part is None:
        return value
    # Unless the handler has changed a model, its stored JSON counts. That lacks the fields that a deploy has added.
    return now if field_names(value) and (now := written(value)) != part.written else part.stored
