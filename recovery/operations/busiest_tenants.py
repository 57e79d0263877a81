"""List the tenants that have the most waiting tasks (clause 17.13)."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from functools import cache
from typing import Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.messages import QueueStatus
from recovery.model.overview import TenantStatus
from recovery.model.queue_limits import QueueLimit
from recovery.operations.open_tasks import OpenTasks
from recovery.repositories.sql.common import is_among
from recovery.repositories.sql.messages.keys import waits_for_key
from recovery.repositories.sql.retries.put_off import waiting_since
from recovery.storage.backends.sql import unindexed_text
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import Tables, in_state

TENANTS_MAX: Final = 5


def busiest_tenants(open_tasks: OpenTasks, queues: Sequence[QueueStatus], now: float) -> tuple[TenantStatus, ...]:
    """Return the first five tenants of each queue that has any, or `per_tenant`. This reads the open tasks again."""
    limited = {status.queue for status in queues if status.limit and status.limit.per_tenant}
    limits = {
        status.queue: status.limit or QueueLimit()
        for status in queues
        if status.blocked
        or (status.waiting + status.running and (status.queue in limited or open_tasks.has_tenants(status.queue)))
    }
    rows = open_tasks.execute(_busiest(open_tasks.tables), queues=json.dumps(list(limits))).all() if limits else []
    # The tasks without a tenant show that a limit applies to nothing.
    listed = limited | {row.queue for row in rows if row.tenant is not None}
    tenants = []
    for row in (row for row in rows if row.queue in listed):
        limit = limits[row.queue]
        is_at_limit = row.tenant is not None and row.running >= (limit.per_tenant or math.inf)
        paused = next((pause.describe(now) for pause in limit.paused_tenants if pause.tenant == row.tenant), None)
        tenants.append(
            TenantStatus(row.queue, row.tenant, row.waiting, row.running, row.oldest_at, is_at_limit, paused)
        )
    return tuple(tenants)


@cache
def _busiest(tables: Tables) -> sa.Executable:
    tasks = tables.tasks
    is_claimed = in_state(tasks, states.RUNNING) & (tasks.c.lease_until > NOW_ONCE)
    is_waiting = ~is_claimed & (tasks.c.available_at <= NOW_ONCE)
    facts = sa.select(
        *tasks.c["queue", "tenant"],
        is_claimed.label("is_claimed"),
        sa.case((is_waiting, waiting_since(tables))).label("waiting_since"),
    ).where(is_among(unindexed_text(tasks.c.queue), "queues", is_one=False))
    # The conditions are separate so that each can use an index.
    conditions = (in_state(tasks, *states.TASK_ACTIVE), waits_for_key(tasks, NOW_ONCE))
    rows = sa.union_all(*map(facts.where, conditions)).subquery().c
    counts = sa.select(
        *rows["queue", "tenant"],
        sa.func.count(rows.waiting_since).label("waiting"),
        sa.func.count().filter(rows.is_claimed).label("running"),
        sa.func.min(rows.waiting_since).label("oldest_at"),
    )
    groups = counts.group_by(rows.queue, rows.tenant).subquery().c
    rank = sa.func.row_number().over(
        partition_by=(groups.queue, groups.tenant.is_(None)),
        order_by=(groups.waiting.desc(), groups.running.desc(), groups.oldest_at, groups.tenant),
    )
    ranked = sa.select(*groups, rank.label("rank")).where(groups.waiting + groups.running > 0).subquery().c
    first = sa.select(*ranked).where(ranked.rank <= TENANTS_MAX)
    return first.order_by(ranked.queue, ranked.tenant.is_(None), ranked.rank)
