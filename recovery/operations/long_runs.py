"""Detect running tasks that seem to hang: no progress for far longer than usual (contract clause 8.14)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import overview as kinds
from recovery.model import states
from recovery.model.durations import ago, span
from recovery.model.messages import Task
from recovery.model.overview import EXAMPLES_MAX, Concern
from recovery.model.suggestions import suggested
from recovery.operations.workload_statistics import HOUR, FunctionRuns, WorkloadSql
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.tasks.lists import function_name, has_state
from recovery.short_ids import short_id
from recovery.storage.schema import is_running

LONG_SECONDS_MIN: Final = 60
USUAL_RUNS_MIN: Final = 5
MEDIAN_FACTOR: Final = 10
P95_FACTOR: Final = 3
LONGEST_FACTOR: Final = 2
"""A task counts as hung only beyond all three multiples of its usual run times, so that slow outliers do not."""
SEARCHED_TASKS_MAX: Final = 1_000_000
"""The maximum number of recent tasks to scan when looking for past runs of a rarely used function."""


class LongRuns(Sql):
    """Finds the running tasks that seem to hang."""

    def __init__(self, workload: WorkloadSql) -> None:
        super().__init__(workload.unit)
        self._workload = workload
        self.now = workload.now

    def concerns(self) -> Iterator[Concern]:
        """Report the hung tasks, as one problem per task function. Tasks without a function are grouped by queue."""
        tasks = self.tables.tasks
        is_live = is_running(tasks) & has_state(self.tables, states.RUNNING) & self._workload.open.may_be_running
        for rows, usually in self._hung_tasks(is_live):
            duration = self._duration_text(rows[0])
            sentence = f"{len(rows)} running for {'up to ' if rows[1:] else ''}{duration}, but {usually}"
            task_ids = tuple(row.task_id for row in rows[:EXAMPLES_MAX])
            yield Concern(
                kinds.RUNNING_LONG, len(rows), sentence, suggested("show", short_id(task_ids[0])), None, task_ids
            )

    def problem_of(self, task: Task) -> str | None:
        """Return a sentence that compares a hung task's run time with the usual one, or None if it is not hung."""
        inbox = self.tables.inbox
        number = sa.select(inbox.c.number).where(inbox.c.task_id == task.task_id).correlate(None).scalar_subquery()
        for rows, usually in self._hung_tasks(self.tables.tasks.c.number == number):
            return f"it has run for {self._duration_text(rows[0])}, but {usually}"
        return None

    def _duration_text(self, row: Any) -> str:
        since_progress = " since the last progress" if row.active_at > row.claimed_at else ""
        return ago(self.now - row.active_at) + since_progress

    def _hung_tasks(self, condition: sa.ColumnElement[bool]) -> Iterator[tuple[list[Any], str]]:
        """Yield the tasks that seem to hang, grouped by function, with a phrase such as "export() usually takes 2 s".

        Each group starts with the task that has gone the longest without progress.
        """
        inactive = defaultdict(list)
        for row in self._inactive_tasks(condition):
            inactive[row.queue, row.function].append(row)
        # To save queries, read the usual run times only if some task has shown no progress for a minute.
        usual = self._workload.usual_runs(sorted({queue for queue, _ in inactive})) if inactive else {}
        for (queue, function), rows in inactive.items():
            runs = usual.get((queue, function), FunctionRuns())
            limit: float = HOUR
            usually = "is not known to take that long"
            if len(runs.seconds) >= USUAL_RUNS_MIN:
                limit = _hang_threshold_seconds(runs)
                usually = f"usually takes {span(runs.percentile(50) or 0)}"
            elif self.now - rows[0].active_at > HOUR:
                limit = max(HOUR, LONGEST_FACTOR * self._longest_recent_seconds(queue, function))
            if hung := [row for row in rows if self.now - row.active_at > limit]:
                subject = f"{function}()" if function else f"a task of {queue!r}"
                yield hung, f"{subject} {usually}"

    def _inactive_tasks(self, condition: sa.ColumnElement[bool]) -> list[Any]:
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        logs = self.tables.logs
        task_id = sa.select(inbox.c.task_id).where(inbox.c.number == tasks.c.number).label("task_id")
        steps = self.tables.steps
        signs_of_life = sa.union_all(
            sa.select(tasks.c.claimed_at.label("at")).correlate(tasks),
            sa.select(logs.c.reported_at).where(logs.c.number == tasks.c.number).correlate(tasks),
            sa.select(steps.c.taken_at).where(steps.c.number == tasks.c.number).correlate(tasks),
        ).subquery()
        active_at = sa.select(sa.func.max(signs_of_life.c.at)).label("active_at")
        running = sa.select(task_id, tasks.c.queue, tasks.c.claimed_at, active_at, function_name(self.tables))
        rows = self.execute(running.where(condition, active_at <= self.now - LONG_SECONDS_MIN))
        return sorted(rows, key=lambda row: (row.active_at, row.task_id))

    def _longest_recent_seconds(self, queue: str, function: str | None) -> float:
        """Return how long a rare, slow function such as a nightly export may take, so that it is not reported as hung.

        Only successes that took over six minutes count. Return the longest of the last five, or 0 if there are fewer.
        """
        tasks = self.tables.tasks
        seconds = tasks.c.ended_at - tasks.c.claimed_at
        # The regular sample misses rare functions. Reading the function of only the slow runs keeps this quick.
        is_long = (tasks.c.state == states.DONE) & (tasks.c.queue == queue) & (seconds > HOUR / MEDIAN_FACTOR)
        is_wanted = sa.case((is_long, function_name(self.tables).is_not_distinct_from(function)), else_=sa.false())
        newest = sa.select(seconds.label("seconds"), is_wanted.label("is_wanted")).order_by(tasks.c.number.desc())
        rows = newest.limit(SEARCHED_TASKS_MAX).subquery().c
        runs = sa.select(rows.seconds).where(rows.is_wanted).limit(USUAL_RUNS_MIN)
        durations: list[float] = list(self.execute(runs).scalars())
        return max(durations) if len(durations) == USUAL_RUNS_MIN else 0.0


def _hang_threshold_seconds(runs: FunctionRuns) -> float:
    """Return the number of seconds without progress after which a task counts as hung, based on past run times."""
    return max(
        MEDIAN_FACTOR * (runs.percentile(50) or 0),
        P95_FACTOR * (runs.percentile(95) or 0),
        min(LONGEST_FACTOR * max(runs.seconds), HOUR),  # Capped, so that one past hang does not mask the next for long.
    )
