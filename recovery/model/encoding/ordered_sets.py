"""Sets that iterate in the same order in each process, as a replay needs (clause 11.6)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from recovery.model.encoding.values import as_json

_OPERATORS: Final = [f"__{side}{name}__" for name in ("or", "and", "sub", "xor") for side in ("", "r")]
_METHODS: Final = ("copy", "union", "intersection", "difference", "symmetric_difference")


class _InOrder:
    """Iterates in the order of the stored JSON, and then over later members by their `repr`."""

    ranks: dict[str, int] = {}  # noqa: RUF012 - each instance gets its own

    def __iter__(self) -> Iterator[Any]:
        def rank(member: object) -> tuple[int, str]:
            return self.ranks.get(repr(as_json(member, "result")), len(self.ranks)), repr(member)

        return iter(sorted(super().__iter__(), key=rank))  # type: ignore[misc]

    def __repr__(self) -> str:
        return f"{{{repr([*self])[1:-1]}}}" if self else "set()"


class StableSet(_InOrder, set[Any]):
    """A `set` in a step's result. The sets that its methods return keep that order too."""

    def pop(self) -> Any:
        """Remove and return the first member."""
        for member in self:
            self.remove(member)
            return member
        return super().pop()


class StableFrozenSet(_InOrder, frozenset[Any]):
    """The same for a `frozenset`."""


def in_stored_order(members: set[Any] | frozenset[Any], plain: Iterable[object]) -> Any:
    """Return an equal set that iterates in the order of its JSON."""
    return _ranked(members, {repr(item): rank for rank, item in enumerate(plain)})


def _ranked(members: set[Any] | frozenset[Any], ranks: dict[str, int]) -> Any:
    ordered = StableSet(members) if isinstance(members, set) else StableFrozenSet(members)
    ordered.ranks = ranks
    return ordered


def _keeping_order(name: str) -> Callable[..., Any]:
    def method(self: _InOrder, *others: object) -> Any:
        result = getattr(super(_InOrder, self), name)(*others)
        return result if result is NotImplemented else _ranked(result, self.ranks)

    return method


for _name in (*_OPERATORS, *_METHODS):
    setattr(_InOrder, _name, _keeping_order(_name))
