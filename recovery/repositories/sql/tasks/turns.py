"""Choose the next tasks of a queue whose tenants take turns (clauses 17.10 and 17.11).

A partial index sorts the pending tasks of each priority into groups, one for each tenant (`turn_group`). A claim goes
round these groups in the order of their names, and begins after the tenant that had the last turn. It needs one index
lookup for each group that it visits, however many tasks or tenants there are, and one for its tenant's pause.

Two kinds of tasks are not in their tenant's group until a claim puts them there:

- A delayed task is in a group of its own until it is claimable. So a tenant that has only such tasks costs nothing.
- A task without a tenant is missing from the index if its sender did not know of the limit. A claim adds it once it is
  the oldest claimable task.
"""

from __future__ import annotations

import json
import math
from functools import cache
from itertools import zip_longest
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.workload import slots_of
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.limits.start_limits import LimitRow, LimitSql, TenantUsage
from recovery.repositories.sql.limits.tenant_pauses import pause_of
from recovery.repositories.sql.queries import each_priority
from recovery.repositories.sql.rows import Row
from recovery.repositories.sql.tasks.claimable import (
    LIMIT,
    ONE,
    SearchRow,
    in_claim_order,
    is_unpaused,
    locked_columns,
    may_run,
    search_rows,
    skipping_locked,
)
from recovery.repositories.sql.tasks.workers import WorkerSql
from recovery.repositories.sql.unit import Unit
from recovery.storage.backends.sql import is_any, json_values, unindexed_number
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import DELAYED_GROUP, TENANT_GROUP, Tables, in_state, turn_group, turn_priority

REGROUPED_MAX: Final = 200
"""The most tasks of each priority that one claim adds to the index."""
UNKNOWN_PLACES: Final = REGROUPED_MAX
"""The free places of a queue in which some tasks' tenants are unknown, until a claim puts them into their groups."""
ENDED_DELAYS_MAX: Final = 10_000
"""The most delayed tasks of each priority that one claim puts into their tenants' groups."""
QUEUE: Final = sa.bindparam("of_queue", type_=sa.Text)
PRIORITY: Final = sa.bindparam("of_priority", type_=sa.Integer)


class PriorityRow(Row):
    """A priority that has claimable tasks."""

    priority: int
    # Whether a task in the delayed group has become claimable.
    has_ended_delay: bool
    # Whether the oldest task is missing from the index.
    has_unindexed: bool


class TenantRow(Row):
    """A tenant, or None for the tasks without one."""

    tenant: str | None


class TurnSql(Sql):
    """Finds the tasks whose turn it is, in one queue that has a `per_tenant` limit."""

    def __init__(self, unit: Unit, limit: LimitRow, usage: TenantUsage | None = None) -> None:
        super().__init__(unit)
        self._limit = limit
        self._usage = LimitSql(unit).tenant_usage(limit) if usage is None else usage

    def lock_next(self, count: int, *, with_isolated: bool) -> list[SearchRow]:
        """Lock up to `count` tasks, and return them in the order of their turns. Lock the queue's limits first."""
        rows: list[SearchRow] = []
        for level in self._priorities():
            parameters = self._parameters(level.priority)
            if level.has_ended_delay:
                self.execute(_end_delays(self.tables), **parameters)
            if level.has_unindexed:
                self.execute(_index_oldest(self.tables), **parameters)
            taken = self._go_round(level.priority, count - len(rows), with_isolated=with_isolated)
            self._usage.running.update(row.tenant for row in taken)
            rows += taken
            if len(rows) == count:
                break
        return rows

    def free_places(self) -> int:
        """Return 0 or 1 if the limit leaves room for only that many tasks, or else more. This only reads."""
        levels = self._priorities()
        if any(level.has_ended_delay or level.has_unindexed for level in levels):
            return UNKNOWN_PLACES
        tenants = {tenant for level in levels for tenant in self._next_tenants(level.priority, 2)}
        return sum(map(self._usage.allowed_starts, tenants))

    @classmethod
    def held_back_tenants(cls, unit: Unit, queue: str, seconds: float) -> list[str | None]:
        """Return the tenants that wait for their limit or a pause, or none if another has waited for `seconds`.

        A tenant that is between two tasks waits for its limit too, if the idle slots are enough to reach it.
        """
        limit = LimitSql(unit).of_queues([queue]).get(queue)
        if limit is None or not limit.per_tenant:
            return []
        turns = cls(unit, limit)
        stopped = [*turns._usage.full_tenants(), *(pause.tenant for pause in LimitSql(unit).paused_tenants(limit))]
        held_back: set[str | None] = set()
        late: set[str | None] = set()
        for level in turns._priorities():
            late.update(turns._waiting(level.priority, turns._next_tenants(level.priority, REGROUPED_MAX), seconds))
            held_back.update(turns._waiting(level.priority, stopped, 0.0))
        if late and sum(map(turns._usage.allowed_starts, late)) > min(turns._idle_slots(), limit.starts()):
            return []
        return list(held_back | late)

    def _idle_slots(self) -> int:
        queue = self._limit.queue
        workers = WorkerSql(self.unit).seen()
        slots = slots_of(queue, [worker for worker in workers if all(pause.queue != queue for pause in worker.pauses)])
        return 0 if slots is None else slots.count - slots.busy

    def _waiting(self, priority: int, tenants: list[str | None], seconds: float) -> list[str | None]:
        parameters = self._parameters(priority) | {"groups": _groups(tenants), "seconds": seconds}
        return [row.tenant for row in self.fetch(TenantRow, _waiting_tenants(self.tables), **parameters)]

    def _priorities(self) -> list[PriorityRow]:
        rows = self.fetch(PriorityRow, _priorities(self.tables), of_queue=self._limit.queue)
        return sorted(rows, key=lambda row: -row.priority)

    def _go_round(self, priority: int, count: int, *, with_isolated: bool) -> list[SearchRow]:
        """Lock up to `count` tasks of one priority: the first of each tenant, then the second of each, and so on."""
        statement = _first_tasks(self.tables, self.connection.dialect.name)
        parameters = self._parameters(priority) | {"with_isolated": with_isolated}
        wanted = count
        while tenants := self._next_tenants(priority, wanted):
            starts = {tenant: min(count, self._usage.allowed_starts(tenant)) for tenant in tenants}
            depth = min(math.ceil(wanted / len(tenants)), max(starts.values()))
            locked = self.fetch(SearchRow, statement, **parameters, groups=_groups(tenants), limit=depth)
            by_tenant: dict[str | None, list[SearchRow]] = {tenant: [] for tenant in tenants}
            for row in sorted(locked, key=lambda row: (row.available_at, row.number)):
                by_tenant[row.tenant].append(row)
            rounds = zip_longest(*(tasks[: starts[tenant]] for tenant, tasks in by_tenant.items()))
            rows = [row for one_round in rounds for row in one_round if row is not None]
            may_have_more_tenants = len(tenants) == wanted
            may_have_more_tasks = any(len(by_tenant[tenant]) == depth < starts[tenant] for tenant in tenants)
            if len(rows) >= count or not (may_have_more_tenants or may_have_more_tasks):
                return rows[:count]
            wanted *= 2  # Some tenants have fewer tasks than their share, or other transactions have locked them.
        return []

    def _next_tenants(self, priority: int, count: int) -> list[str | None]:
        """Return the next tenants that have tasks and may start one, in the order of their turns."""
        last_tenants = self._limit.last_tenants()
        after = _group_of(last_tenants[str(priority)]) if str(priority) in last_tenants else DELAYED_GROUP
        full = _groups(self._usage.full_tenants())
        parameters = self._parameters(priority) | {"after": after, "groups": full, "limit": count}
        statement = _next_tenants(self.tables, with_pauses=LimitSql(self.unit).has_pauses(self._limit))
        return [row.tenant or None for row in self.fetch(TenantRow, statement, **parameters)]

    def _parameters(self, priority: int) -> dict[str, Any]:
        return {"of_queue": self._limit.queue, "of_priority": priority}


def count_claimable(unit: Unit, queue: str, tenants: list[str]) -> dict[str, int]:
    """Count the claimable tasks of those of these tenants that have any."""
    if not tenants:
        return {}
    # All tenants are counted. Given a list of them, PostgreSQL may compare each task with each name.
    rows = Sql(unit).execute(_claimable_counts(unit.settings.tables), of_queue=queue)
    counts = {row.tenant: row.total for row in rows}
    return {tenant: counts[tenant] for tenant in tenants if tenant in counts}


def _group_of(tenant: str | None) -> str:
    return TENANT_GROUP + (tenant or "")


def _groups(tenants: list[str | None]) -> str:
    return json.dumps([_group_of(tenant) for tenant in tenants])


def _listed_groups() -> sa.TableValuedAlias:
    return json_values(sa.bindparam("groups", type_=sa.Text)).table_valued(sa.column("value", sa.Text), name="names")


def _indexed(tasks: Any, priority: sa.ColumnElement[int]) -> sa.Select[Any]:
    """Build the query for the tasks that the index of turns has for the queue and one priority."""
    rows = sa.select(tasks.c.number).where(in_state(tasks, states.PENDING), tasks.c.seen_available_at.is_not(None))
    return rows.where(tasks.c.queue == QUEUE, turn_priority(tasks) == priority).correlate_except(tasks)


def _claimable_in(tasks: Any, priority: sa.ColumnElement[int], group: Any) -> sa.Select[Any]:
    """Build the query for the claimable tasks of one group, oldest first."""
    rows = _indexed(tasks, priority).where(turn_group(tasks) == group, tasks.c.available_at <= NOW_ONCE)
    return rows.order_by(tasks.c.available_at, tasks.c.number)


@cache
def _priorities(tables: Tables) -> sa.Executable:
    tasks: Any = tables.tasks.alias("t")
    priority = each_priority()
    oldest = in_claim_order(tasks, QUEUE, priority, has_bookmark=False).limit(ONE)
    # Scan backwards from the current time, because PostgreSQL's dead rows are at the start of the index.
    newest = oldest.order_by(None).order_by(tasks.c.available_at.desc())
    delayed = _claimable_in(tasks, priority, DELAYED_GROUP).limit(ONE)
    return sa.select(
        priority.label("priority"),
        delayed.scalar_subquery().is_not(None).label("has_ended_delay"),
        oldest.with_only_columns(tasks.c.seen_available_at).scalar_subquery().is_(None).label("has_unindexed"),
    ).where(is_unpaused(tables, QUEUE), newest.scalar_subquery().is_not(None))


def _marked_as_seen(tasks: sa.Table, rows: sa.Select[Any], count: int) -> sa.Update:
    """Build the UPDATE that puts the first of these claimable tasks into their tenants' groups."""
    numbers = skipping_locked(rows.limit(count)).scalar_subquery()
    return sa.update(tasks).where(is_any(tasks.c.number, numbers)).values(seen_available_at=tasks.c.available_at)


@cache
def _end_delays(tables: Tables) -> sa.Executable:
    delayed = _claimable_in(tables.tasks.alias("t"), PRIORITY, DELAYED_GROUP)
    return _marked_as_seen(tables.tasks, delayed, ENDED_DELAYS_MAX)


@cache
def _index_oldest(tables: Tables) -> sa.Executable:
    oldest = in_claim_order(tables.tasks.alias("t"), QUEUE, PRIORITY, has_bookmark=False)
    return _marked_as_seen(tables.tasks, oldest, REGROUPED_MAX).where(tables.tasks.c.seen_available_at.is_(None))


@cache
def _next_tenants(tables: Tables, *, with_pauses: bool) -> sa.Executable:
    """Build the query for the `:limit` tenants that follow the group `:after`, and are not paused or in `:groups`."""
    tasks: Any = tables.tasks.alias("t")
    group = turn_group(tasks)

    def first_after(name: Any) -> sa.ScalarSelect[str]:
        rows = _indexed(tasks, PRIORITY).with_only_columns(group).where(group > name)
        return rows.order_by(group).limit(ONE).scalar_subquery()

    def following(name: Any) -> sa.ColumnElement[str]:
        return sa.func.coalesce(first_after(name), first_after(DELAYED_GROUP))  # After the last group comes the first.

    groups = sa.select(following(sa.bindparam("after", type_=sa.Text)).label("name")).cte("ring", recursive=True)
    # UNION stops when a group repeats. Both databases compute only as many rows as the outer query reads.
    groups = groups.union(sa.select(following(groups.c.name)).select_from(groups))
    is_wanted = groups.c.name.is_not(None) & groups.c.name.not_in(sa.select(_listed_groups().c.value))
    if with_pauses:
        is_wanted &= pause_of(tables.tenant_pauses, QUEUE, _tenant_of(groups.c.name)).scalar_subquery().is_(None)
    return sa.select(_tenant_of(groups.c.name)).where(is_wanted).limit(LIMIT)


@cache
def _waiting_tenants(tables: Tables) -> sa.Executable:
    """Build the query for those tenants in `:groups` that have had a claimable task for `:seconds`."""
    tasks: Any = tables.tasks.alias("t")
    group = _listed_groups().c.value
    since = _claimable_in(tasks, PRIORITY, group).with_only_columns(tasks.c.available_at).limit(ONE).scalar_subquery()
    return sa.select(_tenant_of(group)).where(since <= NOW_ONCE - sa.bindparam("seconds", type_=sa.Double))


@cache
def _claimable_counts(tables: Tables) -> sa.Executable:
    """Build the query that counts a queue's claimable tasks by tenant."""
    tasks: Any = tables.tasks.alias("t")
    rows = sa.select(tasks.c.tenant, sa.func.count().label("total")).where(
        in_state(tasks, states.PENDING),
        tasks.c.seen_available_at.is_not(None),
        tasks.c.queue == QUEUE,
        unindexed_number(tasks.c.available_at) <= NOW_ONCE,
    )
    return rows.group_by(tasks.c.tenant)


def _tenant_of(group: Any) -> sa.Label[str]:
    return sa.func.substr(group, sa.literal_column(str(len(TENANT_GROUP) + 1))).label("tenant")


@cache
def _first_tasks(tables: Tables, dialect: str) -> sa.Executable:
    """Build the query that locks the first `:limit` tasks of each group in `:groups`."""
    tasks: Any = tables.tasks.alias("t")
    groups = _listed_groups()
    of_group = _claimable_in(tasks, PRIORITY, groups.c.value).where(*may_run(tasks)).limit(LIMIT)
    if dialect == "postgresql":
        locked = skipping_locked(of_group.with_only_columns(*locked_columns(tasks, dialect))).lateral("first")
        return search_rows(tables, sa.select(locked).join_from(groups, locked, sa.true()))
    first = tables.tasks.alias("first")  # SQLite has neither LATERAL nor locks on rows.
    rows = sa.select(*locked_columns(first, dialect)).join_from(groups, first, first.c.number.in_(of_group))
    return search_rows(tables, rows)
