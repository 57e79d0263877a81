"""Let a task or a schedule have a tenant, and let the tenants of a queue take turns.

Building the index reads the tasks once. No existing task adds an entry to it.
"""

from __future__ import annotations

from typing import Any, Final

import sqlalchemy as sa
from alembic import op

revision = "0026"
down_revision = "0025"
KEY: Final = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
COLUMNS: Final[tuple[tuple[str, str, Any], ...]] = (
    ("tasks", "tenant", KEY),
    ("tasks", "seen_available_at", sa.Double),
    ("task_limits", "per_tenant", sa.Integer),
    ("task_limits", "last_turns", sa.Text),
    ("task_schedules", "tenant", KEY),
)


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    for table, column, kind in COLUMNS:
        op.add_column(prefix + table, sa.Column(column, kind))
    op.execute(
        f"CREATE INDEX ix_{prefix}tasks_turns ON {prefix}tasks (queue, (priority + 0), "
        "(CASE WHEN (available_at > received_at AND available_at > seen_available_at) THEN '' "
        "ELSE '/' || coalesce(tenant, '') END), available_at, number) "
        "WHERE state = 'pending' AND seen_available_at IS NOT NULL"
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_index(f"ix_{prefix}tasks_turns")
    for table, column, _ in reversed(COLUMNS):
        op.drop_column(prefix + table, column)
