"""List the jobs that are under way: open tasks that have stored a chunk (clause 4.45)."""

from __future__ import annotations

from functools import cache
from typing import Final

import sqlalchemy as sa

from recovery.model.chunks import position_in
from recovery.model.overview import OpenJob
from recovery.repositories.sql.common import Sql, by_number
from recovery.repositories.sql.queries import decoded
from recovery.repositories.sql.rows import Row
from recovery.repositories.sql.tasks.lists import function_name
from recovery.repositories.sql.unit import Unit
from recovery.storage.schema import Tables

JOBS_MAX: Final = 10


class JobRow(Row):
    """An open task that has stored a chunk. `position` is its checkpoint, as JSON."""

    task_id: str
    queue: str
    function: str | None
    received_at: float
    deadline: float
    position: str
    progress: str | None
    fraction: float | None
    tenant: str | None


def oldest_jobs(unit: Unit) -> tuple[OpenJob, ...]:
    """Return the oldest jobs that are under way: one more than `JOBS_MAX`, if there are so many."""
    jobs = []
    for row in Sql(unit).fetch(JobRow, _oldest_jobs(unit.settings.tables)):
        values = row._asdict()
        if (position := position_in(decoded(values.pop("position")))) is not None:
            jobs.append(OpenJob(**values, chunks=position.chunks, unchanged_chunks=position.unchanged_chunks))
    return tuple(jobs)


@cache
def _oldest_jobs(tables: Tables) -> sa.Executable:
    tasks = tables.tasks
    logs = tables.logs
    jobs = sa.select(
        by_number(tables.inbox.c.task_id, tables.inbox, tasks).label("task_id"),
        *tasks.c["queue", "received_at", "deadline", "tenant"],
        function_name(tables),
        by_number(tables.checkpoints.c.data, tables.checkpoints, tasks).label("position"),
        by_number(logs.c.progress, logs, tasks).label("progress"),
        by_number(logs.c.fraction, logs, tasks).label("fraction"),
    )
    jobs = jobs.where(tasks.c.chunks.is_not(None), tasks.c.ended_at.is_(None))
    return jobs.order_by(tasks.c.received_at).limit(JOBS_MAX + 1)
