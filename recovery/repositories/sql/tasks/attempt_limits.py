"""Store the `max_attempts` that a worker reports for a task whose sender named none (clauses 4.19 and 4.27)."""

from __future__ import annotations

import sqlalchemy as sa

from recovery.model.exchange import Update
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.rows import TaskRow
from recovery.repositories.sql.stopping import StoppingSql


class AttemptLimitSql(Sql):
    """Changes the `max_attempts` of locked tasks."""

    def store(self, row: TaskRow, update: Update) -> None:
        """Store the `max_attempts` of a renewal, if it has one, unless the task's sender has set its own."""
        if update.max_attempts is None:
            return
        tasks = self.tables.tasks
        change = tasks.update().where(tasks.c.number == row.number, tasks.c.has_default_attempts)
        max_attempts = max(update.max_attempts, row.attempts)  # Never less than the attempts already made.
        if not update.extends_attempts:
            self.execute(change.values(max_attempts=max_attempts))
        elif self._is_scheduled(row):  # Its schedule would skip its times for hours.
            self.execute(change.values(has_default_attempts=False))
        else:
            self.execute(change.values(max_attempts=max_attempts, has_default_attempts=None))

    def _is_scheduled(self, row: TaskRow) -> bool:
        """Return whether a task, or the workflow that waits for it, is the last task of a schedule."""
        inbox = self.tables.inbox
        schedules = self.tables.schedules
        numbers = [row.number] if row.caller is None else StoppingSql(self.unit).top_callers([row.caller])
        task_ids = sa.select(inbox.c.task_id).where(inbox.c.number.in_(numbers))
        return (
            self.execute(sa.select(schedules.c.name).where(schedules.c.last_task_id.in_(task_ids))).first() is not None
        )
