"""Helpers for frozen dataclasses."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import field, fields, make_dataclass
from typing import Any, ParamSpec, TypeVar, cast

P = ParamSpec("P")
T = TypeVar("T")


def quick_maker(frozen: Callable[P, T]) -> Callable[P, T]:
    """Return a faster constructor for a frozen dataclass with slots.

    The usual one makes a call for each field, which matters at thousands of tasks a second. This one fills in a mutable
    twin, and then changes its class.
    """

    def freeze(twin: Any) -> None:
        twin.__class__ = frozen

    same = [(it.name, it.type, field(default=it.default, kw_only=it.kw_only)) for it in fields(cast("Any", frozen))]
    return make_dataclass("Twin", same, namespace={"__post_init__": freeze}, slots=True, eq=False, repr=False)


def set_fields(record: object, **values: object) -> None:
    """Change a frozen record in place: in `__post_init__`, or to update the claim that a handler already holds."""
    for name, value in values.items():
        object.__setattr__(record, name, value)
