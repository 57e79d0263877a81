"""Collapse repeated sequences in a task's timeline or step list, so that a long loop fits on one screen."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

T = TypeVar("T")
ROUND_ITEMS_MAX: Final = 12
ROUNDS_MIN: Final = 4
"""The minimum number of loop iterations worth collapsing. The first and last iterations are always shown."""


@dataclass(frozen=True, slots=True)
class Repeats(Generic[T]):
    """A placeholder that shortens a task's displayed history. It hides `items`, which are `count` rounds of a loop."""

    items: Sequence[T]
    count: int

    def __str__(self) -> str:
        length = len(self.items) // self.count
        return f"… {self.count:,} more {'like this' if length == 1 else f'rounds like these {length}'}"


def folded(items: Sequence[T], likeness: Callable[[T], Hashable]) -> Iterator[T | Repeats[T]]:
    """Yield the items of a list, hiding the middle of each long repetition.

    For example, `A B A B ... A B` becomes `A B`, a `Repeats` placeholder, and `A B`. Items are compared by
    `likeness(item)`.
    """
    keys = list(map(likeness, items))
    start = 0
    while start < len(items):
        for length in range(1, ROUND_ITEMS_MAX + 1):
            if (rounds := _rounds(keys, start, length)) >= ROUNDS_MIN:
                last = start + (rounds - 1) * length
                yield from items[start : start + length]
                yield Repeats(items[start + length : last], rounds - 2)
                yield from items[last : last + length]
                start = last + length
                break
        else:
            yield items[start]
            start += 1


def _rounds(keys: Sequence[Hashable], start: int, length: int) -> int:
    end = start + length
    while end < len(keys) and keys[end] == keys[end - length]:
        end += 1
    return (end - start) // length
