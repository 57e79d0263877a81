"""Threads that send or finish at the same time share a transaction."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, TypeVar

from recovery.repositories.public import BatchWork, Units
from recovery.storage.group_commit import GroupCommit

T = TypeVar("T")
R = TypeVar("R")
ROW_LOCK_SECONDS: Final = 0.1
"""How long calls that share a transaction wait for a row that one of them needs."""


class GroupCommits:
    """Has a group for each kind of work, which runs in the queue's own `units` for all principals."""

    def __init__(self, units: Callable[[], Units]) -> None:
        self._units = units
        self._groups: dict[BatchWork[Any, Any], GroupCommit[Any, Any]] = {}

    def __call__(self, work: BatchWork[T, R], item: T) -> R:
        """Run work for an item, alone or together with those of other threads."""
        group: GroupCommit[T, R] = self._groups.get(work) or self._groups.setdefault(work, self._new_group(work))
        return group(item)

    def _new_group(self, work: BatchWork[T, R]) -> GroupCommit[T, R]:
        def write(items: Sequence[T], row_lock_seconds: float | None) -> Sequence[R]:
            return self._units().write(
                lambda unit: work(unit, items), repeatable=True, row_lock_seconds=row_lock_seconds
            )

        return GroupCommit(lambda item: write([item], None)[0], lambda items: write(items, ROW_LOCK_SECONDS))
