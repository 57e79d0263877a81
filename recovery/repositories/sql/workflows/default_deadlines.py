"""Tell default deadlines from named ones, and move a default one when a workflow waits for long (clause 11.38).

Most tasks need no journal entry for that, which keeps their sends short. Without one, a task has the default if its
deadline is a week after it became claimable, and a call has it if it shares its caller's default deadline. An attempt's
end overwrites that time, so `JournalEntrySql.add_each` adds the entry if its claim could be taken for it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from typing import Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.inputs.new_messages import NewMessage
from recovery.model.options import DEBOUNCE, EXPIRES_IN
from recovery.model.workflows.new_steps import NO_DEADLINE
from recovery.repositories.sql.common import Sql, among_parameter, cached_alias, is_among
from recovery.repositories.sql.entries import (
    DEADLINE,
    DEFAULT_DEADLINE,
    NAMED_DEADLINE,
    ROUNDING_SECONDS,
    JournalEntrySql,
    first_claimed_at,
)
from recovery.repositories.sql.messages.keys import name_of
from recovery.repositories.sql.rows import NumberedRow, TaskRow
from recovery.repositories.sql.unit import Unit
from recovery.repositories.sql.workflows.callers import CallerSql, is_open_call
from recovery.storage.schema import Tables
from recovery.storage.settings import Settings

SKEW_SECONDS: Final = 3_600.0
"""How far a sender's clock may differ from the database's."""


class DeadlineRow(NumberedRow):
    """Whether a task has the default deadline. For a call, that holds only if its callers have the default too."""

    caller: int | None
    is_default: bool


def needs_deadline_entry(message: NewMessage, settings: Settings) -> bool:
    """Return whether a new task's times alone could give a wrong answer to whether its deadline is the default."""
    if message.caller is not None:
        return False
    if message.has_default_deadline:
        return message.expires_in != EXPIRES_IN  # A retry can have more time.
    now = time.time() if settings.clock is None else settings.clock.now
    available_at, deadline = message.times(now)
    due_at = deadline - EXPIRES_IN
    return due_at >= now - SKEW_SECONDS and (due_at <= available_at + SKEW_SECONDS or message.if_open == DEBOUNCE)


class DeadlineSql(Sql):
    """Records which deadlines are defaults, and moves those."""

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        self._moved: dict[int, float] = {}
        """The new deadlines of the waiting tasks and their callers, by number, until `move_callers` has run."""
        self._left_behind: set[int] = set()
        """The calls that shared one of the old deadlines. Now only a journal entry can show that it is a default."""

    def record(self, messages: Iterable[NewMessage], numbers: Mapping[str, int]) -> None:
        """Record whether newly stored messages have the default deadline, where their times cannot tell."""
        unclear = (message for message in messages if needs_deadline_entry(message, self.settings))
        JournalEntrySql(self.unit).add_deadline_kinds(
            {
                numbers[each.task_id]: DEFAULT_DEADLINE if each.has_default_deadline else NAMED_DEADLINE
                for each in unclear
            }
        )

    def defaults_among(self, numbers: Sequence[int]) -> set[int]:
        """Return those of the tasks for which nobody has named a deadline."""
        return {row.number for row in self._read(numbers) if row.is_default}

    def pin(self, row: TaskRow) -> None:
        """Record that a locked task has the default deadline, if it has, before it is made claimable early."""
        JournalEntrySql(self.unit).add_deadline_kinds(
            dict.fromkeys(self.defaults_among([row.number]), DEFAULT_DEADLINE)
        )

    def spare_blocked(self, late: Sequence[TaskRow]) -> set[int]:
        """Give locked tasks the moved deadline of their key's holder, if theirs is a default. Return those tasks."""
        blocked = [row for row in late if row.state == states.BLOCKED and row.key is not None]
        keys = self.tables.task_keys
        tasks = self.tables.tasks
        journal = self.tables.journal
        is_moved = (
            journal.c.number == tasks.c.number,
            journal.c.subject == DEADLINE,
            journal.c.reason == DEFAULT_DEADLINE,
        )
        spared: set[int] = set()
        for name in set(map(name_of, blocked)):
            holder = sa.select(keys.c.holder).where(keys.c.name == name).scalar_subquery()
            moved = sa.select(tasks.c.deadline).where(tasks.c.number == holder, sa.exists().where(*is_moved))
            deadline = self.execute(moved).scalar()
            if line := [row for row in blocked if name_of(row) == name and row.now < (deadline or 0.0)]:
                defaults = self.defaults_among([row.number for row in line])
                self.update(tasks, [row for row in line if row.number in defaults], deadline=deadline)
                spared |= defaults
        JournalEntrySql(self.unit).add_deadline_kinds(dict.fromkeys(spared, DEFAULT_DEADLINE))
        return spared

    def move(self, row: TaskRow, wait_ends_at: float) -> float:
        """Move a locked task's default deadline to a week after a wait, and return the deadline that it has now.

        Call `move_callers` before the commit.
        """
        deadline = min(wait_ends_at + EXPIRES_IN, NO_DEADLINE)
        if deadline <= row.deadline:
            return row.deadline
        chain = []
        number: int | None = row.number
        while number is not None:
            rows = self._read([number])
            if not (rows and rows[0].is_default):
                return row.deadline
            chain.append(number)
            number = rows[0].caller
        self._set_deadline(row, deadline)
        self._moved |= {each: max(deadline, self._moved.get(each, deadline)) for each in chain}
        return deadline

    def move_callers(self) -> None:
        """Give the callers of the moved tasks as much time. To keep the lock order, lock no task after this."""
        if not self._moved:
            return
        # The callers that are about to be woken are locked in the same statement, so that the newest comes first.
        for row in CallerSql(self.unit).lock_open(self._moved.keys() | self.unit.callers_to_wake):
            if row.deadline < self._moved.get(row.number, 0.0) and not row.is_late():
                self._set_deadline(row, self._moved[row.number])
        defaults = sorted(self._moved.keys() | self._left_behind)
        # Only now that the request is locked, because an insert waits for another's insert of the same entry.
        JournalEntrySql(self.unit).add_deadline_kinds(dict.fromkeys(defaults, DEFAULT_DEADLINE))
        self._moved = {}
        self._left_behind = set()

    def _set_deadline(self, row: TaskRow, deadline: float) -> None:
        """Note which unfinished calls of a locked task have the default deadline, and then change the task's own."""
        if calls := self.execute(_unfinished_calls(self.tables), caller=row.number).scalars().all():
            self._left_behind |= self.defaults_among(calls)
        self.update(self.tables.tasks, [row], deadline=deadline)

    def _read(self, numbers: Sequence[int]) -> list[DeadlineRow]:
        query = _deadlines(self.tables, is_one=len(numbers) == 1)
        return self.fetch(DeadlineRow, query, **among_parameter("numbers", list(numbers)))


@cache
def _unfinished_calls(tables: Tables) -> sa.Executable:
    """Build the query for a workflow's calls that are open, or that a retry could run again."""
    tasks = tables.tasks
    inbox = tables.inbox
    steps = tables.steps
    caller = sa.bindparam("caller", type_=sa.BigInteger)
    called = sa.select(inbox.c.number).where(inbox.c.task_id == steps.c.called).correlate(steps).scalar_subquery()
    state = sa.select(tasks.c.state).where(tasks.c.number == called).correlate(steps).scalar_subquery()
    # The steps alone would miss a question about an approval.
    open_calls = sa.select(tasks.c.number).where(is_open_call(tasks), tasks.c.caller == caller)
    return sa.union(open_calls, sa.select(called).where(steps.c.number == caller, state != states.DONE))


@cache
def _deadlines(tables: Tables, *, is_one: bool) -> sa.Executable:
    tasks = tables.tasks
    journal = tables.journal
    caller = cached_alias(tasks, "caller")

    kind = sa.select(journal.c.reason).where(journal.c.number == tasks.c.number, journal.c.subject == DEADLINE)
    due_at = tasks.c.deadline - EXPIRES_IN
    available_at = sa.func.coalesce(tasks.c.first_due_at, tasks.c.available_at)
    began_at = sa.func.coalesce(first_claimed_at(tables), tasks.c.claimed_at, available_at)
    was_not_early = (due_at <= available_at + ROUNDING_SECONDS) & (due_at <= began_at + ROUNDING_SECONDS)
    # Debouncing can make a task claimable before its delay has ended.
    has_a_week = (due_at >= tasks.c.received_at - ROUNDING_SECONDS) & (was_not_early | tasks.c.burst_at.is_not(None))
    callers_deadline = sa.select(caller.c.deadline).where(caller.c.number == tasks.c.caller).scalar_subquery()
    by_times = sa.case((tasks.c.caller.is_(None), has_a_week), else_=tasks.c.deadline >= callers_deadline)
    is_default = sa.func.coalesce(kind.scalar_subquery() == DEFAULT_DEADLINE, by_times).label("is_default")
    rows = sa.select(tasks.c.number, tasks.c.caller, is_default)
    return rows.where(is_among(tasks.c.number, "numbers", is_one=is_one))
