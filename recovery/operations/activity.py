"""Read-only statistics on how many tasks ended recently, and how long they waited for a worker."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.operations.sampling import Sampler, complete_sample, first_due_at, is_work
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.retries.put_off import waiting_since
from recovery.repositories.sql.tasks.time_ranges import number_range
from recovery.repositories.sql.unit import Unit
from recovery.storage.backends.sql import rounded_down, unindexed_number
from recovery.storage.clock import NOW
from recovery.storage.schema import in_state
from recovery.storage.settings import Settings

EXACT_TASKS: Final = 20_000
SAMPLES: Final = 2_000
"""The number of tasks in each sample. Each sample is four times as sparse as the previous one."""


@dataclass(slots=True)
class ActivityInterval:
    """Statistics on the tasks that arrived and ended in one time interval.

    `claimed` is how many of them reached a worker, and `waited_seconds` is how long those had queued in total.
    """

    start: float
    done: int = 0
    failed: int = 0
    claimed: int = 0
    waited_seconds: float = 0.0
    failed_attempts: int = 0
    arrived: int = 0

    @property
    def mean_wait_seconds(self) -> float:
        return self.waited_seconds / self.claimed if self.claimed else 0.0


@dataclass(slots=True)
class Activity:
    """Task statistics for consecutive time intervals of equal length, ending with the current interval.

    `is_estimate` is True if some counts were extrapolated from a sample.
    """

    intervals: list[ActivityInterval]
    as_of: float
    is_estimate: bool = False

    @property
    def total(self) -> ActivityInterval:
        names = ("done", "failed", "claimed", "waited_seconds", "failed_attempts", "arrived")
        sums = {name: sum(getattr(interval, name) for interval in self.intervals) for name in names}
        return ActivityInterval(self.intervals[0].start, **sums)


def activity(connection: sa.Connection, settings: Settings, interval_seconds: int, count: int) -> Activity:
    """Return statistics on recently ended tasks, in `count` intervals of `interval_seconds` each.

    A task also counts as failed if it expired, or was refused because its request had grown too large or too deep.
    """
    tasks = settings.tables.tasks
    row: Any = Sql(Unit(connection, settings)).execute(sa.select(NOW.label("now"), *number_range(tasks))).one()
    now, first, last = row
    start = (now // interval_seconds + 1 - count) * interval_seconds
    result = Activity([ActivityInterval(start + index * interval_seconds) for index in range(count)], now)
    is_recent = (tasks.c.ended_at >= start) & (tasks.c.ended_at <= now)
    slot = rounded_down((tasks.c.ended_at - start) / interval_seconds)
    wait = sa.case((tasks.c.claimed_at >= tasks.c.available_at, tasks.c.claimed_at - waiting_since(settings.tables)))
    recent = sa.select(slot.label("slot"), tasks.c.state, wait.label("wait")).where(is_recent, is_work(tasks))

    # Failures are rare, so a sample would miss them. Read them all through their index.
    all_failures = complete_sample(tasks, in_state(tasks, *states.TASK_BAD_ENDS))
    groups = list(connection.execute(_grouped(all_failures.restrict(recent).limit(EXACT_TASKS + 1))))
    sampled = [states.DONE]
    if sum(row.tasks for row in groups) > EXACT_TASKS:
        groups = []
        sampled += states.TASK_BAD_ENDS
    sampler = Sampler(Unit(connection, settings))
    samples = list(sampler.samples(first or 0, last or 0, EXACT_TASKS, SAMPLES))
    for sample in samples:
        rows = [row for row in connection.execute(_grouped(sample.restrict(recent))) if row.state in sampled]
        result.is_estimate |= sample.is_estimate and bool(rows)
        groups += rows
    due_at = first_due_at(settings.tables)
    arrivals = sa.select(rounded_down((due_at - start) / interval_seconds).label("slot"))
    arrivals = arrivals.where(
        unindexed_number(tasks.c.available_at) >= start, due_at.between(start, now), is_work(tasks)
    )
    for sample in samples:
        due = sample.restrict(arrivals).subquery().c
        for row in connection.execute(sa.select(due.slot, sa.func.sum(due.weight).label("tasks")).group_by(due.slot)):
            result.intervals[min(row.slot, count - 1)].arrived += round(row.tasks)
            result.is_estimate |= sample.is_estimate
    for seconds, task in sampler.retried_attempts(samples, start, EXACT_TASKS):
        result.intervals[min(seconds // interval_seconds, count - 1)].failed_attempts += round(task.weight)
        result.is_estimate |= task.weight != 1
    for row in groups:
        interval = result.intervals[min(row.slot, count - 1)]
        interval.done += round(row.tasks) * (row.state == states.DONE)
        interval.failed += round(row.tasks) * (row.state != states.DONE)
        interval.failed_attempts += round(row.tasks) * (row.state == states.FAILED)
        interval.claimed += round(row.claimed or 0)
        interval.waited_seconds += row.waited or 0.0
    return result


def _grouped(tasks: sa.Select[Any]) -> sa.Executable:
    rows = tasks.subquery().c
    total = sa.func.sum(rows.weight)
    claimed = total.filter(rows.wait.is_not(None)).label("claimed")
    waited = sa.func.sum(rows.weight * rows.wait).label("waited")
    return sa.select(rows.slot, rows.state, total.label("tasks"), claimed, waited).group_by(rows.slot, rows.state)


def database_time(connection: sa.Connection, settings: Settings) -> float:
    """Return the current time according to the database's clock, which is used for all task timestamps."""
    return float(Sql(Unit(connection, settings)).execute(sa.select(NOW)).scalar_one())
