"""Tell default deadlines from named ones, and move a default one when a workflow waits for long (clause 11.38).

Most tasks need no journal entry for that, which keeps their sends short. Without one, a task has the default if its
deadline is a week after it could have become claimable, and a call has it if it shares its caller's default deadline.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from typing import Final

import sqlalchemy as sa

from recovery.model.inputs.new_messages import NewMessage
from recovery.model.options import EXPIRES_IN
from recovery.model.workflows.new_steps import NO_DEADLINE
from recovery.repositories.sql.common import Sql, among_parameter, cached_alias, is_among
from recovery.repositories.sql.entries import DEADLINE, RUN_NOW, first_claimed_at
from recovery.repositories.sql.rows import NumberedRow, TaskRow
from recovery.repositories.sql.unit import Unit
from recovery.repositories.sql.workflows.callers import CallerSql
from recovery.storage.schema import Tables
from recovery.storage.settings import Settings

DEFAULT: Final = "default"
NAMED: Final = "named"
ROUNDING_SECONDS: Final = 0.001
SKEW_SECONDS: Final = 86_400.0
"""How far a sender's clock may be ahead of the database's."""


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
    return message.times(now)[1] >= now + EXPIRES_IN - SKEW_SECONDS


class DeadlineSql(Sql):
    """Records which deadlines are defaults, and moves those."""

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        self._moved: dict[int, float] = {}
        """The new deadlines of the waiting tasks and their callers, by number, until `move_callers` has run."""

    def record(self, messages: Iterable[NewMessage], numbers: Mapping[str, int]) -> None:
        """Record whether newly stored messages have the default deadline, where their times cannot tell."""
        unclear = (message for message in messages if needs_deadline_entry(message, self.settings))
        self._add_entries({numbers[each.task_id]: DEFAULT if each.has_default_deadline else NAMED for each in unclear})

    def defaults_among(self, numbers: Sequence[int]) -> set[int]:
        """Return those of the tasks for which nobody has named a deadline."""
        return {row.number for row in self._read(numbers) if row.is_default}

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
            found = self._read([number])
            if not (found and found[0].is_default):
                return row.deadline
            chain.append(number)
            number = found[0].caller
        self.update(self.tables.tasks, [row], deadline=deadline)
        self._moved |= {each: max(deadline, self._moved.get(each, deadline)) for each in chain}
        return deadline

    def move_callers(self) -> None:
        """Give the callers of the moved tasks as much time. To keep the lock order, lock no task after this."""
        if not self._moved:
            return
        callers = CallerSql(self.unit)
        defaults = set(self._moved)
        # The callers that are about to be woken are locked in the same statement, so that the newest comes first.
        for row in callers.lock_open(defaults | self.unit.callers_to_wake):
            if row.deadline < self._moved.get(row.number, 0.0) and not row.is_late():
                # Its other calls are about to stop sharing its deadline, by which they were recognized.
                defaults |= self.defaults_among(callers.open_calls([row.number]))
                self.update(self.tables.tasks, [row], deadline=self._moved[row.number])
        # Only now that the request is locked, because an insert waits for another's insert of the same entry.
        self._add_entries(dict.fromkeys(sorted(defaults), DEFAULT))
        self._moved = {}

    def _read(self, numbers: Sequence[int]) -> list[DeadlineRow]:
        query = _deadlines(self.tables, is_one=len(numbers) == 1)
        return self.fetch(DeadlineRow, query, **among_parameter("numbers", list(numbers)))

    def _add_entries(self, reasons: Mapping[int, str]) -> None:
        entry = {"subject": DEADLINE, "fence": 0, "attempt": 0, "owner": "", "claimed_at": 0.0, "ended_at": 0.0}
        if entries := [entry | {"number": number, "reason": reason} for number, reason in reasons.items()]:
            insert = self.backend.insert_new(self.tables.journal, "number", "subject", "fence")
            self.backend.insert(self.connection, insert, entries)


@cache
def _deadlines(tables: Tables, *, is_one: bool) -> sa.Executable:
    tasks = tables.tasks
    journal = tables.journal
    caller = cached_alias(tasks, "caller")

    def reason_of(subject: str) -> sa.ScalarSelect[str]:
        entries = sa.select(journal.c.reason).where(journal.c.number == tasks.c.number, journal.c.subject == subject)
        return entries.limit(sa.literal_column("1")).scalar_subquery()

    due_at = tasks.c.deadline - EXPIRES_IN
    began_at = sa.func.coalesce(first_claimed_at(tables), tasks.c.claimed_at, tasks.c.available_at)
    may_begin_early = tasks.c.burst_at.is_not(None) | reason_of(RUN_NOW).is_not(None)
    # Releases up to 0.12.0 have stored no entries. The second condition recognizes their long, named deadlines.
    has_a_week = (due_at >= tasks.c.received_at - ROUNDING_SECONDS) & (
        (due_at <= began_at + ROUNDING_SECONDS) | may_begin_early
    )
    callers_deadline = sa.select(caller.c.deadline).where(caller.c.number == tasks.c.caller).scalar_subquery()
    by_times = sa.case((tasks.c.caller.is_(None), has_a_week), else_=tasks.c.deadline >= callers_deadline)
    is_default = sa.func.coalesce(reason_of(DEADLINE) == DEFAULT, by_times).label("is_default")
    rows = sa.select(tasks.c.number, tasks.c.caller, is_default)
    return rows.where(is_among(tasks.c.number, "numbers", is_one=is_one))
