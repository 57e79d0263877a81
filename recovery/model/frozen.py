"""A frozen dataclass sets each field by a call, which a worker notices at thousands of tasks a second."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import field, fields, make_dataclass
from typing import Any, ParamSpec, TypeVar, cast

P = ParamSpec("P")
T = TypeVar("T")


def quick_maker(frozen: Callable[P, T]) -> Callable[P, T]:
    """Return a quicker way to call a frozen dataclass with slots. It fills a twin, whose class is then replaced."""

    def freeze(twin: Any) -> None:
        twin.__class__ = frozen

    same = [(it.name, it.type, field(default=it.default, kw_only=it.kw_only)) for it in fields(cast("Any", frozen))]
    return make_dataclass("Twin", same, namespace={"__post_init__": freeze}, slots=True, eq=False, repr=False)
