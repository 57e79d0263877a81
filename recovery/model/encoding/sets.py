"""Sort the sets that pydantic has serialized, so that equal values have the same JSON in every process."""

from __future__ import annotations

from collections.abc import Mapping
from numbers import Number
from typing import Any
from uuid import UUID

from recovery.model.encoding.aliases import attribute_names
from recovery.model.encoding.comparison import field_names


def with_sorted_sets(plain: Any, value: Any) -> Any:
    """Return the JSON data `plain`, with each list sorted that was made from a set in `value`."""
    if getattr(type(value), "__pydantic_root_model__", False):
        value = _field_value(value, "root")
    if plain is value:
        return plain
    if type(plain) is dict and isinstance(value, Mapping) and len(value) == len(plain):
        return dict(zip(plain, map(with_sorted_sets, plain.values(), value.values()), strict=True))
    if type(plain) is dict and field_names(value) is not None:
        names = attribute_names(type(value))
        nested = [key for key, item in plain.items() if type(item) in (list, dict)]
        return plain | {key: with_sorted_sets(plain[key], _field_value(value, names.get(key) or key)) for key in nested}
    if type(plain) is list and isinstance(value, list | tuple) and len(value) == len(plain):
        return list(map(with_sorted_sets, plain, value))
    # A set without random hashes keeps its order, because stored fingerprints depend on it.
    if type(plain) is list and isinstance(value, set | frozenset) and not all(map(_has_stable_hash, value)):
        return sorted(plain, key=str)
    return plain


def _field_value(model: Any, name: str) -> Any:
    """Return the value of a model's field, or None if a serializer of the model decides on its JSON form."""
    if (decorators := getattr(type(model), "__pydantic_decorators__", None)) is not None:
        serializers = decorators.field_serializers.values()
        if decorators.model_serializers or any({name, "*"} & {*serializer.info.fields} for serializer in serializers):
            return None
    field = getattr(type(model), "model_fields", {}).get(name)
    if field is not None and any(type(marker).__name__.endswith("Serializer") for marker in field.metadata):
        return None
    return getattr(model, name, None)


def _has_stable_hash(value: object) -> bool:
    return all(map(_has_stable_hash, value)) if isinstance(value, tuple) else isinstance(value, Number | UUID)
