"""Statistics on each queue's throughput, and on each function's outcomes and run times (contract clause 8.18)."""

from __future__ import annotations

import json
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import accumulate, pairwise
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.messages import WorkerStatus
from recovery.model.workload import FunctionStats, QueueFlow, Workload, slots_of
from recovery.operations.open_tasks import OpenTasks
from recovery.operations.sampling import Sample, Sampler, complete_sample, first_due_at, is_work
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import EntryKind, longest_earlier_run, of_last_attempt
from recovery.repositories.sql.retention.deleted_runs import DeletedRunSql
from recovery.repositories.sql.tasks.lists import function_name
from recovery.repositories.sql.tasks.time_ranges import number_range
from recovery.repositories.sql.tasks.workers import WorkerSql
from recovery.repositories.sql.unit import Unit
from recovery.storage.backends.sql import json_values, unindexed_text
from recovery.storage.clock import NOW
from recovery.storage.schema import in_state, is_running
from recovery.storage.settings import Settings

EXACT_TASKS: Final = 5_000
EXACT_FACTOR_MAX: Final = 40
SAMPLES: Final = 400
MINUTE: Final = 60
HOUR: Final = 3_600
DELETED_RUNS_PER_MINUTE_MAX: Final = 20
"""The maximum number of deleted tasks per minute to include when computing a function's usual run time."""
BACKLOGS_MAX: Final = 3
"""The maximum number of long backlogs for which the tasks near the front are read exactly instead of sampled."""


@dataclass(slots=True)
class FunctionRuns:
    """Statistics on the ended tasks of one task function. `seconds` has the run times of sampled successful tasks."""

    done: float = 0
    failed: float = 0
    failed_attempts: float = 0
    seconds: list[float] = field(default_factory=list)
    weights: list[float] = field(default_factory=list)
    """How many tasks each item of `seconds` represents. If this is empty, they all count the same."""

    def add(self, state: str, seconds: float, weight: float) -> None:
        """Add the outcome and run time of one sampled task, which represents `weight` similar tasks."""
        if state == states.DONE:
            self.done += weight
            self.seconds.append(max(0.0, seconds))
            self.weights.append(weight)
        else:
            self.failed += weight
            self.failed_attempts += weight * (state == states.FAILED)

    def stats(self, function: str, *, is_estimate: bool) -> FunctionStats:
        """Summarize a task function's successes, failures, and median and 95th percentile run times."""
        times = (self.percentile(50), self.percentile(95))
        tasks = (round(self.done), round(self.failed))
        return FunctionStats(function, *tasks, *times, is_estimate, round(self.failed_attempts))

    def percentile(self, percent: int) -> float | None:
        """Return the given percentile of the run times, or None if there are no run times."""
        if not self.seconds:
            return None
        order = sorted(range(len(self.seconds)), key=self.seconds.__getitem__)
        weights = self.weights or [1.0] * len(order)
        totals = list(accumulate([weights[index] for index in order]))
        return self.seconds[order[bisect_left(totals, percent / 100 * totals[-1])]]


def workload(connection: sa.Connection, settings: Settings) -> Workload:
    """Return each queue's throughput over the last minute, and each function's statistics over the last hour."""
    unit = Unit(connection, settings)
    statistics = WorkloadSql(unit)
    return statistics.workload(WorkerSql(unit).seen(statistics.open.may_be_running))


class WorkloadSql(Sql):
    """Computes throughput and run time statistics from a sample of the tasks."""

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        row: Any = self.execute(sa.select(NOW, *number_range(self.tables.tasks))).one()
        self.now = float(row[0])
        self.first_number: int = row[1] or 0
        self.last_number: int = row[2] or 0

    def workload(self, workers: Sequence[WorkerStatus]) -> Workload:
        """Return the queue and function statistics for `Queue.workload`."""
        arrived, ended, is_estimate = self._last_minute()
        queues = []
        for name in sorted({*arrived, *(name for worker in workers if worker.is_alive for name in worker.queues)}):
            slots = slots_of(name, workers)
            count, busy = (None, None) if slots is None else (slots.count, slots.busy)
            counts = (round(arrived[name]), round(ended[name]))
            # A sample easily misses the few tasks of a quiet queue.
            may_be_missed = not ended[name] and any(sample.is_estimate for sample in self._samples)
            queues.append(QueueFlow(name, *counts, count, busy, is_estimate or may_be_missed))
        return Workload(self.now, tuple(queues), tuple(self._functions()), tuple(sorted(self.deleted_until)))

    @cached_property
    def open(self) -> OpenTasks:
        """The pending and running tasks."""
        return OpenTasks(self.unit)

    def start_count(self, queue: str, function: str | None, seconds: float, tenants: Sequence[str | None]) -> float:
        """Return how many tasks of a queue have started in the last `seconds`, perhaps of a function or tenants."""
        tasks = self.tables.tasks
        has_run = (tasks.c.state != states.PENDING) | (of_last_attempt(self.tables, "kind") == EntryKind.CHUNK.value)
        has_started = (tasks.c.claimed_at > self.now - seconds, has_run)
        started = sa.select(tasks.c.number).where(unindexed_text(tasks.c.queue) == queue, *has_started)
        if function is not None:
            started = started.where(function_name(self.tables) == function)
        if tenants:
            started = started.where(is_of_tenants(tasks, tenants))
        totals = (sa.select(sa.func.sum(sample.restrict(started).subquery().c.weight)) for sample in self._samples)
        return float(sum(self.execute(total).scalar() or 0 for total in totals))

    @cached_property
    def deleted_until(self) -> dict[str, float]:
        """For each queue, the time up to which statistics may miss tasks that the `keep` option has deleted.

        A queue is omitted if those tasks would have been deleted by now anyway.
        """
        latest = DeletedRunSql(self.unit).deleted_until()
        return {queue: at for queue, at in latest.items() if at > self.now - self.settings.retention_seconds}

    def _last_minute(self) -> tuple[dict[str, float], dict[str, float], bool]:
        """Count the tasks that arrived and ended in each queue during the last minute.

        Return the arrivals by queue, the ended tasks by queue, and whether the counts are estimates.
        """
        tasks = self.tables.tasks
        since = self.now - MINUTE
        due_at = first_due_at(self.tables)
        has_arrived = (tasks.c.available_at > since) & (due_at > since) & (due_at <= self.now)
        has_ended = (tasks.c.ended_at > since) & (tasks.c.ended_at <= self.now)
        changed = sa.select(tasks.c.queue, has_arrived.label("has_arrived"), has_ended.label("has_ended"))
        changed = changed.where(is_work(tasks), has_arrived | has_ended)
        arrived = defaultdict[str, float](float)
        ended = defaultdict[str, float](float)
        # One sparse sample makes all counts estimates, because it may have missed tasks in other queues too.
        is_estimate = False
        for sample in self._samples:
            rows = sample.restrict(changed).subquery().c
            total = sa.func.sum(rows.weight)
            counts = sa.select(rows.queue, total.filter(rows.has_arrived), total.filter(rows.has_ended))
            groups: Any = self.execute(counts.group_by(rows.queue))
            for name, arrivals, endings in groups:
                arrived[name] += arrivals or 0
                ended[name] += endings or 0
                is_estimate |= sample.is_estimate
        return arrived, ended, is_estimate

    def usual_runs(self, queues: Sequence[str]) -> dict[tuple[str, str | None], FunctionRuns]:
        """Return the run times of a sample of successful tasks, grouped by queue and function."""
        tasks = self.tables.tasks
        earlier_run = sa.case((tasks.c.fence > 1, longest_earlier_run(self.tables)))
        runs = self._runs(tasks.c.number, tasks.c.queue, earlier_run)
        runs = runs.where(tasks.c.queue.in_(queues), tasks.c.state == states.DONE)
        usual = defaultdict[tuple[str, str | None], FunctionRuns](FunctionRuns)
        seen_numbers = set()
        for sample in self._samples:
            for function, seconds, number, queue, earlier_seconds, _ in self._read(sample, runs):
                if number not in seen_numbers:
                    seen_numbers.add(number)
                    usual[queue, function].seconds.append(max(0.0, seconds, earlier_seconds or 0.0))
        for row in self.deleted_runs(queues):
            typical_count = min(int(row.run_count), DELETED_RUNS_PER_MINUTE_MAX) - 1
            usual[row.queue, row.function].seconds += [row.median_seconds] * typical_count + [row.longest_seconds]
        return dict(usual)

    def deleted_runs(self, queues: Sequence[str], since: float = 0.0) -> Sequence[Any]:
        """Return per-minute counts and run times for tasks that no longer exist because of their `keep` option."""
        affected = [queue for queue in queues if queue in self.deleted_until]
        return DeletedRunSql(self.unit).minutes(affected, since) if affected else ()

    def done_counts(self, seconds: float) -> dict[tuple[str, str | None], float]:
        """Count the tasks that succeeded in the last `seconds`, by queue and function, including deleted tasks."""
        tasks = self.tables.tasks
        counts = defaultdict[tuple[str, str | None], float](float)
        runs = self._runs(tasks.c.queue).where(tasks.c.state == states.DONE, tasks.c.ended_at > self.now - seconds)
        for sample in self._samples:
            for function, _, queue, weight in self._read(sample, runs):
                counts[queue, function] += weight
        for row in self.deleted_runs(list(self.deleted_until), self.now - seconds):
            counts[row.queue, row.function] += float(row.run_count)
        return counts

    def _functions(self) -> list[FunctionStats]:
        tasks = self.tables.tasks
        is_recent = tasks.c.ended_at > self.now - HOUR
        is_bad = in_state(tasks, *states.TASK_BAD_ENDS)
        # Failures are rare, so a sample would miss them. Read them all through their index.
        some_failures = sa.select(tasks.c.number).where(is_bad, is_recent).limit(EXACT_TASKS + 1).subquery()
        are_few = self.execute(sa.select(sa.func.count()).select_from(some_failures)).scalar_one() <= EXACT_TASKS
        recent = self._runs(tasks.c.state).where(is_recent)
        rows = self._read(complete_sample(tasks, is_bad), recent) if are_few else []
        sampled = [states.DONE] if are_few else [states.DONE, *states.TASK_BAD_ENDS]
        is_estimate = False
        for sample in self._samples:
            if sampled_rows := self._read(sample, recent.where(unindexed_text(tasks.c.state).in_(sampled))):
                rows += sampled_rows
                is_estimate |= sample.is_estimate
        functions = defaultdict[str, FunctionRuns](FunctionRuns)
        for function, seconds, state, weight in rows:
            if function is not None:
                functions[function].add(state, seconds, weight)
        name = function_name(self.tables)
        for _, task in Sampler(self.unit).retried_attempts(
            self._samples, self.now - HOUR, EXACT_TASKS, name, narrowing=[self.open.may_have_returned]
        ):
            if task.function is not None:
                functions[task.function].failed_attempts += task.weight
                is_estimate |= task.weight != 1
        stats = [runs.stats(name, is_estimate=is_estimate) for name, runs in functions.items()]
        return sorted(stats, key=lambda row: (-row.failed, -row.failed_attempts, -row.done, row.function))

    def _runs(self, *columns: sa.ColumnElement[Any]) -> sa.Select[Any]:
        """Select each task's function name and run time, followed by the given columns."""
        tasks = self.tables.tasks
        last = tasks.c.ended_at - tasks.c.claimed_at
        chunk = sa.case((tasks.c.fence > 1, longest_earlier_run(self.tables, [EntryKind.CHUNK])))
        seconds = sa.case((chunk > last, chunk), else_=last)  # A job's last chunk is often empty.
        return sa.select(function_name(self.tables), seconds, *columns).where(is_work(tasks))

    def _read(self, sample: Sample, query: sa.Select[Any]) -> list[Any]:
        """Run a query on a sample. The last column of each row is its weight."""
        return list(self.execute(sample.restrict(query)).all())

    def exact_count(self, share: float) -> int:
        """Return how many rows to read in full, instead of sampling them, when analyzing a backlog.

        `share` is the fraction of recent rows that belong to the backlog. A small share needs more rows.
        """
        return round(EXACT_TASKS * min(1 / share, EXACT_FACTOR_MAX))

    @cached_property
    def _samples(self) -> list[Sample]:
        """The samples from which statistics are estimated. They favor tasks that recently arrived or ended."""
        tasks = self.tables.tasks
        tops = [self.last_number]
        # In a long backlog, the tasks that ended recently are far from the newest rows, but close to the running tasks.
        if self.last_number - self.first_number >= EXACT_TASKS:
            numbers = sa.select(tasks.c.queue, tasks.c.number).where(is_running(tasks), self.open.may_be_running)
            running = self.connection.execute(numbers)
            newest = Counter[str]()
            for name, number in running:
                newest[name] = max(newest[name], number)
            for name in self.open.by_queue.keys() - newest.keys():  # A limit can leave a queue without a running task.
                if claimable := self.open.claimable(name):
                    newest[name] = min(row.first_number for row in claimable)
            for _, number in newest.most_common():
                if tops[-1] - number > EXACT_TASKS / 2 and len(tops) <= BACKLOGS_MAX:
                    tops.append(number)
        return self.samples_from(tops, EXACT_TASKS)

    def samples_from(self, tops: Sequence[int], exact_count: int) -> list[Sample]:
        """Sample the tasks table, concentrating on the rows of interest in `tops`, which must be in descending order.

        From each of those row numbers, `exact_count` rows are read going backwards. The remaining rows are only
        sampled.
        """
        sampler = Sampler(self.unit)
        ranges = pairwise([*tops, self.first_number - 1])
        return [sample for top, below in ranges for sample in sampler.samples(below + 1, top, exact_count, SAMPLES)]


def is_of_tenants(tasks: sa.Table, tenants: Sequence[str | None]) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a task has one of these tenants. They may be more than a statement's parameters."""
    names = json_values(sa.literal(json.dumps(tenants))).table_valued("value")
    return tasks.c.tenant.in_(sa.select(names.c.value))
