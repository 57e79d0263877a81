"""The values that a `default_factory` puts into an agent's output, which a replay would make anew (clause 11.35)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import MISSING
from typing import Any, get_type_hints

from pydantic import BaseModel
from pydantic_core import to_jsonable_python

from recovery.model.encoding.annotations import Reader
from recovery.model.encoding.details import details_of, restored
from recovery.model.encoding.members import descendants


def made_defaults(output: object) -> dict[str, list[Any]]:
    """Return the JSON and the details of each such value, by its place in the output."""
    values = ((place, getattr(owner, name)) for place, owner, name in _fields_with_factory(output))
    return {place: [_plain(value), details_of(value, None)] for place, value in values}


def restore_defaults(output: object, stored: dict[str, list[Any]]) -> bool:
    """Put the values of the first run into an output. Return False if one cannot be read."""
    with suppress(Exception):  # The field's type may raise anything.
        for place, owner, name in _fields_with_factory(output):
            if place in stored and stored[place][0] != _plain(getattr(owner, name)):
                plain, details = stored[place]
                reader = Reader(_annotation(owner, name))
                object.__setattr__(owner, name, restored(reader.read(plain), plain, details, reader, "an output")[0])
        return True
    return False


def _fields_with_factory(output: object) -> Iterator[tuple[str, object, str]]:
    counts: Counter[str] = Counter()  # The values of a dict share a path.
    for path, owner in descendants(output):
        declared = type(owner).model_fields if isinstance(owner, BaseModel) else None
        for name, field in (declared or getattr(type(owner), "__dataclass_fields__", {})).items():
            factory = getattr(field.default, "default_factory", field.default_factory)  # It may be pydantic's `Field`.
            if factory not in (None, MISSING, list, dict, set) and name not in getattr(owner, "model_fields_set", ()):
                counts[place := f"{path}.{name}"] += 1
                yield f"{place} {counts[place]}", owner, name


def _annotation(owner: object, name: str) -> Any:
    if isinstance(owner, BaseModel):
        return type(owner).model_fields[name].annotation
    return get_type_hints(type(owner))[name]


def _plain(value: object) -> Any:
    # What has no JSON, such as a lock, is made anew.
    return to_jsonable_python(value, by_alias=True, round_trip=True, fallback=lambda _: None)
