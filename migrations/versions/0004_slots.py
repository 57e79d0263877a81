"""Mark the tasks that must run alone, and record which queues a worker has paused."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0004"
down_revision = "0003"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}tasks", sa.Column("isolated_at", sa.Double()))
    op.add_column(f"{prefix}workers", sa.Column("pauses", sa.Text))
    op.execute(
        f"CREATE INDEX ix_{prefix}tasks_isolated ON {prefix}tasks (isolated_at, number)"
        " WHERE state = 'pending' AND isolated_at IS NOT NULL"
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_index(f"ix_{prefix}tasks_isolated")
    op.drop_column(f"{prefix}workers", "pauses")
    op.drop_column(f"{prefix}tasks", "isolated_at")
