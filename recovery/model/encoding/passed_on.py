"""Lets a workflow pass a typed result on where only JSON fits, as the JSON that is stored for it (clause 11.6)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from recovery.model.encoding.comparison import field_names
from recovery.model.encoding.values import as_json
from recovery.model.validation import JSON_DEPTH_MAX

TypedParts = Mapping[int, tuple[Any, Any]]
"""The parts of a run's results that are no JSON, each with its JSON, by id."""
typed_parts: Final[list[Callable[[], TypedParts]]] = []
"""The worker adds a function that returns those of the running workflow."""


def as_stored(value: Any) -> Any:
    """Replace what the running workflow has got from its steps with JSON. Validate the output."""
    parts = next((found for read in typed_parts if (found := read())), None)
    return value if parts is None else _as_stored(value, parts, JSON_DEPTH_MAX)


def _as_stored(value: Any, parts: TypedParts, levels: int) -> Any:
    is_result = id(value) in parts
    if levels < 0:
        return value
    if type(value) is dict or (is_result and isinstance(value, dict)):
        return {key: _as_stored(item, parts, levels - 1) for key, item in value.items()}
    if type(value) is list or (is_result and isinstance(value, tuple | set | frozenset)):
        return [_as_stored(item, parts, levels - 1) for item in value]
    if is_result and field_names(value):  # The handler may have changed it.
        return as_json(value, "payload")
    return parts[id(value)][1] if is_result else value
