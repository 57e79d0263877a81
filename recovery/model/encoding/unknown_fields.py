"""Find the JSON fields that were dropped when a value was parsed, such as fields added by a newer sender."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from recovery.model.encoding.aliases import attribute_names
from recovery.model.encoding.annotations import UNKNOWN_ENCRYPTED, MismatchError
from recovery.model.encoding.members import json_objects
from recovery.model.validation import is_text_key


class UnknownArgumentError(Exception):
    """An argument contains a field, an enum member or a time zone that this worker does not know.

    `part` describes it, and `remedy` suggests a fix. Both are safe to log.
    """

    def __init__(self, part: str, remedy: str) -> None:
        super().__init__(part)
        self.part = part
        self.remedy = remedy


def unknown_part_error(mismatch: MismatchError, subject: str) -> UnknownArgumentError:
    """Describe a mismatch with `is_unknown_part`, which was found in `subject`."""
    if mismatch.rule == UNKNOWN_ENCRYPTED:
        remedy = "Give it the sender's annotation, with Encrypted."
        return UnknownArgumentError(f"type for an encrypted value in {subject}", remedy)
    key = None if mismatch.rule == "enum" else mismatch.location[-1]
    part = "enum member for a value" if key is None else f"field {key!r}" if is_field_name(key) else "such field"
    return UnknownArgumentError(f"{part} in {subject}", "If it was removed, add it again.")


def dropped_fields(plain: Any, value: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yield the fields that were ignored when the JSON data `plain` was parsed into the object `value`.

    For example, if an order has no `coupon` field, parsing `{"coupon": "X"}` gives `("coupon", "X", order)`.
    """
    for _, data, owner in json_objects(plain, value):
        if not isinstance(owner, Mapping):
            names = attribute_names(type(owner))
            yield from [
                (key, item, owner) for key, item in data.items() if key not in names and not hasattr(owner, key)
            ]
        elif len(owner) != len(data):
            yield from [(key, item, owner) for key, item in data.items() if key not in owner]


def restore_order(plain: Any, value: Any) -> None:
    """Give each `TypedDict` the order of its JSON. pydantic gives it the order of its declaration."""
    for _, data, owner in json_objects(plain, value):
        if type(owner) is dict and list(owner) != list(data) and owner.keys() == data.keys():
            owner.update({key: owner.pop(key) for key in data})


def restore_dropped_keys(plain: Any, value: Any) -> bool:
    """Put back the undeclared keys that pydantic removed while parsing a `TypedDict`. Return True if there were any."""
    dropped = [(name, item, owner) for name, item, owner in dropped_fields(plain, value) if _has_text_keys(owner)]
    for name, item, owner in dropped:
        owner[name] = item
    return bool(dropped)


def _has_text_keys(value: object) -> bool:
    return isinstance(value, dict) and all(type(key) is str for key in value)


def is_field_name(key: object) -> bool:
    """Return whether a payload key looks like a Python identifier and not like user data. Such a key is safe to log."""
    return isinstance(key, str) and key.isidentifier() and is_text_key(key)
