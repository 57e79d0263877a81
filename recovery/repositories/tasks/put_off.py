"""Tasks that workers have put off in a pause, and how `unpause` reaches them and their workers (clause 4.17)."""

from __future__ import annotations

from collections.abc import Sequence

import sqlalchemy as sa

from recovery.model import states
from recovery.model.exchange import Unpauses
from recovery.repositories.base import Repository
from recovery.repositories.entries import TASK, UNPAUSE, Kind
from recovery.repositories.rows import TaskRow
from recovery.storage.backends.sql import is_any
from recovery.storage.clock import NOW, NOW_ONCE
from recovery.storage.schema import Tables, in_state


class PutOffRepository(Repository):
    """Frees tasks that were put off, and counts the calls of `unpause`, which paused workers watch."""

    def count_unpause(self, queue: str, by: str | None) -> None:
        """Tell the queue's workers to end their pauses."""
        journal = self.tables.journal
        key = {"number": 0, "subject": UNPAUSE + queue, "fence": 0}
        entry = {"owner": by or "", "reason": "", "claimed_at": NOW, "ended_at": NOW}
        self.execute(self.backend.insert_new(journal, *key).values(**key, **entry, attempt=0))
        self.execute(sa.update(journal).filter_by(**key).values(**entry, attempt=journal.c.attempt + 1))

    def free(self, queue: str) -> bool:
        """Make the tasks that pauses have put off in a queue claimable. Return False if there were none."""
        tasks = self.tables.tasks
        numbers = sa.select(tasks.c.number).where(
            is_put_off(self.tables, Kind.FUNCTION_PAUSED), tasks.c.queue == queue, tasks.c.available_at > NOW_ONCE
        )
        locked = numbers.with_for_update(key_share=True, skip_locked=True).correlate(None).scalar_subquery()
        # The time at which each was put off keeps them in order.
        update = sa.update(tasks).where(is_any(tasks.c.number, locked)).values(available_at=tasks.c.claimed_at)
        return self.execute(update).rowcount > 0

    def unpauses(self, queues: Sequence[str]) -> tuple[Unpauses, ...]:
        """Return how often each queue was unpaused."""
        journal = self.tables.journal
        is_wanted = journal.c.subject.in_([UNPAUSE + queue for queue in queues])
        rows = self.execute(sa.select(journal.c.subject, journal.c.attempt).where(journal.c.number == 0, is_wanted))
        counts = {row.subject: row.attempt for row in rows}
        return tuple(Unpauses(queue, counts.get(UNPAUSE + queue, 0)) for queue in queues)

    def forget_previous(self, rows: Sequence[TaskRow]) -> None:
        """For locked tasks that are put off again, delete the entry of the last time. A pause can last for days."""
        journal = self.tables.journal
        previous = sa.delete(journal).where(
            journal.c.number == sa.bindparam("task"),
            journal.c.subject == TASK,
            journal.c.fence == sa.bindparam("previous_fence"),
            journal.c.kind == Kind.FUNCTION_PAUSED.value,
        )
        self.connection.execute(previous, [{"task": row.number, "previous_fence": row.fence - 1} for row in rows])


def of_last_attempt(tables: Tables, column: str) -> sa.ScalarSelect[str]:
    """Select a column of the journal entry that says how the last claim on a pending task ended."""
    tasks = tables.tasks
    journal = tables.journal
    is_last = (journal.c.number == tasks.c.number, journal.c.subject == TASK, journal.c.fence == tasks.c.fence)
    return sa.select(journal.c[column]).where(*is_last).limit(1).scalar_subquery()


def is_put_off(tables: Tables, kind: str) -> sa.ColumnElement[bool]:
    """Whether a task is pending because its last worker gave it back for this reason, without running it."""
    was_given_back = in_state(tables.tasks, states.PENDING) & tables.tasks.c.last_error.is_not(None)
    return was_given_back & (of_last_attempt(tables, "kind") == str(kind))
