"""The stored pauses of single tenants (clause 17.12). Change them only while their queue's limits are locked."""

from __future__ import annotations

from itertools import starmap
from typing import Any

import sqlalchemy as sa

from recovery.model.queue_limits import TenantPause
from recovery.repositories.sql.common import Sql
from recovery.storage.clock import NOW_ONCE


class TenantPauseSql(Sql):
    """Stores, reads and ends the pauses of tenants."""

    def add(self, queue: str, pause: TenantPause) -> None:
        """Store a pause, unless the tenant has one that lasts longer. The queue's ended pauses are deleted."""
        pauses = self.tables.tenant_pauses
        is_shorter = sa.true() if pause.until is None else pauses.c.ends_at < pause.until
        is_replaced = (pauses.c.tenant == pause.tenant) & is_shorter
        self.execute(sa.delete(pauses).where(pauses.c.queue == queue, is_replaced | (pauses.c.ends_at <= NOW_ONCE)))
        row = {"queue": queue, "tenant": pause.tenant, "ends_at": pause.until, "owner": pause.by, "reason": pause.why}
        self.execute(self.backend.insert_new(pauses, "queue", "tenant").values(row))

    def of_queue(self, queue: str, tenant: str | None = None) -> tuple[TenantPause, ...]:
        """Return the current pauses of a queue, sorted by tenant, or only that of `tenant`."""
        pauses = self.tables.tenant_pauses
        columns = (pauses.c.ends_at.label("until"), pauses.c.owner.label("by"), pauses.c.reason.label("why"))
        rows = sa.select(pauses.c.tenant, *columns).where(is_current(pauses, queue))
        if tenant is not None:
            rows = rows.where(pauses.c.tenant == tenant)
        return tuple(starmap(TenantPause, self.execute(rows.order_by(pauses.c.tenant)).all()))

    def has_operators_pause(self, queue: str) -> bool:
        """Return whether an operator has paused any tenant of a queue."""
        pauses = self.tables.tenant_pauses
        is_wanted = (pauses.c.queue == queue, pauses.c.ends_at.is_(None))
        return bool(self.execute(sa.select(sa.exists().where(*is_wanted))).scalar())

    def end(self, queue: str, tenant: str) -> bool:
        """End a tenant's pause. Return False if it had none."""
        pauses = self.tables.tenant_pauses
        return self.execute(sa.delete(pauses).where(is_current(pauses, queue), pauses.c.tenant == tenant)).rowcount > 0

    def end_all(self, queue: str) -> None:
        """Delete all pauses of a queue. If it has none, the role needs no right to delete."""
        pauses = self.tables.tenant_pauses
        if self.execute(sa.select(sa.exists().where(pauses.c.queue == queue))).scalar():
            self.execute(sa.delete(pauses).where(pauses.c.queue == queue))


def is_current(pauses: sa.Table, queue: str | sa.ColumnElement[str]) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a pause belongs to a queue, and has not ended."""
    return (pauses.c.queue == queue) & (pauses.c.ends_at.is_(None) | (pauses.c.ends_at > NOW_ONCE))


def pause_of(pauses: sa.Table, queue: str | sa.ColumnElement[str], tenant: sa.ColumnElement[str]) -> sa.Select[Any]:
    """Build the subquery for a tenant's current pause. As a scalar subquery, it is one lookup, and never a join."""
    rows = sa.select(pauses.c.tenant).where(is_current(pauses, queue), pauses.c.tenant == tenant)
    return rows.correlate_except(pauses)
