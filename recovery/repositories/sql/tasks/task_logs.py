"""Stores the progress and the latest output that workers report for running tasks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import sqlalchemy as sa

from recovery.model.logs import OUTPUT_CHARACTERS_MAX, Log
from recovery.model.validation import is_text_key
from recovery.repositories.sql.common import Sql, among_parameter, is_among
from recovery.repositories.sql.rows import NumberedRow, TaskRow


class LogRow(NumberedRow):
    """The stored progress and output of a task."""

    fence: int
    progress: str | None
    fraction: float | None
    output: str
    characters: int
    attempt_characters: int
    reported_at: float


class LogSql(Sql):
    """Stores the progress and the latest output of tasks, in one row per task."""

    def add(self, reports: Sequence[tuple[TaskRow, Log]]) -> None:
        """Store newly reported progress and output for locked, running tasks. Resent output is not stored twice."""
        logs = self.tables.logs
        is_reported = is_among(logs.c.number, "numbers", is_one=len(reports) == 1)
        numbers = among_parameter("numbers", [row.number for row, _ in reports])
        deleted = self.fetch(LogRow, sa.delete(logs).where(is_reported).returning(logs), **numbers)
        stored = {row.number: row for row in deleted}
        self.insert(logs, [_appended_row(stored.get(row.number), row, report) for row, report in reports])

    def find(self, task_id: str) -> Log | None:
        """Return the log of a task, or None if it has none."""
        logs = self.tables.logs
        inbox = self.tables.inbox
        if not is_text_key(task_id):
            return None
        number = sa.select(inbox.c.number).where(inbox.c.task_id == task_id).scalar_subquery()
        row = self.fetch_first(LogRow, sa.select(logs).where(logs.c.number == number))
        return None if row is None else Log(row.progress, row.fraction, row.output, row.characters, row.reported_at)


def _appended_row(stored: LogRow | None, task: TaskRow, report: Log) -> dict[str, Any]:
    first_fence = task.fence - task.resumes
    output, characters = ("", 0) if stored is None else (stored.output, stored.characters)
    repeated = stored.attempt_characters if stored is not None and stored.fence == first_fence else 0
    added = report.after(repeated)
    added_characters = max(0, report.end - repeated)
    return {
        "number": task.number,
        "fence": first_fence,
        "progress": report.progress,
        "fraction": report.fraction,
        "output": (output + added)[-OUTPUT_CHARACTERS_MAX:] if len(added) == added_characters else added,
        "characters": characters + added_characters,
        "attempt_characters": repeated + added_characters,
        "reported_at": task.now,
    }
