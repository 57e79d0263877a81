"""Finish what a cancellation began, and mend what a killed process or an earlier release has left undone."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

import sqlalchemy as sa

from recovery.repositories import CallerRepository, EndingRepository, KeyRepository, Unit
from recovery.repositories.public import Units
from recovery.repositories.tasks.cancellations import CALLERS_MAX, cancel_calls
from recovery.storage.settings import Settings
from recovery.storage.transactions import Transactions, Work

T = TypeVar("T")


def sweep(transactions: Transactions, settings: Settings) -> None:
    """Cancel open calls whose caller has ended, wake suspended tasks that have no open call, and pass on keys."""

    def callers(connection: sa.Connection) -> CallerRepository:
        return CallerRepository(Unit(connection, settings))

    def in_batches(find: Work[Sequence[T]], mend: Callable[[Sequence[T], sa.Connection], None]) -> None:
        overlooked = transactions.read(find, by_index=True)
        for first in range(0, len(overlooked), CALLERS_MAX):
            transactions.write(partial(mend, overlooked[first : first + CALLERS_MAX]), repeatable=True)

    ended = transactions.read(lambda connection: callers(connection).ended_with_open_calls(), by_index=True)
    cancel_calls(Units(transactions, settings), ended, None)
    in_batches(
        lambda connection: callers(connection).suspended_without_calls(),
        lambda numbers, connection: callers(connection).wake(numbers),
    )
    in_batches(
        lambda connection: KeyRepository(Unit(connection, settings)).abandoned(),
        lambda names, connection: EndingRepository(Unit(connection, settings)).pass_keys(names),
    )
