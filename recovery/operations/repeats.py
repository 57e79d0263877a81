"""Fold what a loop has repeated, so that the story of a long task fits on a screen."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

T = TypeVar("T")
ROUND_ITEMS_MAX: Final = 12
ROUNDS_MIN: Final = 4
"""The first and the last round are shown, so fewer are not worth folding."""


@dataclass(frozen=True, slots=True)
class Repeats(Generic[T]):
    """Stands for `items`, which repeat the round before them `count` times."""

    items: Sequence[T]
    count: int

    def __str__(self) -> str:
        length = len(self.items) // self.count
        return f"… {self.count:,} more {'like this' if length == 1 else f'rounds like these {length}'}"


def folded(items: Sequence[T], likeness: Callable[[T], Hashable]) -> Iterator[T | Repeats[T]]:
    """Yield the items, with `Repeats` between the first and the last round of each loop.

    Items are alike if `likeness` returns the same for them.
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
