"""Find the parts of a step's result that its annotation would read back with another value (clause 11.6).

This is more lenient than the comparison of arguments, because the function has run already. A conversion that the
annotation asks for, such as of a tuple to a list, is no other value.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Set
from datetime import date, datetime, time, timedelta
from enum import Enum
from typing import Any, Final

from recovery.model.encoding.comparison import ANY_KEY, field_names

_SEQUENCES: Final = (list, tuple, deque)
_SECOND: Final = timedelta(seconds=1)


def other_values(sent: Any, arrived: Any, path: str = "") -> Iterator[str]:
    """Yield the printable path of each part that has arrived as None, or in its own type with another value."""
    if sent is arrived:
        return
    if (pairs := _paired_members(sent, arrived)) is not None:
        for step, member, counterpart in pairs:
            yield from other_values(member, counterpart, path + step)
    elif arrived is None or _is_other_value(sent, arrived):
        yield path


def _paired_members(sent: Any, arrived: Any) -> list[tuple[str, Any, Any]] | None:
    """List each member with its step in a path and its counterpart. Return None if the values have no such pairs."""
    if isinstance(sent, _SEQUENCES) and isinstance(arrived, _SEQUENCES) and len(sent) == len(arrived):
        return [(f"[{index}]", *pair) for index, pair in enumerate(zip(sent, arrived, strict=True))]
    if isinstance(sent, Mapping) and isinstance(arrived, Mapping):
        if len(sent) == len(arrived) and sent.keys() != arrived.keys():  # The annotation has converted the keys.
            keys = zip(sent, arrived, strict=True)
            values = zip(sent.values(), arrived.values(), strict=True)
            return [(ANY_KEY, *pair) for pair in (*keys, *values)]
        return [(ANY_KEY, member, arrived.get(key)) for key, member in sent.items()]
    if field_names(sent) is None or field_names(arrived) is None:
        return None
    names = field_names(sent) or ()
    pairs = [(f".{name}", getattr(sent, name, None), getattr(arrived, name, None)) for name in names]
    extra_fields = [getattr(model, "__pydantic_extra__", None) or {} for model in (sent, arrived)]
    return [*pairs, ("", extra_fields[0], extra_fields[1])]


def _is_other_value(sent: Any, arrived: Any) -> bool:
    if isinstance(sent, _SEQUENCES) and isinstance(arrived, _SEQUENCES):
        return len(sent) != len(arrived)
    if isinstance(sent, Set) and isinstance(arrived, Set):
        return _has_other_members(sent, arrived)
    if type(sent) is not type(arrived):
        return False
    if not isinstance(sent, Enum) and not _compares_values(type(sent)):
        return False
    if isinstance(sent, datetime | time | timedelta):
        return not _is_within_a_second(sent, arrived)
    try:
        return (sent == arrived) is False  # The comparison of arrays gives another array, which says nothing.
    except Exception:  # noqa: BLE001 - a class may compare in any way
        return False


def _compares_values(kind: type) -> bool:
    return any("__eq__" in vars(base) for base in kind.__mro__ if base is not object)


def _has_other_members(sent: Set[Any], arrived: Set[Any]) -> bool:
    """Return whether a set has lost or gained members, or one of its own type has come instead of one."""
    # A conversion may merge members, as "7" and 7 in a `set[int]`.
    is_converted = bool(sent and arrived) and set(map(type, sent)) != set(map(type, arrived))
    if len(sent) != len(arrived) and not is_converted:
        return True
    new = arrived - sent
    new_types = {type(member) for member in new}
    replaced = (member for member in sent - arrived if type(member) in new_types)
    return any(all(any(other_values(member, other, "[]")) for other in new) for member in replaced)


def _is_within_a_second(sent: Any, arrived: Any) -> bool:
    if isinstance(sent, time):
        sent = datetime.combine(date(2000, 1, 1), sent)
        arrived = datetime.combine(date(2000, 1, 1), arrived)
    if isinstance(sent, datetime) and sent.utcoffset() is None:  # A serializer may name its zone, as with "Z".
        arrived = arrived.replace(tzinfo=None)
    elif isinstance(sent, datetime) and arrived.utcoffset() is None:
        return False
    return bool(abs(sent - arrived) < _SECOND)
