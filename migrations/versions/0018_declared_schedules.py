"""Keep what a schedule of cron= must not lose when a worker with other code removes it."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0018"
down_revision = "0017"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    key = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
    op.add_column(f"{prefix}task_schedules", sa.Column("declared_at", sa.Double))
    op.create_table(
        f"{prefix}task_schedule_states",
        sa.Column("name", key, nullable=False),
        sa.Column("paused", sa.Text),
        sa.Column("last_at", sa.Double),
        sa.Column("last_task_id", key),
        sa.Column("renamed_to", key),
        sa.PrimaryKeyConstraint("name", name=f"pk_{prefix}task_schedule_states"),
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}task_schedule_states")
    op.drop_column(f"{prefix}task_schedules", "declared_at")
