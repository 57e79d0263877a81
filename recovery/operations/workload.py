"""Count what arrives and ends in each queue, and how each task function fares (clause 8.18). Nothing is changed."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery.model import states
from recovery.model.messages import WorkerStatus
from recovery.model.workload import FunctionStats, QueueFlow, Workload, slots_of
from recovery.operations.sampling import is_work, number_range, samples
from recovery.repositories import Unit, WorkerRepository
from recovery.repositories.base import Repository
from recovery.repositories.tasks.lists import function_name
from recovery.storage.clock import NOW
from recovery.storage.schema import in_state, is_running
from recovery.storage.settings import Settings

EXACT_TASKS: Final = 5_000
SAMPLES: Final = 400
MINUTE, HOUR = 60, 3_600
BACKLOGS_MAX: Final = 3
"""Of how many long backlogs the start is read in full."""


class Flow(NamedTuple):
    """How many tasks of a queue became claimable in some period, and how many ended."""

    arrived: int = 0
    ended: int = 0
    is_estimate: bool = False


@dataclass(slots=True)
class Runs:
    """The ended tasks of a function. `seconds` has the run times of the done ones that were read."""

    done: int = 0
    failed: int = 0
    seconds: list[float] = field(default_factory=list)
    is_estimate: bool = False

    def percentile(self, percent: int) -> float | None:
        """Return the run time that so many percent did not exceed."""
        return sorted(self.seconds)[math.ceil(percent / 100 * len(self.seconds)) - 1] if self.seconds else None


def workload(connection: sa.Connection, settings: Settings) -> Workload:
    """Return the flows of the last minute, and the task functions of the last hour."""
    unit = Unit(connection, settings)
    return WorkloadRepository(unit).workload(WorkerRepository(unit).seen())


class WorkloadRepository(Repository):
    """Reads a sample of the tasks as of one moment."""

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        row: Any = self.execute(sa.select(NOW, *number_range(self.tables.tasks))).one()
        self.now, self._first, self._last = float(row[0]), row[1] or 0, row[2] or 0

    def workload(self, workers: Sequence[WorkerStatus]) -> Workload:
        """See `Queue.workload`."""
        flows, queues = self.flows(self.now - MINUTE, self.now), []
        for name in sorted({*flows, *(name for worker in workers if worker.is_alive for name in worker.queues)}):
            (arrived, ended, is_estimate), slots = flows.get(name, Flow()), slots_of(name, workers)
            count, busy = (None, None) if slots is None else (slots.count, slots.busy)
            queues.append(QueueFlow(name, arrived, ended, count, busy, is_estimate))
        functions = [
            FunctionStats(name, runs.done, runs.failed, runs.percentile(50), runs.percentile(95), runs.is_estimate)
            for name, runs in self._functions().items()
        ]
        functions.sort(key=lambda stats: (-stats.failed, -stats.done, stats.function))
        return Workload(self.now, tuple(queues), tuple(functions))

    def flows(self, since: float, until: float) -> dict[str, Flow]:
        """Count the tasks of each queue that became claimable, and those that ended, after `since` and by `until`."""
        tasks, count = self.tables.tasks, sa.func.count()
        has_arrived, has_ended = ((at > since) & (at <= until) for at in (tasks.c.available_at, tasks.c.ended_at))
        counts = sa.select(tasks.c.queue, count.filter(has_arrived), count.filter(has_ended))
        counts = counts.where(is_work(tasks), has_arrived | has_ended).group_by(tasks.c.queue)
        flows: dict[str, Flow] = defaultdict(Flow)
        for weight, is_chosen in self._samples:
            for name, arrived, ended in self.connection.execute(counts.where(is_chosen)):
                before = flows[name]
                sums = (before.arrived + weight * arrived, before.ended + weight * ended)
                flows[name] = Flow(*sums, before.is_estimate or weight > 1)
        return dict(flows)

    def usual_runs(self, queues: Sequence[str]) -> dict[tuple[str, str | None], Runs]:
        """Return the run times of done tasks, of any age, by queue and function."""
        tasks, usual = self.tables.tasks, defaultdict[tuple[str, str | None], Runs](Runs)
        for _, row in self._ended(tasks.c.queue.in_(queues), tasks.c.state == states.DONE):
            usual[row.queue, row.function].seconds.append(max(0.0, row.seconds))
        return dict(usual)

    def _functions(self) -> dict[str, Runs]:
        tasks, functions = self.tables.tasks, defaultdict[str, Runs](Runs)
        is_recent, is_bad = tasks.c.ended_at > self.now - HOUR, in_state(tasks, *states.TASK_BAD_ENDS)
        # Failures are rare, so a sample would miss them. They have an index.
        some_failures = sa.select(tasks.c.number).where(is_bad, is_recent).limit(EXACT_TASKS + 1).subquery()
        are_few = self.execute(sa.select(sa.func.count()).select_from(some_failures)).scalar_one() <= EXACT_TASKS
        rows = [(1, row) for row in self.execute(self._runs().where(is_bad, is_recent))] if are_few else []
        sampled = [states.DONE] if are_few else [states.DONE, *states.TASK_BAD_ENDS]
        for weight, row in [*rows, *self._ended(is_recent, tasks.c.state.concat("").in_(sampled))]:
            if row.function is not None:
                runs, is_done = functions[row.function], row.state == states.DONE
                runs.done, runs.failed = runs.done + weight * is_done, runs.failed + weight * (not is_done)
                runs.seconds += [max(0.0, row.seconds)] if is_done else []
                runs.is_estimate |= weight > 1
        return functions

    def _runs(self) -> sa.Select[Any]:
        tasks = self.tables.tasks
        seconds = (tasks.c.ended_at - tasks.c.claimed_at).label("seconds")
        return sa.select(tasks.c.queue, tasks.c.state, function_name(self.tables), seconds).where(is_work(tasks))

    def _ended(self, *conditions: sa.ColumnElement[bool]) -> Iterator[tuple[int, Any]]:
        runs = self._runs().where(*conditions)
        return ((weight, row) for weight, is_chosen in self._samples for row in self.execute(runs.where(is_chosen)))

    @cached_property
    def _samples(self) -> list[tuple[int, sa.ColumnElement[bool]]]:
        """Tasks end at the start of a backlog, however long it is. So a new sample begins at the running ones."""
        tasks, tops = self.tables.tasks, [self._last]
        if self._last - self._first >= EXACT_TASKS:
            running = self.connection.execute(sa.select(tasks.c.queue, tasks.c.number).where(is_running(tasks)))
            newest = Counter[str]()
            for name, number in running:
                newest[name] = max(newest[name], number)
            for _, number in newest.most_common():
                if tops[-1] - number > EXACT_TASKS / 2 and len(tops) <= BACKLOGS_MAX:
                    tops.append(number)
        ranges = pairwise([*tops, self._first - 1])
        return [sample for top, below in ranges for sample in samples(tasks, below + 1, top, EXACT_TASKS, SAMPLES)]
