"""Translate between the serialization aliases and the validation aliases of pydantic fields.

pydantic can serialize a field under one name and expect another when it validates. Payloads use the serialization name,
so their keys must be renamed before validation.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, Final, NamedTuple, Union, get_args, get_origin, get_type_hints

_Names = Callable[[type], dict[str, str]]
_cached: Final[Callable[[_Names], _Names]] = lru_cache(maxsize=1_024)


class _Field(NamedTuple):
    name: str
    output_name: str
    input_names: tuple[str, ...]
    annotation: Any


def has_aliases(kind: Any, seen: set[type] | None = None) -> bool:
    """Return whether a type has a field, at any depth, that pydantic writes under one name but reads under another."""
    seen = set() if seen is None else seen
    if get_origin(kind) is not None or not isinstance(kind, type):
        return any(has_aliases(argument, seen) for argument in get_args(kind))
    if kind in seen:
        return False
    seen.add(kind)
    return any(
        field.output_name not in field.input_names or has_aliases(field.annotation, seen) for field in _fields(kind)
    )


def with_input_names(value: Any, kind: Any) -> Any:
    """Rename the keys in a copy of a JSON value, so that pydantic can parse it as the type `kind`.

    This is needed when pydantic writes a field under one alias but reads it under another.
    """
    origin = get_origin(kind)
    arguments = get_args(kind)
    if not isinstance(value, dict | list):
        return value
    if origin is Annotated:
        return with_input_names(value, arguments[0])
    if origin in (Union, UnionType):
        return with_input_names(value, max(arguments, key=lambda member: _match_score(value, member)))
    if isinstance(value, list) and arguments:
        kinds = arguments if origin is tuple and len(arguments) == len(value) and ... not in arguments else None
        return [with_input_names(item, arguments[0] if kinds is None else kinds[at]) for at, item in enumerate(value)]
    if isinstance(value, dict) and isinstance(origin, type) and issubclass(origin, Mapping) and arguments:
        return {key: with_input_names(item, arguments[-1]) for key, item in value.items()}
    return _renamed(value, kind) if origin is None and isinstance(kind, type) else value


@_cached
def attribute_names(kind: type) -> dict[str, str]:
    """Map the JSON keys of a model to its attribute names, such as `userId` to `user_id`."""
    names = {key: field.name for field in _fields(kind) for key in (field.output_name, *field.input_names)}
    return {key: name for name, key in output_names(kind).items()} | names


@_cached
def output_names(kind: type) -> dict[str, str]:
    """Map the attribute names of a model or a dataclass to their JSON keys. Omit the fields that JSON never has."""
    if is_dataclass(kind) and not hasattr(kind, "__pydantic_fields__"):
        return {field.name: field.name for field in fields(kind)}
    declared = getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", None)
    if not isinstance(declared, dict):
        return {}
    return {field.name: field.output_name for field in _fields(kind) if not declared[field.name].exclude}


def _renamed(value: Any, kind: type) -> Any:
    if getattr(kind, "__pydantic_root_model__", False):
        return with_input_names(value, _fields(kind)[0].annotation)
    if not isinstance(value, dict):
        return value
    renamed = dict(value)
    taken = {name for field in _fields(kind) for name in field.input_names}
    for field in _fields(kind):
        name = next((name for name in field.input_names if name in value), None)
        if name is None and field.input_names and field.output_name in value and field.output_name not in taken:
            name = field.input_names[0]
            renamed[name] = renamed.pop(field.output_name)
        if name is not None:
            renamed[name] = with_input_names(renamed[name], field.annotation)
    return renamed


def _match_score(value: Any, kind: Any) -> int:
    """Score how well a JSON value fits a type, to choose between the types of a union. Higher is better."""
    origin = get_origin(kind)
    if origin is Annotated:
        return _match_score(value, get_args(kind)[0])
    if origin is not None or not isinstance(value, dict) or not isinstance(kind, type):
        return int(origin is not None)
    present = [field for field in _fields(kind) if field.output_name in value]
    # Count the type's fields that are present in the value, and the `Literal` fields whose values match.
    return 2 * len(present) + sum(2 * (value[field.output_name] in get_args(field.annotation)) for field in present)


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
