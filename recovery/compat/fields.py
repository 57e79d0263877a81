"""Fields of 905cba8 that later releases renamed. They stay in the records, and out of the service's JSON."""

from __future__ import annotations

from dataclasses import field, fields, is_dataclass
from typing import Any

from recovery.compat.deprecation import warn


def former_field(*, kw_only: bool = True) -> Any:
    """Declare such a field. The library fills it in."""
    return field(default=None, kw_only=kw_only, repr=False, compare=False, metadata={"former": True})


def current_fields(kind: Any) -> tuple[str, ...]:
    """Return the names of the fields of a dataclass, without the former ones."""
    return tuple(member.name for member in fields(kind) if "former" not in member.metadata)


def current_dict(record: Any) -> Any:
    """Like `dataclasses.asdict`, without the former fields."""
    if isinstance(record, tuple):
        return tuple(map(current_dict, record))
    if not is_dataclass(record):
        return record
    return {name: current_dict(getattr(record, name)) for name in current_fields(record)}


def join_backoff_names(backoff: Any) -> None:
    """Give `first` and `first_seconds` the same value, and `cap` and `cap_seconds`.

    `dataclasses.replace` passes both names. `_joined` has the values before, and so shows which name was changed.
    """
    for name, before in zip(("first", "cap"), backoff._joined or (None, None), strict=True):
        former = getattr(backoff, f"{name}_seconds")
        if former is not None and former != before:
            warn(f"Backoff({name}_seconds=)", f"Write Backoff({name}=).")
            object.__setattr__(backoff, name, former)
        object.__setattr__(backoff, f"{name}_seconds", getattr(backoff, name))
    object.__setattr__(backoff, "_joined", (backoff.first, backoff.cap))
