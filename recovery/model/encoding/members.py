"""Visit and replace the members of containers, pydantic models and dataclasses."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, MappingView, Sequence
from typing import Any, Final

from recovery.model.encoding.aliases import attribute_names, output_names
from recovery.model.encoding.comparison import ANY_KEY, field_names
from recovery.model.encoding.encrypted import is_encrypted

SCALARS: Final = frozenset({str, int, float, bool, type(None)})
_COLLECTIONS: Final = (list, tuple, deque, set, frozenset)
Members = dict[str, Any] | list[Any]


def members_of(value: Any) -> Members:
    """Return a value's fields by their keys in JSON, or its items. A dict with other keys than texts has pairs."""
    if isinstance(value, _COLLECTIONS):
        return list(value)
    if isinstance(value, Mapping):
        return dict(value) if all(isinstance(key, str) for key in value) else list(value.items())
    fields = {key: getattr(value, name, None) for name, key in output_names(type(value)).items()}
    if hasattr(type(value), "__pydantic_extra__"):
        fields |= getattr(value, "__pydantic_extra__", None) or {}
    return fields


def with_members(value: Any, members: Members) -> Any:
    """Give a value other members, in the form of `members_of`. Change it in place, unless it is a collection."""
    before = members_of(value)
    if isinstance(members, list):
        if all(new is old for new, old in zip(members, before, strict=True)):
            return value
        if isinstance(value, dict):
            value.clear()
            value.update(dict(members))
            return value
        return getattr(type(value), "_make", type(value))(members)  # A named tuple has `_make`.
    for key, member in members.items():
        if member is not before[key]:  # type: ignore[call-overload]
            _set_field(value, key, member)
    return value


def _set_field(owner: Any, key: str, member: Any) -> None:
    name = attribute_names(type(owner)).get(key)
    if isinstance(owner, dict):
        owner[key] = member
    elif name is None:
        owner.__pydantic_extra__[key] = member
    elif name in getattr(owner, "__dict__", ()):  # An assignment would validate, or mark the field as set.
        vars(owner)[name] = member
    else:
        object.__setattr__(owner, name, member)


def children(value: Any) -> list[tuple[str, Any]]:
    """Return each member of a value with its step in a printable path, such as `.price` or `[2]`."""
    members = members_of(value)
    if isinstance(value, Mapping):
        return [(ANY_KEY, member) for member in value.values()]
    if isinstance(members, list):
        return [(f"[{index}]", member) for index, member in enumerate(members)]
    return [(_field_step(value, key), member) for key, member in members.items()]


def _field_step(owner: Any, key: str) -> str:
    name = attribute_names(type(owner)).get(key)
    return ANY_KEY if name is None else f".{name}"


def descendants(value: Any) -> Iterator[tuple[str, Any]]:
    """Yield a value and all its parts, each with its printable path."""
    seen = set()
    parts = [("", value)]
    for path, part in parts:  # The list grows during the loop.
        yield path, part
        if type(part) not in SCALARS and id(part) not in seen:
            seen.add(id(part))
            parts += [(path + step, child) for step, child in children(part)]


def json_objects(plain: Any, value: Any) -> Iterator[tuple[str, dict[str, Any], Any]]:
    """Yield each object in the JSON data `plain`, between its path and its dict, model or dataclass in `value`."""
    return (found for found in _objects(plain, value, "") if not is_encrypted(found[1]))


def encrypted_parts(plain: Any, value: Any) -> list[tuple[dict[str, Any], Any]]:
    """Return each encrypted value in the JSON data `plain`, with the part of `value` that stands in its place."""
    return [(data, part) for _, data, part in _objects(plain, value, "") if is_encrypted(data)]


def _objects(plain: Any, value: Any, path: str) -> Iterator[tuple[str, dict[str, Any], Any]]:
    if is_encrypted(plain):
        yield path, plain, value
        return
    if getattr(type(value), "__pydantic_root_model__", False):
        value = value.root
    if type(plain) is list and isinstance(value, Sequence | MappingView):
        pairs = [(f"[{index}]", *pair) for index, pair in enumerate(zip(plain, value, strict=False))]  # type: ignore[arg-type]
    elif type(plain) is dict and isinstance(value, Mapping):
        yield path, plain, value
        if len(value) == len(plain) and value.keys() != plain.keys():  # Its keys are numbers or dates.
            pairs = [(ANY_KEY, *pair) for pair in zip(plain.values(), value.values(), strict=True)]
        else:
            pairs = [(ANY_KEY, item, value[key]) for key, item in plain.items() if key in value]
    elif type(plain) is dict and field_names(value) is not None:
        yield path, plain, value
        names = attribute_names(type(value))
        nested = [key for key, item in plain.items() if type(item) not in SCALARS]
        pairs = [(_field_step(value, key), plain[key], getattr(value, names.get(key, key), None)) for key in nested]
    else:
        return
    for step, item, member in pairs:
        if type(item) not in SCALARS:
            yield from _objects(item, member, path + step)
