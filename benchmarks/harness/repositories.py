"""`TaskRepository` as an application uses it: on an ordinary engine, with a transaction for each call."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import sqlalchemy as sa

from recovery import Claim, Settings, TaskRepository
from recovery.storage.backends import parse_url
from recovery.storage.backends.postgresql.poolers import stop_preparing_if_pooled

from .databases import LEASE_SECONDS, Tables


class RepositoryClient:
    """Claims and finishes tasks with the methods of `Queue`. Threads may share it."""

    def __init__(self, tables: Tables, threads: int = 1) -> None:
        self._settings = Settings(table_prefix=tables.prefix, lease_seconds=LEASE_SECONDS)
        self._engine = sa.create_engine(parse_url(tables.url), pool_size=threads)
        # An application has to do the same if `--url` names a pooler.
        sa.event.listen(self._engine, "connect", lambda driver, record: stop_preparing_if_pooled(driver, record.info))

    def claim(self, owner: str, queues: Sequence[str]) -> Claim | None:
        """Claim one task."""
        with self._engine.begin() as connection:
            return TaskRepository(connection, self._settings).claim(owner, queues)

    def claim_batch(self, owner: str, limit: int, queues: Sequence[str]) -> list[Claim]:
        """Claim several tasks."""
        with self._engine.begin() as connection:
            return TaskRepository(connection, self._settings).claim_batch(owner, limit, queues)

    def finish(self, claim: Claim, result: Any) -> None:
        """Finish one task."""
        with self._engine.begin() as connection:
            TaskRepository(connection, self._settings).finish(claim, result)

    def finish_and_claim(self, claim: Claim, result: Any, queues: Sequence[str]) -> Claim | None:
        """Finish one task, and claim the next."""
        with self._engine.begin() as connection:
            return TaskRepository(connection, self._settings).finish_and_claim(claim, result, queues)

    def finish_batch(self, items: Iterable[tuple[Claim, Any]]) -> None:
        """Finish several tasks."""
        with self._engine.begin() as connection:
            TaskRepository(connection, self._settings).finish_batch(items)

    def close(self) -> None:
        """Close the connections."""
        self._engine.dispose()
