"""End a task's delay or backoff at an operator's request (clause 5.13)."""

from __future__ import annotations

import sqlalchemy as sa

from recovery.errors import NotFound, WrongState
from recovery.model import states
from recovery.model.messages import Actor
from recovery.model.suggestions import suggested
from recovery.model.validation import safe_text
from recovery.model.workflows.steps import StepKind
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import RUN_NOW, JournalEntrySql
from recovery.repositories.sql.locking import TaskLeases
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.workflows.default_deadlines import DeadlineSql
from recovery.short_ids import short_id
from recovery.storage import topics


class RunNowSql(Sql):
    """Implements `queue.run_now()`."""

    def run_now(self, task_id: str, by: Actor, why: str | None) -> bool:
        """Make a task, or its latest retry, due now. Return False if it was not waiting for a time."""
        name = LookupSql(self.unit).operator(by, "run a task now")
        locked = TaskLeases(self.unit).lock_latest([task_id]).get(task_id)
        if locked is None:
            raise NotFound(task_id)
        row = LookupSql(self.unit).existing(locked.task_id)
        if row.state not in (states.PENDING, states.BLOCKED) or row.available_at <= row.now or row.is_late():
            return False
        steps = self.tables.steps
        is_sleep = (steps.c.number == row.number, steps.c.step >= 0, steps.c.kind == StepKind.SLEEP.value)
        wake_times = self.execute(sa.select(steps.c.value).where(*is_sleep)).scalars()
        if any(float(wake_at or 0) > row.now for wake_at in wake_times.all()):
            command = suggested("show", short_id(row.task_id))
            raise WrongState(f"The task is in a workflow's sleep, which cannot be shortened. See: {command}")
        DeadlineSql(self.unit).pin(row)
        self.update(self.tables.tasks, [row], available_at=row.now)
        JournalEntrySql(self.unit).add_action(RUN_NOW, row, name, why and safe_text(why))
        self.unit.announce(topics.of_queue(row.queue))
        return True
