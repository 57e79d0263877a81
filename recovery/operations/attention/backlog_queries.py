"""The queries that measure the backlog of a queue or a key, and how it has changed."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery.model import states
from recovery.model.messages import QueueStatus
from recovery.operations.growth import MINUTE_STEPS, STEP_SECONDS, BacklogHistory
from recovery.operations.open_tasks import SAMPLES
from recovery.operations.sampling import Sample, complete_sample, is_in_share, is_work
from recovery.operations.workload_statistics import WorkloadSql, is_of_tenants
from recovery.repositories.sql.common import Sql, cached_alias, first_by
from recovery.repositories.sql.entries import TASK, EntryKind
from recovery.repositories.sql.limits.tenant_pauses import pause_of
from recovery.repositories.sql.messages.keys import SEPARATOR, waits_for_key
from recovery.repositories.sql.retention.deleted_runs import DROPPED, DeletedRunSql
from recovery.repositories.sql.retries.put_off import waiting_since
from recovery.repositories.sql.tasks.lists import function_name
from recovery.repositories.sql.tasks.turns import TurnSql, count_claimable
from recovery.storage.backends.sql import is_same, rounded_down, unindexed_number, unindexed_text
from recovery.storage.schema import in_state

RECENT_SECONDS: Final = 900
SAMPLED_SHARE_MIN: Final = 0.1
"""The minimum fraction of the tasks that a backlog must make up for a sparse sample of it to be reliable."""


class Forecast(NamedTuple):
    """A prediction that workers will start `rate` tasks per second for the next `seconds` seconds."""

    rate: float
    seconds: float = math.inf


class Backlog(NamedTuple):
    """The size and age of a backlog: the waiting tasks of a whole queue, or of a single key."""

    size: int
    oldest_at: float
    key: str | None = None
    is_busy: bool = True
    """False if the task that holds the key is idle, for example because it sleeps or waits for an answer."""
    lacks_history: bool = False
    """True for a key whose tasks have `keep`. The summaries of deleted tasks are not broken down by key."""
    first_number: int | None = None
    first_deadline: float = math.inf
    """The lowest number and the earliest deadline among its blocked tasks."""
    tenants: Sequence[str | None] = ()
    """The tenants that wait for their limit or a 429, if the backlog is theirs. Others' starts do not shorten it."""
    paused_count: int = 0
    """The claimable tasks that it leaves out, because an operator has paused their tenants."""


class BacklogSql(Sql):
    """Reads the size, the makeup and the history of backlogs."""

    def __init__(self, workload: WorkloadSql) -> None:
        super().__init__(workload.unit)
        self._workload = workload
        self.now = workload.now
        self._by_queue: dict[str, list[Backlog]] = {}
        self._paused_claimable: dict[str, dict[str, int]] = {}
        self._queues_with_pauses: set[str] = set()

    def function_counts(self, status: QueueStatus) -> Counter[str | None]:
        """Estimate how many tasks of a queue's backlog each function has."""
        backlog = self.of_queue(status)[0]
        claimable = status.waiting - backlog.paused_count
        is_claimable = self._workload.open.is_sampled(status.queue)
        if backlog.paused_count:  # That sample may have hardly any of the other tenants' tasks.
            share = min(1.0, SAMPLES / max(1, claimable))
            is_claimable = self._is_claimable(status.queue) & is_in_share(self.tables.tasks.c.number, share)
        counts = self._function_counts(is_claimable, claimable)
        if blocked := backlog.size - claimable:
            is_sampled = is_in_share(self.tables.tasks.c.number, min(1.0, SAMPLES / blocked))
            is_counted = sa.case((is_sampled, self._has_busy_key(status.queue)), else_=sa.false())
            counts += self._function_counts(self._is_blocked(status.queue) & is_counted, blocked)
        return counts

    def _function_counts(self, is_sampled: sa.ColumnElement[bool], total: int) -> Counter[str | None]:
        """Estimate from a sample how many of `total` tasks each function has."""
        sample = sa.select(function_name(self.tables)).select_from(self.tables.tasks).where(is_sampled)
        counts = Counter(self.execute(sample).scalars())
        return Counter({name: round(total * count / counts.total()) for name, count in counts.items()})

    def of_queue(self, status: QueueStatus) -> list[Backlog]:
        """Return the backlog of the whole queue, followed by separate backlogs for up to two keys.

        A key can fall behind even though the queue keeps up. The keys chosen are the one with the most blocked tasks,
        and the one with the most newly blocked tasks.
        """
        if status.queue not in self._by_queue:
            paused = status.limit.operators_pauses() if status.limit else {}
            if paused:
                self._queues_with_pauses.add(status.queue)
            self._paused_claimable[status.queue] = count_claimable(self.unit, status.queue, list(paused))
            overall, *of_keys = self._read_backlogs(status)
            if status.limit is not None and status.limit.per_tenant:
                tenants = TurnSql.held_back_tenants(self.unit, status.queue, STEP_SECONDS)
                overall = overall._replace(tenants=[tenant for tenant in tenants if tenant not in paused])
            self._by_queue[status.queue] = [overall, *of_keys]
        return self._by_queue[status.queue]

    def of_paused_tenants(self, status: QueueStatus) -> Counter[str]:
        """Count the tasks of each tenant that an operator has paused, whether claimable or blocked by a key."""
        self.of_queue(status)
        counts = Counter(self._paused_claimable[status.queue])
        if status.blocked > status.event_waits:
            tasks = self.tables.tasks
            is_counted = waits_for_key(tasks, self.now) & (tasks.c.queue == status.queue)
            is_counted &= ~self._is_unpaused(status.queue)
            rows: Any = self.execute(sa.select(tasks.c.tenant, sa.func.count()).where(is_counted).group_by("tenant"))
            counts.update(dict(rows.all()))
        return counts

    def _read_claimable(self, status: QueueStatus) -> Backlog:
        oldest_at = status.oldest_at
        if paused_count := sum(self._paused_claimable[status.queue].values()):
            oldest = sa.select(sa.func.min(waiting_since(self.tables))).where(self._is_claimable(status.queue))
            oldest_at = self.execute(oldest).scalar()
        size = max(0, status.waiting - paused_count)
        return Backlog(size, self.now if oldest_at is None else oldest_at, paused_count=status.waiting - size)

    def _read_backlogs(self, status: QueueStatus) -> list[Backlog]:
        claimable = self._read_claimable(status)
        if status.blocked <= status.event_waits:
            return [claimable]
        tasks = self.tables.tasks
        size = sa.func.count()
        oldest_at = sa.func.min(tasks.c.available_at)
        first_number = sa.func.min(tasks.c.number)
        recent_size = size.filter(tasks.c.available_at > self.now - RECENT_SECONDS)
        is_counted = self._has_busy_key(status.queue)
        by_key = sa.select(
            size.label("size"),
            oldest_at.label("oldest_at"),
            tasks.c.key,
            is_counted.label("is_busy"),
            sa.func.count(tasks.c.keep).label("keep_count"),
            first_number.label("first_number"),
            sa.func.min(first_number).filter(is_counted).over().label("total_first_number"),
            sa.func.min(sa.func.min(tasks.c.deadline)).over().label("first_deadline"),
            sa.func.sum(size).filter(is_counted).over().label("total_size"),
            sa.func.min(oldest_at).filter(is_counted).over().label("total_oldest_at"),
            sa.func.row_number().over(order_by=(size.desc(), tasks.c.key)).label("rank"),
            sa.func.row_number().over(order_by=(recent_size.desc(), tasks.c.key)).label("recent_rank"),
        )
        lines = by_key.where(self._is_blocked(status.queue)).group_by(tasks.c.key).subquery()
        leaders = sa.select(lines).where((lines.c.rank == 1) | (lines.c.recent_rank == 1)).order_by(lines.c.rank)
        rows: Any = self.execute(leaders).all()
        total = claimable
        if rows and rows[0].total_size:
            total = claimable._replace(
                size=claimable.size + int(rows[0].total_size),
                oldest_at=min(claimable.oldest_at, rows[0].total_oldest_at),
                first_number=rows[0].total_first_number,
                first_deadline=rows[0].first_deadline,
            )
        return [
            total,
            *(
                Backlog(
                    row.size,
                    row.oldest_at,
                    row.key,
                    bool(row.is_busy),
                    row.keep_count > 0,
                    row.first_number,
                    row.first_deadline,
                )
                for row in rows
            ),
        ]

    def _is_blocked(self, queue: str) -> sa.ColumnElement[bool]:
        """Build the SQL condition that a task could start now if its key were free."""
        tasks = self.tables.tasks
        return waits_for_key(tasks, self.now) & (tasks.c.queue == queue) & self._is_unpaused(queue)

    def _is_claimable(self, queue: str) -> sa.ColumnElement[bool]:
        tasks = self.tables.tasks
        is_due = in_state(tasks, states.PENDING) & (tasks.c.available_at <= self.now)
        return is_due & (tasks.c.queue == queue) & self._is_unpaused(queue)

    def _is_unpaused(self, queue: str) -> sa.ColumnElement[bool]:
        """Build the SQL condition that no operator has paused a task's tenant. Only such tasks form a backlog."""
        if queue not in self._queues_with_pauses:
            return sa.true()
        pauses = self.tables.tenant_pauses
        pause = pause_of(pauses, queue, self.tables.tasks.c.tenant).where(pauses.c.ends_at.is_(None))
        return pause.scalar_subquery().is_(None)

    def _has_busy_key(self, queue: str) -> sa.ColumnElement[bool]:
        """Build the SQL condition that a blocked task waits behind real work, and not behind a sleep or a question.

        It is true if the task that holds the key, or a task that it called, is running or ready to run.
        """
        keys = self.tables.task_keys
        holder = cached_alias(self.tables.tasks, "holder")
        name = sa.literal(queue + SEPARATOR, sa.Text) + self.tables.tasks.c.key
        call = cached_alias(self.tables.tasks, "call")
        is_open_call = (call.c.caller == holder.c.number) & call.c.ended_at.is_(None)
        active_call = sa.select(call.c.caller).where(is_open_call, self._is_active(call)).limit(1).scalar_subquery()
        # If the task that holds the key is sleeping instead, more workers would not help the tasks behind it.
        is_busy = sa.select(self._is_active(holder) | active_call.is_not(None))
        is_busy = is_busy.where(keys.c.name == name, holder.c.number == keys.c.holder).correlate(self.tables.tasks)
        return is_busy.scalar_subquery()

    def _is_active(self, task: sa.FromClause) -> sa.ColumnElement[bool]:
        """Build the SQL condition that a task is running or claimable."""
        state = unindexed_text(task.c.state)  # Avoid the indexes of the states.
        return (state == states.RUNNING) | ((state == states.PENDING) & (task.c.available_at <= self.now))

    def _waiting(self, queue: str, key: str | None) -> list[sa.ColumnElement[bool]]:
        """Return SQL conditions that together select a queue's waiting tasks, optionally only those with `key`."""
        tasks = self.tables.tasks
        if key is not None:
            return [self._is_blocked(queue) & (tasks.c.key == key)]
        # The conditions are separate so that each can use an index.
        return [self._is_blocked(queue) & self._has_busy_key(queue), self._is_claimable(queue)]

    def history(self, queue: str, backlog: Backlog) -> BacklogHistory:
        """Build a time series of how many tasks entered and left a backlog, partly estimated from a sample."""
        tasks = self.tables.tasks
        history = BacklogHistory(self.now - backlog.oldest_at)
        since = waiting_since(self.tables)
        last_number = self._workload.last_number
        # The claimable tasks have already been counted by age, but together with those of paused tenants.
        for is_waiting in self._waiting(queue, backlog.key)[: 2 if backlog.paused_count else 1]:
            self._add(history, complete_sample(tasks, is_waiting), since, sa.cast(sa.null(), sa.Double), sa.true())
        first_waiting = backlog.first_number or last_number
        for group in self._workload.open.claimable(queue) if backlog.key is None else ():
            if not backlog.paused_count:
                history.add(group.open, group.age, None)
            first_waiting = min(first_waiting, group.first_number)
        first_waiting = min(first_waiting, last_number)
        is_member = (unindexed_text(tasks.c.queue) == queue) & is_work(tasks) & self._is_unpaused(queue)
        if backlog.key is not None:
            is_member &= unindexed_text(tasks.c.key) == backlog.key
        if backlog.tenants:
            is_member &= is_of_tenants(tasks, backlog.tenants)
        earliest = self.now - history.steps * STEP_SECONDS
        left_at = sa.func.coalesce(tasks.c.claimed_at, tasks.c.ended_at)
        has_left = is_member & (left_at > earliest) & (left_at >= tasks.c.available_at)
        # The tasks that have started most recently are those just before the first one that still waits.
        tops = [first_waiting - 1] if backlog.key is not None else [last_number, first_waiting - 1]
        share = backlog.size / (last_number - first_waiting + 1)
        samples = self._workload.samples_from(tops, self._workload.exact_count(share))
        exact_ages = []
        for sample in samples:
            start_ages = self._add(history, sample, since, left_at, has_left)
            exact_ages += [] if sample.is_estimate else start_ages
            self._add_earlier_runs(history, sample, is_member, self.now - backlog.oldest_at)
        if share < SAMPLED_SHARE_MIN and samples[-1].is_estimate:
            history.reliable_steps = min(history.steps, 1 + max(exact_ages, default=history.steps))
        if (deleted_until := self._workload.deleted_until.get(queue, earliest)) > earliest:
            if backlog.lacks_history:
                history.limit_to(self.now - deleted_until)
            elif backlog.key is None:
                history.rounding_steps = MINUTE_STEPS
                for row in DeletedRunSql(self.unit).waits(queue, earliest):
                    # Counting them later in their minute would inflate the past backlog, and so hide growth.
                    start_age = int((self.now - row.minute_at) // STEP_SECONDS)
                    arrival_age = start_age + row.wait_minutes * MINUTE_STEPS
                    history.add(float(row.run_count), arrival_age, start_age, was_dropped=row.function == DROPPED)
        return history

    def _add_earlier_runs(
        self, history: BacklogHistory, sample: Sample, is_member: sa.ColumnElement[bool], wait_seconds_max: float
    ) -> None:
        """Add to `history` the time that retried tasks and resumed workflows spent queueing for their earlier runs.

        A task's row shows only its latest run, so these times come from the journal.
        """
        tasks = self.tables.tasks
        journal = self.tables.journal
        run = cached_alias(journal, "run")
        is_earlier = (journal.c.number == run.c.number, journal.c.subject == TASK, journal.c.fence < run.c.fence)
        previous_end = first_by(
            sa.select(journal.c.ended_at).where(*is_earlier), journal.c.fence.desc()
        ).scalar_subquery()
        # The journal does not record when a workflow woke up. Assume that it waited no longer than tasks do now.
        woken_at = run.c.claimed_at - wait_seconds_max
        is_wait = run.c.kind.in_((EntryKind.SUSPENDED.value, EntryKind.SLEPT.value))
        is_chunk = run.c.kind == EntryKind.CHUNK.value
        since = sa.case(
            (is_wait & (previous_end < woken_at), woken_at), else_=sa.func.coalesce(previous_end, tasks.c.received_at)
        )
        is_counted = sa.and_(
            is_member,
            tasks.c.available_at > tasks.c.received_at,
            run.c.claimed_at > self.now - history.steps * STEP_SECONDS,
            # A job in chunks has been in the queue since its previous entry, unless it leaves long gaps.
            sa.case(
                (is_chunk, tasks.c.available_at <= run.c.ended_at + wait_seconds_max),
                else_=previous_end.is_(None) | is_wait,
            ),
        )
        runs = sample.source.join(run, is_same(run.c.number, tasks.c.number) & (run.c.subject == TASK))
        self._add(history, replace(sample, source=runs), since, run.c.claimed_at, is_counted)

    def _add(
        self,
        history: BacklogHistory,
        sample: Sample,
        since: sa.ColumnElement[Any],
        left_at: sa.ColumnElement[Any],
        condition: sa.ColumnElement[bool],
    ) -> list[int]:
        """Record in `history` when each matching task in the sample started and stopped waiting.

        Return how long ago the finished waits ended, in units of `STEP_SECONDS`.
        """
        arrival_age = rounded_down((self.now - since) / STEP_SECONDS).label("arrival_age")
        start_age = rounded_down((self.now - left_at) / STEP_SECONDS).label("start_age")
        was_dropped = self.tables.tasks.c.claimed_at.is_(None).label("was_dropped")
        rows = sample.restrict(sa.select(arrival_age, start_age, was_dropped).where(condition)).subquery().c
        kinds_of_wait = (rows.arrival_age, rows.start_age, rows.was_dropped)
        counts = sa.select(sa.func.sum(rows.weight).label("total"), *kinds_of_wait)
        groups: Any = self.execute(counts.group_by(*kinds_of_wait)).all()
        for count, arrived_steps_ago, left_steps_ago, is_dropped in groups:
            history.add(count, arrived_steps_ago, left_steps_ago, was_dropped=is_dropped)
        history.is_estimate |= sample.is_estimate and bool(groups)
        return [max(0, int(steps_ago)) for _, _, steps_ago, _ in groups if steps_ago is not None]

    def expiring(self, status: QueueStatus, backlog: Backlog, forecast: Forecast) -> int:
        """Estimate how many waiting tasks will expire before they start."""
        rate = forecast.rate
        tasks = self.tables.tasks
        conditions = self._waiting(status.queue, backlog.key)
        in_time = [is_waiting & (unindexed_number(tasks.c.deadline) > self.now) for is_waiting in conditions]
        safe_from = self.now + min(backlog.size / rate, forecast.seconds)
        claimable = self._workload.open.claimable(status.queue) if backlog.key is None else ()
        if min(part.first_deadline for part in (backlog, *claimable)) >= safe_from:
            return 0
        # `line` is the key that a task waits for, or NULL for a claimable task.
        line = sa.case((tasks.c.state == states.BLOCKED, tasks.c.key)).label("line")
        columns = (line, tasks.c.priority, tasks.c.available_at, tasks.c.number, tasks.c.deadline)
        rows = sa.union_all(*(sa.select(*columns).where(part) for part in in_time)).subquery().c
        order = (rows.priority.desc(), rows.available_at, rows.number) if backlog.key is None else (rows.number,)
        place: Any = sa.func.row_number().over(partition_by=rows.line, order_by=order)
        if backlog.key is None:
            # Keys share the slots. A blocked task waits for all earlier tasks, but each key runs at most once per
            # round.
            overall = sa.func.row_number().over(order_by=order)
            after_turns = (place + 1) * max(1, status.waiting - backlog.paused_count + status.running)
            place = sa.case((rows.line.is_(None), place), (overall < after_turns, overall), else_=after_turns)
        excess = sa.select((place - 1 - rate * (rows.deadline - self.now)).label("excess")).subquery().c.excess
        # An expired task frees its place, so not every task that is too far back will expire.
        row: Any = self.execute(sa.select(sa.func.count(), sa.func.max(excess)).where(excess > 0)).one()
        return int(min(row[0], math.ceil(row[1] or 0)))

    def have_others_waited(self, queue: str, backlog: Backlog) -> bool:
        """Return whether tasks with other keys, or no key, have also waited a while for a worker.

        If not, this key's backlog is not caused by a lack of workers.
        """
        tasks = self.tables.tasks
        is_waiting = in_state(tasks, states.PENDING) & (tasks.c.queue == queue) & self._is_unpaused(queue)
        is_late = tasks.c.available_at < self.now - STEP_SECONDS
        exists = sa.exists().where(is_waiting, is_late, tasks.c.key.is_distinct_from(backlog.key))
        return bool(self.execute(sa.select(exists)).scalar())

    def next_names_function(self, queue: str) -> bool:
        """Return whether the first pending task of a queue is for a task function, and not for a handler."""
        tasks = self.tables.tasks
        waiting = sa.select(function_name(self.tables)).where(in_state(tasks, states.PENDING), tasks.c.queue == queue)
        first = first_by(waiting, tasks.c.priority.desc(), tasks.c.available_at)
        return bool(self.execute(first).scalar())
