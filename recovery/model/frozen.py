"""Helpers for frozen dataclasses."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import field, fields, make_dataclass
from typing import Any, ParamSpec, TypeVar, cast

P = ParamSpec("P")
T = TypeVar("T")


def fast_constructor(frozen: Callable[P, T]) -> Callable[P, T]:
    """Return a function that creates instances of a frozen, slotted dataclass faster than calling the class does."""

    # The generated `__init__` calls `object.__setattr__` for each field, which is noticeable at thousands of tasks per
    # second. Instead, create a mutable object with the same fields, and then change its class.
    def freeze(twin: Any) -> None:
        twin.__class__ = frozen

    twin_fields = [
        (original.name, original.type, field(default=original.default, kw_only=original.kw_only))
        for original in fields(cast("Any", frozen))
    ]
    return make_dataclass("Twin", twin_fields, namespace={"__post_init__": freeze}, slots=True, eq=False, repr=False)


def set_fields(record: object, **values: object) -> None:
    """Set fields of a frozen dataclass instance in place, for example in `__post_init__`."""
    for name, value in values.items():
        object.__setattr__(record, name, value)
