"""Finish what a cancellation began, and mend what a killed process or an earlier release has left undone."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import sqlalchemy as sa

from recovery.repositories.callers import CallerRepository
from recovery.repositories.cancellations import CancellationRepository
from recovery.storage.settings import Settings
from recovery.storage.transactions import Savepoints, Transactions

CALLERS_MAX: Final = 100
"""Of one transaction."""


def sweep(transactions: Transactions, settings: Settings) -> None:
    """Cancel open calls whose caller has ended, and wake suspended tasks that have no open call."""

    def callers(connection: sa.Connection) -> CallerRepository:
        return CallerRepository(connection, settings)

    def wake(connection: sa.Connection) -> None:
        callers(connection).wake(forgotten[:CALLERS_MAX])

    ended = transactions.read(lambda connection: callers(connection).ended_with_open_calls(), by_index=True)
    cancel_calls(transactions, settings, ended, None)
    forgotten = transactions.read(lambda connection: callers(connection).suspended_without_calls(), by_index=True)
    while forgotten:
        transactions.write(wake, repeatable=True)
        forgotten = forgotten[CALLERS_MAX:]


def cancel_calls(runner: Transactions | Savepoints, settings: Settings, callers: Sequence[int], by: str | None) -> None:
    """Cancel the open calls of tasks that have ended, and theirs."""

    def cancel(connection: sa.Connection) -> list[int]:
        return CancellationRepository(connection, settings).cancel_calls(callers[:CALLERS_MAX], by)

    while callers:
        callers = [*runner.write(cancel), *callers[CALLERS_MAX:]]
