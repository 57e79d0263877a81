"""The leases of *stopping* tasks: those that may still run, although they are cancelled or expired (clause 5.15).

An ended task's row cannot have a lease, so a journal entry holds it. These entries share one number, which lets every
claim find the expired ones by the primary key. `fence` is the task's number, and `ended_at` is the end of the lease.

A workflow with a key is stopping for as long as its calls are. No worker renews its lease: whoever finds it expired
looks at the calls. `reason` is the state in which the task was cancelled, and `claimed_at` is the time of the cancel.

Lock a task before you change its entry.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.repositories.sql.common import Sql, is_among
from recovery.repositories.sql.rows import TaskRow
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import Tables

STOPPING: Final = "stopping"
STOPPING_NUMBER: Final = -1


class StoppingSql(Sql):
    """Keeps, renews and ends the leases of cancelled tasks."""

    def add(self, rows: Sequence[TaskRow]) -> None:
        """Keep the leases of running tasks that are being cancelled. A suspended workflow gets a new one."""
        entries = []
        for row in rows:
            lease_until = row.lease_until or row.now + self.settings.lease_seconds
            entry = {"number": STOPPING_NUMBER, "subject": STOPPING, "attempt": 0, "owner": "", "reason": row.state}
            entries.append(entry | {"fence": row.number, "claimed_at": row.now, "ended_at": lease_until})
        self.insert(self.tables.journal, entries)

    def renew(self, rows: Sequence[TaskRow], lease_until: float) -> None:
        """Renew the leases of those tasks that are still stopping."""
        if rows:
            journal = self.tables.journal
            self.execute(sa.update(journal).where(*self._entries_of(rows)).values(ended_at=lease_until))

    def expire_all(self) -> None:
        """Let all leases expire now, so that the next claim passes their keys on."""
        journal = self.tables.journal
        self.execute(sa.update(journal).where(*_is_lease(journal)).values(ended_at=NOW_ONCE))

    def end(self, rows: Sequence[TaskRow], *, only_expired: bool = False) -> list[TaskRow]:
        """End the leases of these tasks, and return the tasks that had one."""
        if not rows:
            return []
        journal = self.tables.journal
        delete = sa.delete(journal).where(*self._entries_of(rows)).returning(journal.c.fence)
        numbers = set(self.execute(delete.where(journal.c.ended_at <= NOW_ONCE) if only_expired else delete).scalars())
        return [row for row in rows if row.number in numbers]

    def overdue(self) -> Sequence[int]:
        """Return the numbers of the stopping tasks whose lease has expired."""
        return self.execute(with_expired_lease(self.tables)).scalars().all()

    def state_when_stopped(self, number: int) -> str | None:
        """Return `running` or `suspended` for a task that is stopping under a valid lease, and None for any other."""
        journal = self.tables.journal
        is_valid = (*_is_lease(journal), journal.c.fence == number, journal.c.ended_at > NOW_ONCE)
        return self.execute(sa.select(journal.c.reason).where(*is_valid)).scalar()

    def hanging(self) -> Sequence[str]:
        """Return the ids of the tasks whose handler still runs more than a lease after the cancel, oldest first."""
        journal = self.tables.journal
        inbox = self.tables.inbox
        task_id = sa.select(inbox.c.task_id).where(inbox.c.number == journal.c.fence).scalar_subquery()
        is_renewed = (*_is_lease(journal), journal.c.reason == states.RUNNING, journal.c.ended_at > NOW_ONCE)
        is_old = journal.c.claimed_at < NOW_ONCE - self.settings.lease_seconds
        task_ids = sa.select(task_id).select_from(journal).where(*is_renewed, is_old, task_id.is_not(None))
        return self.execute(task_ids.order_by(journal.c.claimed_at, journal.c.fence)).scalars().all()

    def workflows_above(self, numbers: Collection[int]) -> list[int]:
        """Return the stopping workflows among these tasks, their callers, and so on. Lock nothing."""
        if not numbers:
            return []
        journal = self.tables.journal
        is_wanted = is_among(journal.c.fence, "numbers", is_one=False)
        stopping = sa.select(journal.c.fence).where(
            *_is_lease(journal), journal.c.reason == states.SUSPENDED, is_wanted
        )
        return list(self.execute(stopping, numbers=json.dumps(self.top_callers(numbers))).scalars())

    def with_running_calls(self, rows: Sequence[TaskRow]) -> list[TaskRow]:
        """Return those of these tasks that have a key, and a call at any level that is open or stopping."""
        keyed = [row for row in rows if row.key is not None]
        if not keyed:
            return []
        inbox = self.tables.inbox
        tasks = self.tables.tasks
        own = inbox.alias("own")
        roots = sa.select(sa.func.coalesce(own.c.root, own.c.number))
        roots = roots.where(own.c.number.in_([row.number for row in keyed]))
        is_open_call = tasks.c.ended_at.is_(None) & (tasks.c.state != states.ASKED)  # No handler runs a question.
        may_run = is_open_call | is_stopping(self.tables, tasks.c.number)
        caller = sa.select(tasks.c.caller).where(tasks.c.number == inbox.c.number, may_run).scalar_subquery()
        callers = sa.select(caller).select_from(inbox).where(inbox.c.root.in_(self.execute(roots).scalars().all()))
        waiting = set(self.top_callers(set(self.execute(callers).scalars()) - {None}))
        return [row for row in keyed if row.number in waiting]

    def top_callers(self, numbers: Collection[int]) -> list[int]:
        """Follow the callers of these tasks up to the tasks that have none. Only those can have a key."""
        tasks = self.tables.tasks
        callers = sa.select(tasks.c.number, tasks.c.caller).where(is_among(tasks.c.number, "numbers", is_one=False))
        tops: list[int] = []
        while numbers:
            rows = self.execute(callers, numbers=json.dumps(list(numbers))).all()
            tops += [row.number for row in rows if row.caller is None]
            numbers = {row.caller for row in rows if row.caller is not None}
        return tops

    def forget_deleted(self) -> None:
        """Delete the leases whose task is gone. A process of an earlier release purges a task without its lease."""
        journal = self.tables.journal
        tasks = self.tables.tasks
        state = sa.select(tasks.c.state).where(tasks.c.number == journal.c.fence).scalar_subquery()
        self.execute(sa.delete(journal).where(*_is_lease(journal), state.is_(None)))

    def _entries_of(self, rows: Sequence[TaskRow]) -> list[sa.ColumnElement[bool]]:
        journal = self.tables.journal
        return [*_is_lease(journal), journal.c.fence.in_([row.number for row in rows])]


def is_stopping(tables: Tables, number: sa.ColumnElement[int]) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a task was cancelled, and that its handler may still be running."""
    journal = tables.journal.alias("s")
    lease = sa.select(journal.c.fence).where(*_is_lease(journal), journal.c.fence == number)
    return lease.correlate_except(journal).scalar_subquery().is_not(None)


def with_expired_lease(tables: Tables) -> sa.Select[Any]:
    """Build the query for the numbers of the stopping tasks whose lease has expired."""
    journal = tables.journal.alias("s")
    numbers = sa.select(journal.c.fence).where(*_is_lease(journal), journal.c.ended_at <= NOW_ONCE)
    return numbers.order_by(journal.c.fence).correlate(None)


def _is_lease(journal: Any) -> list[sa.ColumnElement[bool]]:
    number = sa.literal_column(str(STOPPING_NUMBER), sa.BigInteger)
    return [journal.c.number == number, journal.c.subject == sa.literal_column(f"'{STOPPING}'", sa.Text)]
