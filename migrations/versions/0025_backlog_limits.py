"""Let a queue have a backlog limit, and index the tasks that a time filter cannot find by their number.

Building the index reads the tasks once. A task that succeeds within ten minutes adds no entry to it.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0025"
down_revision = "0024"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    table = f"{prefix}task_backlog_limits"
    op.create_table(
        table,
        sa.Column("queue", sa.Text().with_variant(sa.Text(collation="C"), "postgresql"), nullable=False),
        sa.Column("tasks_max", sa.Integer, nullable=False),
        sa.PrimaryKeyConstraint("queue", name=f"pk_{table}"),
    )
    op.execute(
        f"CREATE INDEX ix_{prefix}tasks_unusual_ends ON {prefix}tasks "
        "(state, (CASE WHEN (received_at > ended_at) THEN received_at ELSE ended_at END)) "
        "WHERE ended_at IS NOT NULL AND (state <> 'done' OR ended_at > received_at + 600)"
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}task_backlog_limits")
    op.drop_index(f"ix_{prefix}tasks_unusual_ends")
