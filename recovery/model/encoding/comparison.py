"""What has changed between a value that is sent and the one that arrives."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from dataclasses import fields, is_dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import Any, Final, NamedTuple

ANY_KEY: Final = "[...]"
"""Stands in a path for a key, which may be secret."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Loss(Enum):
    """What a value can lose and still be equal, with the remedy."""

    ZONE = "loses its time zone, and keeps only the offset. If you need the zone, send its name too"
    ENUM = "arrives as the value of its enum. Annotate it with the enum, or send its .value"
    ORDER = "is an OrderedDict, but arrives with its keys sorted. To keep the order, send a list of pairs"


class Change(NamedTuple):
    """A value at a path such as `.lines[2].price`. Without a `loss`, it does not arrive equal."""

    path: str
    sent: Any
    arrived: Any
    loss: Loss | None = None


def changes(sent: Any, arrived: Any) -> Iterator[Change]:
    """Yield the innermost values that do not arrive as they were sent."""
    if sent is arrived:
        return
    if (members := _members(sent, arrived)) is not None:
        if isinstance(sent, OrderedDict) and list(map(_identity, sent)) != list(map(_identity, arrived)):
            yield Change("", sent, arrived, Loss.ORDER)
        for step, *pair in members:
            yield from (change._replace(path=step + change.path) for change in changes(*pair))
    elif (sent == arrived) is not True and not (_is_aware(sent) and _identity(sent) == _identity(arrived)):
        yield Change("", sent, arrived)
    elif isinstance(sent, Enum) and not isinstance(arrived, Enum):
        yield Change("", sent, arrived, Loss.ENUM)
    elif _has_zone(sent) and not _has_zone(arrived):
        yield Change("", sent, arrived, Loss.ZONE)


def first_difference(sent: Any, arrived: Any) -> Change | None:
    """Return the first value that does not arrive equal, if there is one."""
    return next((change for change in changes(sent, arrived) if change.loss is None), None)


def located(value: Any, location: Iterable[int | str]) -> tuple[str, Any]:
    """Follow indexes, keys and names of fields into a value, as far as it has them. Return the path, and its end."""
    path = ""
    for step in location:
        if isinstance(value, list | tuple) and isinstance(step, int) and step < len(value):
            path = f"{path}[{step}]"
            value = value[step]
        elif isinstance(value, dict) and step in value:
            path = path + ANY_KEY
            value = value[step]
        elif isinstance(step, str) and step in (field_names(value) or ()):
            path = f"{path}.{step}"
            value = getattr(value, step, None)
    return path, value


def field_names(value: Any) -> list[str] | None:
    """Return the names of the fields of a dataclass or a pydantic model, and None for anything else."""
    if is_dataclass(type(value)):
        return [member.name for member in fields(value) if member.init or member.compare]
    declared = getattr(type(value), "model_fields", None)
    return list(declared) if isinstance(declared, dict) else None


def _members(sent: Any, arrived: Any) -> list[tuple[str, Any, Any]] | None:
    """Pair the members of two containers of one kind, each with its step in a path."""
    if (names := field_names(sent)) is not None and type(sent) is type(arrived):
        pairs = [(f".{name}", getattr(sent, name, None), getattr(arrived, name, None)) for name in names]
        return [*pairs, ("", getattr(sent, "__pydantic_extra__", None), getattr(arrived, "__pydantic_extra__", None))]
    if isinstance(sent, list | tuple | deque) and type(sent) is type(arrived) and len(sent) == len(arrived):
        return [(f"[{index}]", *pair) for index, pair in enumerate(zip(sent, arrived, strict=True))]
    if not any(isinstance(sent, kind) and isinstance(arrived, kind) for kind in (dict, set | frozenset)):
        return None
    keys = {_identity(key): key for key in arrived}
    if len(sent) != len(arrived) or keys.keys() != set(map(_identity, sent)):
        return None
    pairs = [(ANY_KEY, key, keys[_identity(key)]) for key in sent]
    return pairs + [(ANY_KEY, sent[key], arrived[other]) for _, key, other in pairs if isinstance(sent, dict)]


def _identity(value: Any) -> Any:
    """In the hour that a zone repeats or skips, Python calls a time equal to none of another zone."""
    return (_EPOCH, value - _EPOCH) if _is_aware(value) else value


def _is_aware(value: Any) -> bool:
    return isinstance(value, datetime) and value.utcoffset() is not None


def _has_zone(value: Any) -> bool:
    """Whether the offset of a time depends on its date."""
    return _is_aware(value) and value.tzinfo.utcoffset(None) is None
