"""Record what a step changes in the dicts and lists that it is given, and restore that in a replay (clause 11.37).

Changes are JSON. `digests` identifies each input that they refer to, as it was before the step. `containers` has an
input's name, a container's position among that input's parts, and the container's new members. A member is the position
of a part of the same input, `["part", input, position]`, or the name of a type with the content of a new value.
"""

from __future__ import annotations

import json
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping
from datetime import date, datetime
from decimal import Decimal
from enum import Enum, EnumType
from functools import partial
from itertools import chain
from types import CellType, NoneType
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from recovery.model.encoding.canonical import content_hash
from recovery.model.encoding.comparison import field_names, is_mapped
from recovery.model.messages import Claim
from recovery.model.secrets import Secrets, is_secret, masked_urls
from recovery.model.workflows.once_arguments import contents_of

_DICTS: Final = (dict, defaultdict, OrderedDict, Counter)
_SCALARS: Final[dict[type, Callable[[str], object]]] = {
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
_PARSERS: Final = {kind.__name__: parse for kind, parse in _SCALARS.items()}


class _Unstorable(Exception):
    """Raised for a change that a replay could not restore."""


class _Input:
    """All parts of one value, in an order that is the same in each run, with the members that each has now."""

    def __init__(self, value: object) -> None:
        self.parts: list[Any] = [value]
        self._members: dict[int, list[Any]] = {}
        seen = set()
        for position, part in enumerate(self.parts):  # The list grows during the loop.
            if id(part) not in seen and (members := _members_of(part)) is not None:
                seen.add(id(part))
                self._members[position] = members
                if isinstance(part, dict):
                    self.parts += chain.from_iterable(sorted(_pairs(members), key=lambda pair: _text_of(pair[0])))
                elif not isinstance(part, set):
                    self.parts += members

    def digest(self) -> str:
        """Hash the parts, so that a replay can tell whether their positions mean the same."""
        sizes = [len(members) for members in self._members.values()]
        return content_hash(ascii([sizes, *map(_text_of, self.parts)]))[:16]

    def changed_positions(self) -> list[int]:
        """Return the positions of the parts whose members have changed since."""
        return [at for at, before in self._members.items() if not _are_same(before, _members_of(self.parts[at]) or [])]


class Snapshot:
    """A step's inputs, by name, as they are before its function runs. Rows and other objects are not read."""

    def __init__(self, inputs: Mapping[str, object]) -> None:
        self._inputs = {name: _Input(value) for name, value in inputs.items()}
        self._positions: dict[str, dict[int, int]] = {}
        self._used: set[str] = set()
        self._new_texts: list[str] = []

    def has_changed(self) -> bool:
        """Return whether anything in the inputs has changed since."""
        return any(each.changed_positions() for each in self._inputs.values())

    def changes(self, bytes_max: int, secrets: Secrets) -> str | None:
        """Encode the changes. Return None if they are too large, add a secret, or a replay could not restore them."""
        for name, each in self._inputs.items():
            self._positions[name] = {id(part): at for at, part in enumerate(each.parts)}
        try:
            changed = ((name, at) for name, each in self._inputs.items() for at in each.changed_positions())
            containers = [self._encoded_container(name, at) for name, at in changed]
        except (_Unstorable, RecursionError):
            return None
        if any(masked_urls(secrets.masked(text)) != text for text in self._new_texts):
            return None
        digests = {name: self._inputs[name].digest() for name in sorted(self._used)}
        text = json.dumps({"digests": digests, "containers": containers}, separators=(",", ":"))
        return text if len(text) <= bytes_max else None

    def restore(self, changes: str) -> bool:
        """Make the stored changes in place. Return False instead if the inputs are not as they were then."""
        stored = json.loads(changes)
        digests = {name: each.digest() for name, each in self._inputs.items() if name in stored["digests"]}
        if digests != stored["digests"]:
            return False
        try:
            contents = [
                [self._decoded(member, name) for member in encoded] for name, _, encoded in stored["containers"]
            ]
        except _Unstorable:  # A deploy has renamed an enum, or its member.
            return False
        for (name, position, _), members in zip(stored["containers"], contents, strict=True):
            _fill(self._inputs[name].parts[position], members)
        return True

    def _encoded_container(self, name: str, position: int) -> list[object]:
        container = self._inputs[name].parts[position]
        if type(container) not in (*_DICTS, list, CellType):
            raise _Unstorable
        self._used.add(name)
        return [name, position, self._encoded_members(container, name)]

    def _encoded_members(self, container: object, name: str) -> list[object]:
        members = _members_of(container) or []
        for key, value in _pairs(members) if isinstance(container, dict) else ():
            if id(value) not in self._positions[name] and is_secret(key, value):
                raise _Unstorable
        return [self._encoded(member, name) for member in members]

    def _encoded(self, value: Any, name: str) -> object:
        # What was there before is only referred to. It keeps its identity, and a decrypted argument is not stored.
        if id(value) in self._positions[name]:
            return self._positions[name][id(value)]
        kind = type(value)
        if kind in _SCALARS and repr(_SCALARS[kind](str(value))) == repr(value):
            self._new_texts.append(str(value))
            return [kind.__name__, str(value)]
        if kind is datetime and type(value.tzinfo) is ZoneInfo and value.tzinfo.key:
            return ["zoned", value.replace(tzinfo=None).isoformat(), value.fold, value.tzinfo.key]
        if isinstance(value, Enum) and _enum_member(kind.__module__, kind.__qualname__, value.name) is value:
            return ["enum", kind.__module__, kind.__qualname__, value.name]
        for other, positions in self._positions.items():
            if id(value) in positions:
                self._used.add(other)
                return ["part", other, positions[id(value)]]
        if kind not in (dict, list, tuple):
            raise _Unstorable
        return [kind.__name__, self._encoded_members(value, name)]

    def _decoded(self, encoded: Any, name: str) -> object:
        match encoded:
            case int(position):
                return self._inputs[name].parts[position]
            case ["part", other, position]:
                return self._inputs[other].parts[position]
            case ["zoned", text, fold, zone]:
                return datetime.fromisoformat(text).replace(fold=fold, tzinfo=ZoneInfo(zone))
            case ["enum", module, kind, member]:
                return _enum_member(module, kind, member)
            case [kind, str(text)]:
                return _PARSERS[kind](text)
        kind, content = encoded
        members = [self._decoded(member, name) for member in content]
        return dict(_pairs(members)) if kind == "dict" else tuple(members) if kind == "tuple" else members


def _enum_member(module: str, name: str, member: str) -> Enum:
    """Find a member of an enum. Stored names never cause an import."""
    kind = getattr(sys.modules.get(module), name, None)
    if not (isinstance(kind, EnumType) and member in kind.__members__):
        raise _Unstorable
    found: Enum = kind[member]
    return found


def _members_of(part: Any) -> list[Any] | None:
    """List what a container, a model or a closure's variable holds, with a dict's keys and values in turn."""
    kind = type(part)
    if kind in _SCALARS or kind is Claim or is_mapped(kind):  # A renewal changes a claim.
        return None
    if kind is CellType:
        return [contents_of(part)]
    if issubclass(kind, dict):
        return list(chain.from_iterable(list(part.items())))
    if issubclass(kind, list | tuple | set | deque):
        return list(part)
    if names := field_names(part):
        read = vars(part).get if hasattr(part, "__dict__") else partial(getattr, part)  # It may have slots.
        return [read(name, None) for name in names]
    return None


def _fill(container: Any, members: list[object]) -> None:
    if type(container) is CellType:
        (container.cell_contents,) = members
    elif type(container) is list:
        container[:] = members
    else:
        container.clear()
        for key, value in _pairs(members):
            container[key] = value


def _pairs(members: list[Any]) -> list[tuple[Any, Any]]:
    return list(zip(members[::2], members[1::2], strict=True))


def _text_of(part: object) -> str:
    return repr(part) if type(part) in _SCALARS else ""


def _are_same(before: list[object], after: list[object]) -> bool:
    return len(before) == len(after) and all(
        old is new or (type(old) in _SCALARS and repr(old) == _text_of(new))
        for old, new in zip(before, after, strict=True)
    )
