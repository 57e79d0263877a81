"""Find the JSON fields that were dropped when a value was parsed, such as fields added by a newer sender."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import is_dataclass
from typing import Any

from recovery.model.encoding.aliases import attribute_names
from recovery.model.validation import is_text_key


def dropped_fields(plain: Any, value: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yield the fields that were ignored when the JSON data `plain` was parsed into the object `value`.

    For example, if an order has no `coupon` field, parsing `{"coupon": "X"}` gives `("coupon", "X", order)`.
    """
    if getattr(type(value), "__pydantic_root_model__", False):
        value = value.root
    if type(plain) is list and isinstance(value, list | tuple):
        pairs = list(zip(plain, value, strict=False))
    elif type(plain) is not dict:
        return
    elif isinstance(value, dict) and len(value) == len(plain):  # Its keys may have become numbers or dates.
        items = (plain[key] for key in sorted(plain))  # `value` was parsed from JSON with sorted keys.
        pairs = list(zip(items, value.values(), strict=True)) if value.keys() != plain.keys() else []
        pairs = pairs or [(item, value[key]) for key, item in plain.items()]
    elif isinstance(value, dict) or is_dataclass(value) or hasattr(value, "__pydantic_fields_set__"):
        members = value if isinstance(value, dict) else _attributes(value, plain)
        yield from [(key, item, value) for key, item in plain.items() if key not in members]
        pairs = [(item, members[key]) for key, item in plain.items() if key in members]
    else:
        return
    for item, member in pairs:
        if type(item) in (list, dict):
            yield from dropped_fields(item, member)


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


def _attributes(value: Any, keys: dict[str, Any]) -> dict[str, Any]:
    names = attribute_names(type(value))
    return {key: getattr(value, names.get(key, key)) for key in keys if hasattr(value, names.get(key, key))}
