"""How many tasks ended lately, and how long they had waited for a worker. Nothing is changed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.operations.sampling import is_work, number_range, samples
from recovery.repositories import Unit
from recovery.repositories.base import Repository
from recovery.storage.clock import NOW
from recovery.storage.schema import in_state
from recovery.storage.settings import Settings

EXACT_TASKS: Final = 20_000
SAMPLES: Final = 4_000
"""How many tasks are read before the sample gets four times as thin."""


@dataclass(slots=True)
class Interval:
    """The tasks that ended in one interval. `claimed` of them had waited `waited_seconds` in all for a worker."""

    start: float
    done: int = 0
    failed: int = 0
    claimed: int = 0
    waited_seconds: float = 0.0

    @property
    def mean_wait_seconds(self) -> float:
        return self.waited_seconds / self.claimed if self.claimed else 0.0


@dataclass(slots=True)
class Activity:
    """Intervals of the same length, the current one last. `is_estimate` says that sampled tasks were counted."""

    intervals: list[Interval]
    is_estimate: bool = False

    @property
    def total(self) -> Interval:
        names = ("done", "failed", "claimed", "waited_seconds")
        sums = {name: sum(getattr(interval, name) for interval in self.intervals) for name in names}
        return Interval(self.intervals[0].start, **sums)


def activity(connection: sa.Connection, settings: Settings, interval_seconds: int, count: int) -> Activity:
    """Return the last `count` intervals. Expired tasks and those at the hop limit count as failed."""
    tasks = settings.tables.tasks
    row: Any = Repository(Unit(connection, settings)).execute(sa.select(NOW.label("now"), *number_range(tasks))).one()
    now, first, last = row
    start = (now // interval_seconds + 1 - count) * interval_seconds
    result = Activity([Interval(start + index * interval_seconds) for index in range(count)])
    is_recent = (tasks.c.ended_at >= start) & (tasks.c.ended_at <= now)
    position = (tasks.c.ended_at - start) / interval_seconds
    index = sa.cast(position if connection.dialect.name == "sqlite" else sa.func.floor(position), sa.Integer)
    wait = sa.case((tasks.c.claimed_at >= tasks.c.available_at, tasks.c.claimed_at - tasks.c.available_at))
    recent = sa.select(index.label("slot"), tasks.c.state, wait.label("wait")).where(is_recent, is_work(tasks))

    # Failures are rare, so a sample would miss them. They have an index.
    is_bad = in_state(tasks, *states.TASK_BAD_ENDS)
    failures = connection.execute(_grouped(recent.where(is_bad).limit(EXACT_TASKS + 1))).all()
    groups: list[tuple[int, Any]] = []
    sampled = [states.DONE, *states.TASK_BAD_ENDS]
    if sum(row.tasks for row in failures) <= EXACT_TASKS:
        groups, sampled = [(1, row) for row in failures], [states.DONE]
    for weight, is_chosen in samples(tasks, first or 0, last or 0, EXACT_TASKS, SAMPLES):
        groups += [
            (weight, row) for row in connection.execute(_grouped(recent.where(is_chosen))) if row.state in sampled
        ]
    for weight, row in groups:
        interval = result.intervals[min(row.slot, count - 1)]
        interval.done += weight * row.tasks * (row.state == states.DONE)
        interval.failed += weight * row.tasks * (row.state != states.DONE)
        interval.claimed += weight * row.claimed
        interval.waited_seconds += weight * (row.waited or 0.0)
        result.is_estimate |= weight > 1
    return result


def _grouped(tasks: sa.Select[Any, Any, Any]) -> sa.Executable:
    rows, count = tasks.subquery().c, sa.func.count
    sums = (count().label("tasks"), count(rows.wait).label("claimed"), sa.func.sum(rows.wait).label("waited"))
    return sa.select(rows.slot, rows.state, *sums).group_by(rows.slot, rows.state)


def database_time(connection: sa.Connection, settings: Settings) -> float:
    """Return the time by the clock that tasks are stamped with."""
    return float(Repository(Unit(connection, settings)).execute(sa.select(NOW)).scalar_one())
