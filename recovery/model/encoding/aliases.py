"""pydantic can write a field under one name, and read it under another. Payloads have the name that it writes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import is_dataclass
from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, NamedTuple, Union, get_args, get_origin, get_type_hints


class _Field(NamedTuple):
    name: str
    output_name: str
    input_names: tuple[str, ...]
    annotation: Any


def has_aliases(kind: Any, seen: set[type] | None = None) -> bool:
    """Whether a type contains a field that is not read under the name under which it is written."""
    seen = set() if seen is None else seen
    if get_origin(kind) is not None or not isinstance(kind, type):
        return any(has_aliases(argument, seen) for argument in get_args(kind))
    if kind in seen:
        return False
    seen.add(kind)
    return any(one.output_name not in one.input_names or has_aliases(one.annotation, seen) for one in _fields(kind))


def with_input_names(value: Any, kind: Any) -> Any:
    """Return a JSON value with its keys as the type reads them. A key that it reads already comes first."""
    origin = get_origin(kind)
    arguments = get_args(kind)
    if not isinstance(value, dict | list):
        return value
    if origin is Annotated:
        return with_input_names(value, arguments[0])
    if origin in (Union, UnionType):
        return with_input_names(value, max(arguments, key=lambda member: _likeness(value, member)))
    if isinstance(value, list) and arguments:
        kinds = arguments if origin is tuple and len(arguments) == len(value) and ... not in arguments else None
        return [with_input_names(item, arguments[0] if kinds is None else kinds[at]) for at, item in enumerate(value)]
    if isinstance(value, dict) and isinstance(origin, type) and issubclass(origin, Mapping) and arguments:
        return {key: with_input_names(item, arguments[-1]) for key, item in value.items()}
    return _renamed(value, kind) if origin is None and isinstance(kind, type) else value


def attribute_names(kind: type) -> dict[str, str]:
    """Return the attribute for each key under which a field of a class is written or read."""
    return {key: one.name for one in _fields(kind) for key in (one.output_name, *one.input_names)}


def _renamed(value: Any, kind: type) -> Any:
    if getattr(kind, "__pydantic_root_model__", False):
        return with_input_names(value, _fields(kind)[0].annotation)
    if not isinstance(value, dict):
        return value
    renamed = dict(value)
    taken = {name for one in _fields(kind) for name in one.input_names}
    for one in _fields(kind):
        name = next((name for name in one.input_names if name in value), None)
        if name is None and one.input_names and one.output_name in value and one.output_name not in taken:
            name = one.input_names[0]
            renamed[name] = renamed.pop(one.output_name)
        if name is not None:
            renamed[name] = with_input_names(renamed[name], one.annotation)
    return renamed


def _likeness(value: Any, kind: Any) -> int:
    """How well a member of a union fits: by the keys that it writes, and by those with a fixed value."""
    origin = get_origin(kind)
    if origin is Annotated:
        return _likeness(value, get_args(kind)[0])
    if origin is not None or not isinstance(value, dict) or not isinstance(kind, type):
        return int(origin is not None)
    present = [one for one in _fields(kind) if one.output_name in value]
    return 2 * len(present) + sum(2 * (value[one.output_name] in get_args(one.annotation)) for one in present)


@lru_cache(maxsize=1_024)
def _fields(kind: type) -> list[_Field]:
    """Return the fields of a pydantic model, a dataclass or a TypedDict."""
    declared = getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", None)
    if isinstance(declared, dict):
        config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
        return [_model_field(name, info, config) for name, info in declared.items()]
    try:
        hints = get_type_hints(kind) if is_dataclass(kind) or hasattr(kind, "__required_keys__") else {}
    except NameError:
        return []
    return [_Field(name, name, (name,), hint) for name, hint in hints.items()]


def _model_field(name: str, info: Any, config: Mapping[str, Any]) -> _Field:
    alias = info.validation_alias or info.alias or name
    names = [choice for choice in getattr(alias, "choices", [alias]) if isinstance(choice, str)]
    names = names if config.get("validate_by_alias", True) else []
    names += [name] if config.get("populate_by_name") or config.get("validate_by_name") else []
    return _Field(name, info.serialization_alias or info.alias or name, tuple(names), info.annotation)
