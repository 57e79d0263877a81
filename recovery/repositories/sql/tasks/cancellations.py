"""Cancel a task, the tasks with a key or a tenant, the open child tasks of a workflow, or a task's descendants."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeVar

import sqlalchemy as sa

from recovery.errors import Misconfigured, RecoveryError
from recovery.model import states
from recovery.model.encoding.canonical import retried_task_id
from recovery.model.messages import Actor, AuthContext
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.messages.keys import KeySql, blocked_tasks, key_name
from recovery.repositories.sql.rows import NumberedRow, TaskRow
from recovery.repositories.sql.tasks.finishing import EndingSql
from recovery.repositories.sql.unit import Unit
from recovery.repositories.sql.unit_runner import UnitRunner
from recovery.repositories.sql.workflows.callers import CallerSql
from recovery.storage.callers.async_sessions import noting_other_tasks
from recovery.storage.schema import in_state, is_parked, is_running

CALLERS_MAX: Final = 100
"""The maximum number of callers whose calls are cancelled in one transaction."""
LOCK_TRIES_MAX: Final = 20
"""How often a cancel starts again because its workflow has gained calls in the meantime."""
_Rows = TypeVar("_Rows", bound=Sequence[TaskRow] | None)


class DescendantRow(NumberedRow):
    """The columns needed to work out which tasks are descendants of a given task."""

    parent: int | None
    task_id: str
    message_id: str
    ended_at: float | None


class TenantTasks(NamedTuple):
    """The tasks of a tenant that `by` may cancel, apart from those with `spared_ids` and their workflows."""

    queue: str
    tenant: str
    by: Actor
    spared_ids: Sequence[str]


class _CallsNotLocked(Exception):
    """Undoes a cancel that has locked a workflow before its calls."""


def cancel_in_lock_order(
    units: UnitRunner, cancel: Callable[[Unit], _Rows], find: Callable[[Unit], Sequence[int]] = lambda _: ()
) -> _Rows:
    """Run a function that cancels tasks, and return its rows. `find` returns the workflows that it will cancel.

    In the caller's transaction, a cancelled workflow stays locked. Locking its calls after that would deadlock with a
    call that is ending, which locks the two in the opposite order. So the open calls at all levels are locked first. If
    a call is added in the meantime, everything is undone and repeated.
    """
    if (connection := units.connection_keeping_locks()) is None:
        return units.write(cancel)
    calls: set[int] = set()

    def lock_and_cancel(unit: Unit) -> _Rows:
        callers = CallerSql(unit)
        calls.update(callers.open_calls_at_all_levels(find(unit)))
        callers.lock_open(calls)
        rows = cancel(unit)
        # A workflow adds calls only while it holds its own lock, so none can be added once this finds no new ones.
        new_calls = callers.open_calls_at_all_levels(suspended_among(rows)) - calls
        if new_calls and not other_tasks:  # The rollback would undo their statements too.
            calls.update(new_calls)
            raise _CallsNotLocked
        return rows

    with noting_other_tasks(connection) as other_tasks:
        for _ in range(LOCK_TRIES_MAX):
            try:
                return units.write(lock_and_cancel)
            except _CallsNotLocked:
                continue
            except RecoveryError:
                if not calls or other_tasks:
                    raise
                break  # The calls may be what is locked, so cancel at least the task itself.
    return units.write(cancel)


def suspended_among(rows: Sequence[TaskRow] | None) -> list[int]:
    """Return the numbers of the workflows that were waiting for calls when these rows were read."""
    return [row.number for row in rows or () if row.state == states.SUSPENDED]


def cancel_calls(units: UnitRunner, callers: Sequence[int], by: str | None) -> None:
    """Recursively cancel the open child tasks of workflows that have ended, using one transaction per batch."""

    def cancel(unit: Unit) -> list[int]:
        return CancellationSql(unit).cancel_calls(callers[:CALLERS_MAX], by)

    while callers:
        callers = [*units.write(cancel), *callers[CALLERS_MAX:]]


class CancellationSql(Sql):
    """Cancels tasks, and the child tasks of workflows.

    Run each method in its own transaction, or through `cancel_in_lock_order`. Locking a workflow and then its child
    tasks in one transaction could deadlock.
    """

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        self.callers = CallerSql(unit)
        self.endings = EndingSql(unit)
        self.lookups = LookupSql(unit)

    def cancel_latest(self, task_id: str, by: Actor, why: str | None) -> list[TaskRow]:
        """Cancel a task, or its latest retry. Return its row as it was before, or no row if nothing was cancelled."""
        task_id = self.lookups.task_id_of(task_id, by)
        name = self.lookups.actor(task_id, by)
        rows = list(self.endings.leases.lock_latest([task_id]).values())
        return self.endings.cancel_rows(rows, name, why)

    def suspended_latest(self, task_id: str, by: Actor) -> list[int]:
        """Return the number of the task that `cancel_latest` would cancel, if it is waiting for calls. Lock nothing."""
        task_id = self.lookups.task_id_of(task_id, by)
        self.lookups.actor(task_id, by)
        row = self.lookups.stored(task_id, excerpts=True)
        return [] if row is None else suspended_among([self.lookups.latest_retry(row)])

    def own_holder(self, queue: str, key: str, by: Actor) -> Sequence[int]:
        """Return the number of the task that holds a key, if it is the caller's own. Lock nothing."""
        keys = self.tables.task_keys
        inbox = self.tables.inbox
        sender = sa.select(inbox.c.sender).where(inbox.c.number == keys.c.holder).scalar_subquery()
        holder = sa.select(keys.c.holder).where(
            keys.c.name == key_name(queue, key), sender == self.lookups.own_name(by)
        )
        return self.execute(holder).scalars().all()

    def cancel_unclaimed(self, fences: Mapping[str, int], by: Actor, why: str | None) -> set[str]:
        """Cancel the pending tasks that still have these fences, and return their ids.

        The tasks must have neither keys nor callers. Somebody who is authenticated cancels only their own.
        """
        sender = by.principal if isinstance(by, AuthContext) else None
        name = by.principal if isinstance(by, AuthContext) else self.settings.acting_principal(by)
        locked = self.endings.leases.lock(fences).values()
        rows = [row for row in locked if row.state == states.PENDING and row.fence == fences[row.task_id]]
        rows = [row for row in rows if sender in (None, row.sender) and not row.is_late()]
        self.endings.cancel_rows(rows, name, why)
        return {row.task_id for row in rows}

    def cancel_key(self, queue: str, key: str, by: Actor, why: str | None) -> list[TaskRow]:
        """Cancel the caller's own open tasks that have a key. Return their rows as they were before."""
        sender = self.lookups.own_name(by)
        if sender is None:
            raise Misconfigured("Cancelling by key finds only your own tasks, so open the queue with a principal.")
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        if (holder := self._lock_holder(queue, key)) is None:
            return []
        KeySql(self.unit).lock([key_name(queue, key)])
        is_own = sa.select(inbox.c.sender).where(inbox.c.number == tasks.c.number).scalar_subquery() == sender
        name = sender if isinstance(by, AuthContext) else self.settings.acting_principal(by)
        cancelled = []
        # The holder comes last, because ending it passes the key to the next task.
        for numbers in (blocked_tasks(tasks, queue, key), sa.select(tasks.c.number).where(tasks.c.number == holder)):
            rows = self.callers.lock_open(self.execute(numbers.where(is_own)).scalars().all())
            cancelled += self.endings.cancel_rows(rows, name, why)
        return cancelled

    def cancel_tenant(self, wanted: TenantTasks, why: str | None) -> list[TaskRow]:
        """Cancel a tenant's open tasks in a queue. Return their rows as they were before."""
        by = wanted.by
        name = by.principal if isinstance(by, AuthContext) else self.settings.acting_principal(by)
        found = self._open_of_tenant(wanted)
        blocked = [row for row in found if row.state == states.BLOCKED]
        # A holder must be locked before its key, and a key before the tasks that wait for it.
        rows = self.callers.lock_open([row.number for row in found if row.state != states.BLOCKED])
        if names := {key_name(wanted.queue, row.key) for row in found if row.key is not None}:
            KeySql(self.unit).lock(names)
        rows += self.callers.lock_open([row.number for row in blocked])
        cancelled = self.endings.cancel_rows(rows, name, why)
        self.endings.end_stopping_workflows({row.caller for row in cancelled if row.caller is not None})
        return cancelled

    def suspended_of_tenant(self, wanted: TenantTasks) -> list[int]:
        """Return the numbers of the waiting workflows that `cancel_tenant` would cancel. Lock nothing."""
        return [row.number for row in self._open_of_tenant(wanted) if row.state == states.SUSPENDED]

    def _open_of_tenant(self, wanted: TenantTasks) -> list[sa.Row[Any]]:
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        query = sa.select(tasks.c.number, tasks.c.state, tasks.c.key)
        query = query.where(tasks.c.queue == wanted.queue, tasks.c.tenant == wanted.tenant)
        if isinstance(wanted.by, AuthContext) and wanted.by.principal not in self.settings.operators:
            sender = sa.select(inbox.c.sender).where(inbox.c.number == tasks.c.number).scalar_subquery()
            query = query.where(sender == self.lookups.own_name(wanted.by))
        # Each part has a partial index, so no ended task is read.
        parts = map(query.where, (in_state(tasks, states.PENDING), is_running(tasks), is_parked(tasks)))
        spared = self._with_workflows(wanted.spared_ids)
        return [row for row in self.execute(sa.union_all(*parts)) if row.number not in spared]

    def _with_workflows(self, task_ids: Sequence[str]) -> set[int]:
        """Return the numbers of these tasks, and of the workflows above them, whose cancel would reach them too."""
        tasks = self.tables.tasks
        rows = self.lookups.stored_batch(task_ids, excerpts=True).values() if task_ids else ()
        numbers = {row.number for row in rows}
        callers = {row.caller for row in rows}
        while level := {number for number in callers if number is not None} - numbers:
            numbers |= level
            callers = set(self.execute(sa.select(tasks.c.caller).where(tasks.c.number.in_(level))).scalars())
        return numbers

    def _lock_holder(self, queue: str, key: str) -> int | None:
        """Lock the task that holds a key, and return its number. Return None if the key is free."""
        keys = self.tables.task_keys
        holder = sa.select(keys.c.holder).where(keys.c.name == key_name(queue, key))
        tried = None
        # The holder must be locked before the key. If it ends during the wait for its lock, try the next one.
        while True:
            number: int | None = self.execute(holder).scalar()
            if number is None or number == tried or self.callers.lock_open([number]):
                return number
            tried = number

    def cancel_calls(self, callers: Sequence[int], by: str | None) -> list[int]:
        """Cancel the open child tasks of workflows that have ended, one level deep.

        Return the task numbers to pass in for the next level: the children that were suspended workflows themselves.
        """
        rows = self.callers.lock_open(self.callers.open_calls(callers))
        self.endings.cancel_calls_of_ended(rows, by)
        self.endings.end_stopping_workflows(callers)
        return suspended_among(rows)

    def cancel_chain(self, task_id: str, by: Actor, why: str | None) -> list[TaskRow] | None:
        """Cancel a task and its descendants. Return their rows as they were before, or None if all had already ended.

        Running tasks may create more children meanwhile, so repeat the call until it returns None.
        """
        task_id = self.lookups.task_id_of(task_id, by)
        name = self.lookups.actor(task_id, by)
        if not (numbers := self._open_descendants(task_id)):
            return None
        rows = self.endings.cancel_rows(self.callers.lock_open(numbers), name, why)
        self.endings.end_stopping_workflows({row.caller for row in rows if row.caller is not None})
        return rows

    def _open_descendants(self, task_id: str) -> list[int]:
        """Return the numbers of the open tasks to cancel: the original task, its retries, and their descendants."""
        first = self.lookups.stored(task_id, excerpts=True)
        if first is None:
            return []
        while (earlier := self.lookups.stored(retried_task_id(first.message_id) or "", excerpts=True)) is not None:
            first = earlier
        inbox = self.tables.inbox
        tasks = self.tables.tasks
        root = first.root or first.number
        ended_at = sa.select(tasks.c.ended_at).where(tasks.c.number == inbox.c.number).label("ended_at")
        chain = sa.select(inbox.c.number, inbox.c.parent, inbox.c.task_id, inbox.c.message_id, ended_at)
        ends = {first.number: first.ended_at}
        task_ids = {first.task_id}
        for row in sorted(self.fetch(DescendantRow, chain.where(inbox.c.root == root)), key=lambda row: row.number):
            if row.parent in ends or retried_task_id(row.message_id) in task_ids:
                ends[row.number] = row.ended_at
                task_ids.add(row.task_id)
        return [number for number, end in ends.items() if end is None]
