"""Wake suspended workflows when their child tasks have ended.

In this module, a "caller" is a workflow, and its "calls" are its child tasks. To avoid deadlocks, newer tasks are
locked first, so a child is locked before its workflow.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import cache
from typing import Any

import sqlalchemy as sa

from recovery.model import states
from recovery.repositories.sql.common import Sql, among_parameter, is_among
from recovery.repositories.sql.leases import state_columns, with_time
from recovery.repositories.sql.rows import TaskRow
from recovery.storage import topics
from recovery.storage.backends.sql import unindexed_text
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import in_state


class CallerSql(Sql):
    """Wakes suspended workflows when their child tasks have ended.

    It also finds workflows that were never woken, and workflows that ended but left child tasks open.
    """

    def wake(self, numbers: Collection[int]) -> None:
        """Make each given workflow pending again if it is suspended and all its child tasks have ended."""
        if suspended := [row.number for row in self.lock_open(numbers)]:
            # Check for open calls in a separate statement, after taking the lock. If two calls end concurrently, the
            # second transaction then sees that the first call has ended.
            wake = _wake(self.tables.tasks, is_one=len(suspended) == 1)
            for queue in set(self.execute(wake, **among_parameter("numbers", suspended)).scalars()):
                self.unit.announce(topics.of_queue(queue))

    def wake_deferred(self) -> None:
        """Wake the workflows whose child tasks ended earlier in this transaction with `defer_wakes=True`.

        Waking them together, after all the children are locked, avoids a deadlock.
        """
        self.wake(self.unit.callers_to_wake)
        self.unit.callers_to_wake.clear()

    def lock_open(self, numbers: Collection[int]) -> list[TaskRow]:
        """Lock and return the given tasks, skipping any that have ended."""
        if not numbers:
            return []
        # Waiting for an ended task could deadlock, because a retry may hold its lock while waiting to lock its calls.
        lock = _lock_open(self.tables.tasks, is_one=len(numbers) == 1)
        return self.fetch(TaskRow, lock, **among_parameter("numbers", list(numbers)))

    def open_calls(self, callers: Sequence[int]) -> Sequence[int]:
        """Return the numbers of all open child tasks of the given workflows."""
        calls = _open_calls(self.tables.tasks, is_one=len(callers) == 1)
        return self.execute(calls, **among_parameter("numbers", callers)).scalars().all()

    def open_calls_at_all_levels(self, callers: Sequence[int]) -> set[int]:
        """Return the numbers of the open child tasks of the given workflows, of their open child tasks, and so on."""
        calls: set[int] = set()
        while callers:
            callers = self.open_calls(callers)
            calls.update(callers)
        return calls

    def ended_with_open_calls(self) -> Sequence[int]:
        """Return the numbers of the workflows that have ended but still have open child tasks."""
        tasks = self.tables.tasks
        caller = self.tables.tasks.alias("caller")
        ended_at = sa.select(caller.c.ended_at).where(caller.c.number == tasks.c.caller).scalar_subquery()
        callers = sa.select(tasks.c.caller).where(is_open_call(tasks), ended_at.is_not(None)).distinct()
        return self.execute(callers).scalars().all()

    def suspended_without_calls(self) -> Sequence[int]:
        """Return the numbers of the workflows that are still suspended although none of their child tasks is open."""
        tasks = self.tables.tasks
        stuck = sa.select(tasks.c.number).where(in_state(tasks, states.SUSPENDED), _has_no_open_call(tasks))
        return self.execute(stuck).scalars().all()


def is_open_call(tasks: sa.FromClause) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a task is a workflow's child task and has not ended. An index has these tasks."""
    return tasks.c.caller.is_not(None) & tasks.c.ended_at.is_(None)


def _has_no_open_call(tasks: sa.Table) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a workflow has no open child tasks."""
    call = tasks.alias("open_call")
    first = sa.select(call.c.caller).where(is_open_call(call), call.c.caller == tasks.c.number)
    # Avoid NOT EXISTS, which the planner could turn into a join that reads all open calls.
    return first.limit(sa.literal_column("1")).scalar_subquery().is_(None)


@cache
def _open_calls(tasks: sa.Table, *, is_one: bool) -> sa.Select[Any]:
    return sa.select(tasks.c.number).where(is_open_call(tasks), is_among(tasks.c.caller, "numbers", is_one=is_one))


@cache
def _lock_open(tasks: sa.Table, *, is_one: bool) -> sa.Select[Any]:
    is_wanted = is_among(tasks.c.number, "numbers", is_one=is_one) & tasks.c.ended_at.is_(None)
    rows = sa.select(*state_columns(tasks)).where(is_wanted)
    return with_time(rows.order_by(tasks.c.number.desc()).with_for_update(key_share=True))


@cache
def _wake(tasks: sa.Table, *, is_one: bool) -> sa.Executable:
    # Avoid the state index.
    is_suspended = unindexed_text(tasks.c.state) == states.SUSPENDED
    wanted = (is_among(tasks.c.number, "numbers", is_one=is_one), is_suspended, _has_no_open_call(tasks))
    return sa.update(tasks).where(*wanted).values(state=states.PENDING, available_at=NOW_ONCE).returning(tasks.c.queue)
