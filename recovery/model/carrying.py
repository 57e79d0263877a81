"""Pass context variables, such as a web request id, from the sender of a message to its worker (clause 4.35)."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from contextvars import Context, ContextVar, copy_context
from enum import Enum
from typing import Any, Final

from recovery.errors import InvalidEnvelope, Misconfigured
from recovery.model.encoding.canonical import canonical_form, canonical_json
from recovery.model.fields import Rule
from recovery.model.validation import encoded_json, is_text_key

VARIABLES_MAX: Final = 16
CARRIED_BYTES_MAX: Final = 4_096
Variables = Sequence[ContextVar[Any]]


def checked_variables(variables: Iterable[ContextVar[Any]]) -> Variables:
    """Validate the context variables in the `carry=` setting, and return them as a tuple. Raises Misconfigured."""
    listed = tuple(variables) if isinstance(variables, Iterable) else (None,)
    names = {variable.name for variable in listed if isinstance(variable, ContextVar) and is_text_key(variable.name)}
    if len(names) < len(listed) or len(listed) > VARIABLES_MAX:
        raise Misconfigured(
            f"carry must be a list of up to {VARIABLES_MAX} contextvars.ContextVar objects with different names, as "
            "in carry=[request_id]."
        )
    return listed


def current_values(variables: Variables) -> dict[str, str]:
    """Return the current values of context variables as strings, by name. Omit those that are unset or None."""
    values = {variable.name: variable.get(None) for variable in variables}
    return {name: _as_text(value) for name, value in values.items() if value is not None}


def _as_text(value: object) -> str:
    if isinstance(value, Enum):
        return _as_text(value.value)
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)


def set_values(variables: Variables, values: Mapping[str, str] | None) -> None:
    """Set context variables in the worker to the values that the sender attached to the message."""
    for variable in variables:
        if values and variable.name in values:
            variable.set(values[variable.name])


def context_without(variables: Variables) -> Context:
    """Return a copy of the current context in which these variables are unset."""
    context = Context()
    for variable, value in copy_context().items():
        if variable not in variables:
            context.run(variable.set, value)
    return context


def decoded_values(text: str | None) -> dict[str, str] | None:
    """Parse the stored JSON that holds the values of a message's context variables."""
    return None if text is None else dict(json.loads(text))


def _encoded_values(values: object, field: str) -> str | None:
    is_valid = type(values) is dict and all(is_text_key(name) and type(text) is str for name, text in values.items())
    if not is_valid:
        raise InvalidEnvelope(f"{field} must be a dict of names and strings.", field=field)
    if len(canonical_json(values).encode(errors="replace")) > CARRIED_BYTES_MAX:
        raise InvalidEnvelope(
            f"The carried values must total at most {CARRIED_BYTES_MAX} bytes as JSON. Shorten them where you set "
            "them, or pass them as arguments.",
            field=field,
            limit=CARRIED_BYTES_MAX,
        )
    return canonical_form(encoded_json(values, field, CARRIED_BYTES_MAX)) if values else None


CARRIED: Final = Rule(_encoded_values, {"type": "object", "additionalProperties": {"type": "string"}})
"""The validation rule for a message's `carried` option. Its `check` returns the values as JSON text for storage."""
