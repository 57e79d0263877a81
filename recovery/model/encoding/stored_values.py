"""Write a single value, such as a `Decimal` or an enum's member, as JSON with its type, and read it back."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import reduce
from types import NoneType
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

SINGLE_TYPES: Final[dict[type, Callable[[str], object]]] = {
    NoneType: lambda _: None,
    bool: "True".__eq__,
    int: int,
    float: float,
    str: str,
    Decimal: Decimal,
    UUID: UUID,
    date: date.fromisoformat,
    datetime: datetime.fromisoformat,
}
"""For each type of value that can be stored, the function that undoes `str`."""
_PARSERS: Final = {kind.__name__: parse for kind, parse in SINGLE_TYPES.items()}


def encoded_value(value: Any) -> list[Any] | None:
    """Return a value's stored form, or None if it has none."""
    kind = type(value)
    if kind is datetime and value.tzinfo is not None and value.tzinfo.utcoffset(None) is None:
        key = value.tzinfo.key if type(value.tzinfo) is ZoneInfo else None
        return ["zoned", value.replace(tzinfo=None).isoformat(), value.fold, key] if key else None
    if kind in SINGLE_TYPES:
        return [kind.__name__, str(value)]
    with suppress(LookupError):
        if isinstance(value, Enum) and decoded_value(encoded := ["enum", *class_name(kind), value.name]) is value:
            return encoded
    return None


def decoded_value(encoded: list[Any]) -> object:
    """Undo `encoded_value`. Raises LookupError if a deploy has renamed an enum or its member."""
    match encoded:
        case ["zoned", text, fold, zone]:
            return datetime.fromisoformat(text).replace(fold=fold, tzinfo=ZoneInfo(zone))
        case ["enum", module, name, member]:
            return getattr(named_class(module, name), "__members__", {})[member]
    kind, text = encoded
    return _PARSERS[kind](text)


def class_name(kind: type) -> list[str]:
    """Return the arguments with which `named_class` finds a class."""
    return [kind.__module__, kind.__qualname__]


def named_class(module: str, name: str) -> Any:
    """Find a class. Stored names never cause an import. Raises LookupError."""
    kind = reduce(
        lambda owner, part: getattr(owner, "__dict__", {}).get(part), name.split("."), sys.modules.get(module)
    )
    if not isinstance(kind, type):
        raise LookupError(name)
    return kind
