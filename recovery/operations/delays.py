"""Work that takes too long: queues that fall behind, and tasks that run far longer than usual (clause 8.14)."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import overview as kinds
from recovery.model import states
from recovery.model.durations import ago, span
from recovery.model.messages import QueueStatus, Task, WorkerStatus
from recovery.model.overview import EXAMPLES_MAX, Concern
from recovery.model.queue_limits import Pace
from recovery.model.suggestions import suggested
from recovery.model.workload import busy_text, slots_of
from recovery.operations.workload import MINUTE, Flow, Runs, WorkloadRepository
from recovery.repositories import Unit
from recovery.repositories.base import Repository, first_by
from recovery.repositories.tasks.lists import function_name, has_state
from recovery.storage.schema import in_state, is_running

BEHIND_SECONDS: Final = 120
BEHIND_TASKS_MIN: Final = 10
BEHIND_FACTOR: Final = 1.1
"""How many times as many tasks must arrive as end. With less, a backlog is taken to be level."""
LONG_SECONDS_MIN: Final = 60
USUAL_RUNS_MIN: Final = 5
MEDIAN_FACTOR, P95_FACTOR = 10, 3


class Delays(Repository):
    """Looks at the flow of tasks only where something has waited or run for a minute."""

    def __init__(self, unit: Unit, now: float) -> None:
        super().__init__(unit)
        self.now = now

    @cached_property
    def _workload(self) -> WorkloadRepository:
        return WorkloadRepository(self.unit)

    def backlog(self, status: QueueStatus, workers: Sequence[WorkerStatus]) -> Iterator[Concern]:
        """Yield a concern if the tasks of a served queue will expire, or if it keeps falling behind."""
        if status.oldest_at is None:
            return
        waited, limit = self.now - status.oldest_at, status.limit
        period = max(MINUTE, waited / 2)
        earlier, recent, last = self._flows(status.queue, period) if waited >= MINUTE else (Flow(), Flow(), None)
        rates = [] if limit is None or limit.rate is None else [1 / Pace.of(limit.rate).interval_seconds]
        # The running tasks may end at once, and workers may just have been added.
        if last is not None and (best := max((recent.ended + status.running) / period, last.ended / MINUTE)):
            rates.append(best)
        is_long = status.waiting >= BEHIND_TASKS_MIN and waited >= BEHIND_SECONDS
        is_behind = is_long and _grows(earlier) and _grows(recent) and last is not None and last.arrived >= last.ended
        waiting = f"{status.waiting} waiting in {status.queue!r}"
        if rates and (count := self._expiring(status, min(rates))):
            sentence = f"About {count} of the {waiting} will expire at {_per_minute(min(rates))} a minute"
            kind, factor = kinds.WILL_EXPIRE, status.waiting / max(1, status.waiting - count)
        elif is_behind:
            about = "about " if recent.is_estimate else ""
            flows = f"{about}{_per_minute(recent.arrived / period)} arrive and {_per_minute(recent.ended / period)} end"
            sentence = f"{waiting}, for up to {ago(waited)}, and it keeps falling behind: {flows} a minute"
            kind, count, factor = kinds.FALLING_BEHIND, status.waiting, recent.arrived / max(1, recent.ended)
        else:
            return
        cause, command = self._cause(status, workers, factor)
        yield Concern(kind, count, f"{sentence}. {cause[0].upper()}{cause[1:]}", command, status.queue)

    def _flows(self, queue: str, period: float) -> tuple[Flow, Flow, Flow]:
        """Return the flows of the last two periods, and of the last minute."""
        times = ((2 * period, period), (period, 0.0), (MINUTE, 0.0))
        flows = (self._workload.flows(self.now - start, self.now - end).get(queue, Flow()) for start, end in times)
        earlier, recent, last = flows
        return earlier, recent, last

    def _expiring(self, status: QueueStatus, rate: float) -> int:
        """Estimate how many waiting tasks will expire if so many start each second, in the order of their claims."""
        tasks = self.tables.tasks
        is_waiting = (in_state(tasks, states.PENDING), tasks.c.queue == status.queue, tasks.c.available_at <= self.now)
        in_time = (*is_waiting, tasks.c.deadline > self.now)
        is_at_risk = sa.exists().where(*in_time, tasks.c.deadline + 0 < self.now + status.waiting / rate)
        if not self.execute(sa.select(is_at_risk)).scalar():
            return 0
        place = sa.func.row_number().over(order_by=(tasks.c.priority.desc(), tasks.c.available_at, tasks.c.number))
        places = sa.select((place - 1 - rate * (tasks.c.deadline - self.now)).label("excess")).where(*in_time)
        excess = places.subquery().c.excess
        # A task that expires needs no start, so not every task that is too far back expires.
        row: Any = self.execute(sa.select(sa.func.count(), sa.func.max(excess)).where(excess > 0)).one()
        return int(min(row[0], math.ceil(row[1] or 0)))

    def _cause(self, status: QueueStatus, workers: Sequence[WorkerStatus], factor: float) -> tuple[str, str]:
        """Say what holds a queue back, and what would help. It needs `factor` times its present speed."""
        if status.limit is not None and status.limit.reason is not None:
            return status.limit.reason, suggested("limit", status.queue)
        slots = slots_of(status.queue, workers)
        more = math.ceil((slots.count if slots else max(1, status.running)) * min(factor, 10))
        command = self.worker_command(status.queue, more)
        if slots is None:
            return f"{status.running} are running; add slots or workers", command
        return f"{busy_text(slots)}; add slots or workers", command

    def worker_command(self, queue: str, slots: int | None = None) -> str:
        """Return a command that starts a worker: with `--app` if the next task names a function, else `--handler`."""
        tasks = self.tables.tasks
        waiting = sa.select(function_name(self.tables)).where(in_state(tasks, states.PENDING), tasks.c.queue == queue)
        first = first_by(waiting, tasks.c.priority.desc(), tasks.c.available_at)
        code = {"app": "MODULE:APP"} if self.execute(first).scalar() else {"handler": "MODULE:FUNCTION"}
        return suggested("work", queue=queue, slots=None if slots is None else str(slots), **code)

    def running_long(self) -> Iterator[Concern]:
        """Yield the running tasks of each function, or else queue, that have run far longer than is usual for it."""
        tasks, inbox = self.tables.tasks, self.tables.inbox
        task_id = sa.select(inbox.c.task_id).where(inbox.c.number == tasks.c.number).label("task_id")
        is_long = tasks.c.claimed_at <= self.now - LONG_SECONDS_MIN
        running = sa.select(task_id, tasks.c.queue, tasks.c.claimed_at, function_name(self.tables))
        rows = self.execute(running.where(is_running(tasks), has_state(tasks, states.RUNNING), is_long)).all()
        usual = self._workload.usual_runs(sorted({row.queue for row in rows})) if rows else {}
        limits = {subject: _far_longer(runs) for subject, runs in usual.items()}
        groups = defaultdict(list)
        for row in sorted(rows, key=lambda row: (row.claimed_at, row.task_id)):
            if self.now - row.claimed_at > limits.get((row.queue, row.function), math.inf):
                groups[row.queue, row.function].append(row)
        for (queue, function), group in groups.items():
            how_long = f"{'up to ' if len(group) > 1 else ''}{ago(self.now - group[0].claimed_at)}"
            sentence = f"{len(group)} running for {how_long}, but {_usually(queue, function, usual[queue, function])}"
            task_ids = tuple(row.task_id for row in group[:EXAMPLES_MAX])
            yield Concern(kinds.RUNNING_LONG, len(group), sentence, suggested("show", task_ids[0][:12]), None, task_ids)

    def usual_time(self, task: Task) -> str | None:
        """Say how long such a task usually takes, if this running one has taken far longer."""
        seconds = self.now - (task.started_at or self.now)
        if seconds < LONG_SECONDS_MIN:
            return None
        runs = self._workload.usual_runs([task.queue]).get((task.queue, task.function), Runs())
        return _usually(task.queue, task.function, runs) if seconds > _far_longer(runs) else None


def _grows(flow: Flow) -> bool:
    return flow.arrived > BEHIND_FACTOR * flow.ended


def _per_minute(rate: float) -> str:
    return f"{MINUTE * rate:.0f}" if MINUTE * rate >= 10 else f"{MINUTE * rate:.2g}"


def _far_longer(runs: Runs) -> float:
    """Return the seconds beyond which a run is unusual. Too few runs say nothing."""
    if len(runs.seconds) < USUAL_RUNS_MIN:
        return math.inf
    return max(MEDIAN_FACTOR * (runs.percentile(50) or 0), P95_FACTOR * (runs.percentile(95) or 0))


def _usually(queue: str, function: str | None, runs: Runs) -> str:
    subject = f"{function}()" if function else f"a task of {queue!r}"
    return f"{subject} usually takes {span(runs.percentile(50) or 0)}"
