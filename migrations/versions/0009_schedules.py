"""Add schedules. An application may have a table named `schedules` already."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0009"
down_revision = "0008"

Key = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")


def upgrade() -> None:
    table = op.get_context().opts["table_prefix"] + "task_schedules"
    op.create_table(
        table,
        sa.Column("name", Key),
        sa.Column("cron", sa.Text, nullable=False),
        sa.Column("zone", sa.Text, nullable=False),
        sa.Column("missed", Key, nullable=False),
        sa.Column("overlap", sa.Boolean, nullable=False),
        sa.Column("sender", Key, nullable=False),
        sa.Column("queue", Key, nullable=False),
        sa.Column("reply_to", Key),
        sa.Column("options", sa.Text, nullable=False),
        sa.Column("paused", sa.Text),
        sa.Column("next_at", sa.Double, nullable=False),
        sa.Column("last_at", sa.Double),
        sa.Column("last_task_id", Key),
        sa.Column("skipped", sa.BigInteger, nullable=False),
        sa.Column("skips", sa.Text, nullable=False),
        sa.Column("error", sa.Text),
        sa.Column("payload", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("name", name=f"pk_{table}"),
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}task_schedules")
