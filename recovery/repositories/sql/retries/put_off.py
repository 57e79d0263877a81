"""Track the tasks that workers put off while they have paused a function (clauses 4.16, 4.17 and 4.46).

`queue.unpause()` makes these tasks claimable again.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

import sqlalchemy as sa

from recovery.model import states
from recovery.model.encoding.canonical import canonical_json
from recovery.model.exchange import Declined, Unpauses
from recovery.model.validation import safe_text
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import TASK, UNPAUSE, UNPAUSED, EntryKind, TimedEntryRow, of_last_attempt
from recovery.repositories.sql.rows import TaskRow
from recovery.storage.backends.sql import is_any
from recovery.storage.clock import NOW, NOW_ONCE
from recovery.storage.schema import Tables, in_state


class PutOffSql(Sql):
    """Ends the pauses that workers have begun, and frees the tasks that those have put off."""

    def count_unpause(self, queue: str, by: str | None) -> None:
        """Tell a queue's workers to end their own pauses, by incrementing a counter that they poll."""
        self._count({"number": 0, "subject": UNPAUSE + queue, "fence": 0}, by, None)

    def record_unpause(self, queue: str, tenant: str | None, by: str | None, why: str | None) -> None:
        """Record who has ended a pause of a queue or of a tenant, and why, in place of the previous record."""
        self._count(_unpause_key(queue, tenant), by, why)

    def _count(self, key: dict[str, int | str], by: str | None, why: str | None) -> None:
        journal = self.tables.journal
        entry = {"owner": by or "", "reason": safe_text(why or ""), "claimed_at": NOW, "ended_at": NOW}
        self.execute(self.backend.insert_new(journal, *key).values(**key, **entry, attempt=0))
        self.execute(sa.update(journal).filter_by(**key).values(**entry, attempt=journal.c.attempt + 1))

    def last_unpause(self, queue: str, tenant: str | None) -> TimedEntryRow | None:
        """Return the entry that says who last unpaused a queue, or one of its tenants, and why."""
        return self.fetch_first(TimedEntryRow, sa.select(self.tables.journal).filter_by(**_unpause_key(queue, tenant)))

    def free(self, queue: str) -> bool:
        """Make tasks claimable now if they were postponed because their function kept failing.

        Return whether the queue had any such tasks.
        """
        tasks = self.tables.tasks
        numbers = sa.select(tasks.c.number).where(
            is_put_off(self.tables, EntryKind.FUNCTION_PAUSED), tasks.c.queue == queue, tasks.c.available_at > NOW_ONCE
        )
        locked = numbers.with_for_update(key_share=True, skip_locked=True).correlate(None).scalar_subquery()
        # Using the time at which each task was postponed preserves their order.
        update = sa.update(tasks).where(is_any(tasks.c.number, locked)).values(available_at=tasks.c.claimed_at)
        return self.execute(update).rowcount > 0

    def unpauses(self, queues: Sequence[str]) -> tuple[Unpauses, ...]:
        """Return how often each queue has been unpaused. A worker ends its own pauses when this count rises."""
        journal = self.tables.journal
        is_wanted = journal.c.subject.in_([UNPAUSE + queue for queue in queues])
        rows = self.execute(sa.select(journal.c.subject, journal.c.attempt).where(journal.c.number == 0, is_wanted))
        counts = {row.subject: row.attempt for row in rows}
        return tuple(Unpauses(queue, counts.get(UNPAUSE + queue, 0)) for queue in queues)

    def forget_previous(self, rows: Sequence[TaskRow]) -> None:
        """Delete the journal entry for each task's previous postponement, so that only the newest entry remains."""
        # A pause can last for days, so these entries would otherwise pile up. The tasks must be locked.
        journal = self.tables.journal
        previous = sa.delete(journal).where(
            journal.c.number == sa.bindparam("task"),
            journal.c.subject == TASK,
            journal.c.fence == sa.bindparam("previous_fence"),
            (journal.c.kind == EntryKind.FUNCTION_PAUSED.value) | (journal.c.reason == states.NOT_STARTED),
        )
        self.connection.execute(previous, [{"task": row.number, "previous_fence": row.fence - 1} for row in rows])


def _unpause_key(queue: str, tenant: str | None) -> dict[str, int | str]:
    return {"number": 0, "subject": UNPAUSED + canonical_json([queue, tenant]), "fence": 0}


@cache
def is_put_off(tables: Tables, kind: str) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a worker has postponed a task instead of running it.

    `kind` is the worker's reason, such as `Kind.FUNCTION_PAUSED`.
    """
    was_given_back = in_state(tables.tasks, states.PENDING) & tables.tasks.c.last_error.is_not(None)
    return was_given_back & (of_last_attempt(tables, "kind") == str(kind))


@cache
def waiting_since(tables: Tables) -> sa.ColumnElement[float]:
    """Build an SQL expression for the timestamp at which a task began to wait for a worker."""
    tasks = tables.tasks
    # A fair queue and a pause both move `available_at`. Unless its former value was saved, use the time of receipt.
    return sa.case(
        (tasks.c.available_at == tasks.c.key_taken_at, sa.func.coalesce(tasks.c.first_due_at, tasks.c.received_at)),
        (tasks.c.last_error.is_(None), tasks.c.available_at),  # The usual case needs no lookup.
        (is_put_off(tables, Declined.PAUSED), tasks.c.received_at),
        else_=tasks.c.available_at,
    )
