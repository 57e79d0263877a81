"""What all methods share."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeVar

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope
from recovery.model.validation import BATCH_MAX
from recovery.repositories import OutboxRepository, TaskRepository, TokenRepository, WorkerRepository
from recovery.storage.settings import Settings
from recovery.storage.transactions import Savepoints, Transactions

R = TypeVar("R")


class MethodsBase:
    """The settings, what runs a transaction, and the repositories."""

    settings: Settings
    _runner: Transactions | Savepoints

    def _tasks(self, connection: sa.Connection) -> TaskRepository:
        return TaskRepository(connection, self.settings)

    def _outbox(self, connection: sa.Connection) -> OutboxRepository:
        return OutboxRepository(connection, self.settings)

    def _tokens(self, connection: sa.Connection) -> TokenRepository:
        return TokenRepository(connection, self.settings)

    def _workers(self, connection: sa.Connection) -> WorkerRepository:
        return WorkerRepository(connection, self.settings)


def limited(items: Iterable[R], field: str) -> Iterator[R]:
    """Yield the items of a batch. Raises InvalidEnvelope for more than 10,000."""
    try:
        iterator = iter(items)
    except TypeError as error:
        raise InvalidEnvelope(f"{field} must be a list or another iterable.", field=field) from error
    for index, item in enumerate(iterator):
        if index == BATCH_MAX:
            raise InvalidEnvelope(f"{field} must have at most {BATCH_MAX} items.", field=field, limit=BATCH_MAX)
        yield item
