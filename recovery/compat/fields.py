"""Support for dataclass fields of the first release that were later renamed.

The old fields remain on the dataclasses, but are left out of the service's JSON.
"""

from __future__ import annotations

from dataclasses import field, fields, is_dataclass
from typing import Any

from recovery.compat.deprecation import warn


def former_field(*, kw_only: bool = True) -> Any:
    """Declare a deprecated dataclass field, such as the old name of a renamed field.

    The field is None unless it is set explicitly. `repr` and `==` ignore it.
    """
    return field(default=None, kw_only=kw_only, repr=False, compare=False, metadata={"former": True})


def current_fields(kind: Any) -> tuple[str, ...]:
    """Return the field names of a dataclass, except for those declared with `former_field`."""
    return tuple(member.name for member in fields(kind) if "former" not in member.metadata)


def current_dict(record: Any) -> Any:
    """Convert a dataclass to a dict like `dataclasses.asdict`, but without the fields declared with `former_field`."""
    if isinstance(record, tuple):
        return tuple(map(current_dict, record))
    if not is_dataclass(record):
        return record
    return {name: current_dict(getattr(record, name)) for name in current_fields(record)}


def join_backoff_names(backoff: Any) -> None:
    """Keep a Backoff's `first` and `cap` equal to their deprecated aliases, `first_seconds` and `cap_seconds`."""
    # `dataclasses.replace` passes both a field and its alias. The previous values are kept in `_joined`, to detect
    # which of the two was changed.
    for name, before in zip(("first", "cap"), backoff._joined or (None, None), strict=True):
        former = getattr(backoff, f"{name}_seconds")
        if former is not None and former != before:
            warn(f"Backoff({name}_seconds=)", f"Write Backoff({name}=).")
            object.__setattr__(backoff, name, former)
        object.__setattr__(backoff, f"{name}_seconds", getattr(backoff, name))
    object.__setattr__(backoff, "_joined", (backoff.first, backoff.cap))
