"""Correct when attempts began, if they waited in their worker before or after their handlers ran (clause 4.50)."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import cache

import sqlalchemy as sa

from recovery.model.exchange import RunTime
from recovery.repositories.sql.common import Sql, is_among
from recovery.repositories.sql.rows import NumberedRow
from recovery.storage.backends.compiled import mark_reusable
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import Tables


class EndRow(NumberedRow):
    """A task's latest claim, and when that attempt has ended or is about to end."""

    fence: int
    ends_at: float


class RunTimeSql(Sql):
    """Moves `claimed_at`, from which all statistics count a run."""

    def store(self, run_times: Sequence[RunTime]) -> None:
        """Call this before the attempts' outcomes are stored, or after their sessions have stored them."""
        seconds = {(each.number, each.fence): each.seconds for each in run_times}
        numbers = json.dumps([each.number for each in run_times])
        rows = self.fetch(EndRow, _ends(self.tables), numbers=numbers)
        rows = [row for row in rows if (row.number, row.fence) in seconds]
        starts = [{"claimed_at": row.ends_at - seconds[row.number, row.fence]} for row in rows]
        self.update_each(self.tables.tasks, rows, starts)


@cache
def _ends(tables: Tables) -> sa.Executable:
    tasks = tables.tasks
    ends = sa.select(tasks.c.number, tasks.c.fence, sa.func.coalesce(tasks.c.ended_at, NOW_ONCE).label("ends_at"))
    ends = ends.where(is_among(tasks.c.number, "numbers", is_one=False))
    return mark_reusable(ends.with_for_update(key_share=True, skip_locked=True))
