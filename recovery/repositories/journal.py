"""`JournalRepository`, the public API for reading the history of a task."""

from __future__ import annotations

from recovery.model.messages import Transition
from recovery.repositories.async_base import AsyncRepositoryBase, awaited
from recovery.repositories.base_classes import RepositoryBase
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.queries import as_task
from recovery.repositories.sql.tasks.history import history_of
from recovery.repositories.sql.unit import Unit


class JournalRepository(RepositoryBase):
    """Reads the history of tasks in your transaction."""

    def of(self, task_id: str) -> list[Transition]:
        """Return the state changes of a task and its reply, oldest first. The list is empty for an unknown id."""

        def read(unit: Unit) -> list[Transition]:
            row = LookupSql(unit).stored(task_id)
            return [] if row is None else list(history_of(unit, row, as_task(row)).timeline())

        return self._units.read(read, by_index=True)


class AsyncJournalRepository(AsyncRepositoryBase):
    """The asyncio version of `JournalRepository`."""

    _sync_class = JournalRepository

    of = awaited(JournalRepository.of)
