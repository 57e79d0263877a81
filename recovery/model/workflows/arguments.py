"""The function of a `once` step: its name, a hash of the arguments that are JSON, and its value as JSON."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from types import CellType, ModuleType
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.encoding.canonical import canonical_json, content_hash
from recovery.model.encoding.conversion import Conversion
from recovery.model.messages import Claim
from recovery.model.validation import JSON_BYTES_MAX, JSON_DEPTH_MAX, JSON_VALUES_MAX, KEY_BYTES_MAX, encoded_json

INCOMPLETE: Final = "?"
"""The end of a hash that leaves something out, so that equal hashes do not prove equal arguments."""
HASH_CHARACTERS: Final = 32
SECOND: Final = "/"
"""Stands before and after the second hash."""


def function_name(function: object) -> str:
    """Return only the last part of the name, so that a function can move to another module or class."""
    while isinstance(function, partial):
        function = function.func
    name = str(getattr(function, "__name__", type(function).__name__))
    return name.encode(errors="replace")[:KEY_BYTES_MAX].decode(errors="ignore")


def hash_arguments(call: partial[Any]) -> str:
    """Return the hash of a function's arguments. Call it before the function, which may change them.

    If there are rows of SQLAlchemy among them, a second hash stands inside the first, which has them by their identity.
    Earlier releases read only the start and the end.
    """
    values = {str(place): value for place, value in (*enumerate(call.args), *call.keywords.items())}
    owner = getattr(call.func, "__self__", None)
    with_owner = values if _identity_of(owner) is None else values | {"": owner}
    conversions = {place: _RowsByIdentity("argument", JSON_VALUES_MAX) for place in with_owner}
    texts = by_identity = {place: _encoded(value, conversions[place]) for place, value in with_owner.items()}
    if has_rows := any(conversion.has_rows for conversion in conversions.values()):
        texts = {place: _encoded(value, Conversion("argument", JSON_VALUES_MAX)) for place, value in values.items()}
    first = _hashed(texts, is_complete=None not in texts.values() if texts else not _hidden_state(call.func))
    if not has_rows:
        return first
    second = _hashed(by_identity, is_complete=None not in by_identity.values())
    return f"{first[:HASH_CHARACTERS]}{SECOND}{second}{SECOND}{first[HASH_CHARACTERS:]}"


def hashes_in(arguments: str) -> list[str]:
    """Return the first hash and, if there is one, the second."""
    start, *others = arguments.split(SECOND)
    return [start + others[1], others[0]] if len(others) == 2 else [arguments]


def comparable(stored: str | None, current: str) -> tuple[str | None, str]:
    """Return the best hash that a stored step and a current one both have."""
    if stored is None:
        return None, hashes_in(current)[0]
    return list(zip(hashes_in(stored), hashes_in(current), strict=False))[-1]


def differ(stored: str | None, current: str | None) -> bool:
    """Whether two hashes prove that the arguments are different."""
    if stored is None or current is None:
        return False
    before, now = comparable(stored, current)
    return str(before)[:HASH_CHARACTERS] != now[:HASH_CHARACTERS]


def is_complete(arguments: str | None) -> bool:
    """Whether a hash covers all that the function was given."""
    return arguments is not None and not arguments.endswith(INCOMPLETE)


@dataclass(frozen=True, slots=True, eq=False)
class Subject:
    """Which function a `once` calls in this run, and the objects from which it can know what to act on."""

    code: object
    objects: Sequence[object]

    @classmethod
    def of(cls, call: partial[Any]) -> Subject:
        """An argument that cannot be compared never counts as the same: it may have been changed in place."""
        function = inspect.unwrap(call.func) if inspect.isfunction(call.func) else call.func
        code = getattr(function, "__code__", None)
        return cls(id(code) if code else None, [object()] if call.args or call.keywords else _hidden_state(call.func))

    def may_differ_from(self, other: Subject) -> bool:
        """Whether the same function may act on something else in another step."""
        return list(map(id, self.objects)) != list(map(id, other.objects))


def as_json(value: object, field: str) -> Any:
    """Return a value whose models, dates, UUIDs, sets and tuples have the form that they have in a dataclass."""
    return Conversion(field, JSON_VALUES_MAX).plain(value, JSON_DEPTH_MAX, in_dataclass=True)


def type_name(value: object) -> str:
    """Name the type of a value and, in a list or a dict, that of the first member which has no form in JSON."""
    name = type(value).__name__
    plain = (str, int, float, bool, type(None), list, dict)
    try:
        level = [as_json(value, "value")]
    except InvalidEnvelope:
        return name
    for _ in range(JSON_DEPTH_MAX):
        if (odd := next((type(member) for member in level if type(member) not in plain), None)) is not None:
            return name if odd is type(value) else f"{name} (with {odd.__name__} in it)"
        inner = (each.values() if type(each) is dict else each for each in level if type(each) in (list, dict))
        level = list(islice(chain.from_iterable(inner), JSON_VALUES_MAX))
    return name


class _RowsByIdentity(Conversion):
    """Replaces each stored row of SQLAlchemy by its table and its primary key."""

    has_rows = False

    def plain(self, value: Any, levels: int, *, in_dataclass: bool = False) -> Any:
        if (identity := _identity_of(value)) is not None:
            self.has_rows = True
            value = identity
        return super().plain(value, levels, in_dataclass=in_dataclass)


def _identity_of(value: object) -> dict[str, Any] | None:
    if not hasattr(type(value), "_sa_class_manager"):
        return None
    state = getattr(value, "_sa_instance_state", None)
    if state is None or state.key is None:
        return None
    model, key, shard = state.key
    table = str.__str__(getattr(state.mapper.base_mapper.local_table, "fullname", model.__name__))  # Not a subclass.
    return {"recovery:row": [table, [part.hex() if type(part) is bytes else part for part in key], shard]}


def _hashed(texts: dict[str, str | None], *, is_complete: bool) -> str:
    return content_hash(canonical_json(texts))[:HASH_CHARACTERS] + ("" if is_complete else INCOMPLETE)


def _encoded(value: object, conversion: Conversion) -> str | None:
    if type(value) is Claim:  # Its fence and its lease differ in each run.
        value = value.idempotency_key
    try:
        plain = conversion.plain(value, JSON_DEPTH_MAX, in_dataclass=True)
        return encoded_json(plain, "argument", 64 * JSON_BYTES_MAX)
    except InvalidEnvelope:
        return None


def _hidden_state(function: Callable[..., Any]) -> list[object]:
    """Return that from which a function without arguments can know what to act on: closure, defaults, or object."""
    function = function if inspect.ismethod(function) else inspect.unwrap(function)
    if inspect.isfunction(function):
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        return [*map(contents_of, function.__closure__ or ()), *defaults]
    owner = getattr(function, "__self__", function)
    return [] if owner is None or isinstance(owner, ModuleType | type) else [owner]


def contents_of(cell: CellType) -> object:
    """Return a variable of a closure, or None if it has no value yet."""
    try:
        return cell.cell_contents
    except ValueError:
        return None
