"""Finish what a cancellation began, and mend what a killed process or an earlier release has left undone."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import sqlalchemy as sa

from recovery.repositories.callers import CallerRepository
from recovery.repositories.cancellations import CancellationRepository
from recovery.repositories.keys import KeyRepository
from recovery.repositories.tasks import TaskRepository
from recovery.storage.settings import Settings
from recovery.storage.transactions import Savepoints, Transactions

CALLERS_MAX: Final = 100
"""Of one transaction."""


def sweep(transactions: Transactions, settings: Settings) -> None:
    """Cancel open calls whose caller has ended, wake suspended tasks that have no open call, and pass on keys."""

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
    _pass_keys(transactions, settings)


def _pass_keys(transactions: Transactions, settings: Settings) -> None:
    def pass_keys(connection: sa.Connection) -> None:
        TaskRepository(connection, settings).pass_keys(names[:CALLERS_MAX])

    names = transactions.read(lambda connection: KeyRepository(connection, settings).abandoned(), by_index=True)
    while names:
        transactions.write(pass_keys, repeatable=True)
        names = names[CALLERS_MAX:]


def cancel_calls(runner: Transactions | Savepoints, settings: Settings, callers: Sequence[int], by: str | None) -> None:
    """Cancel the open calls of tasks that have ended, and theirs."""

    def cancel(connection: sa.Connection) -> list[int]:
        return CancellationRepository(connection, settings).cancel_calls(callers[:CALLERS_MAX], by)

    while callers:
        callers = [*runner.write(cancel), *callers[CALLERS_MAX:]]
