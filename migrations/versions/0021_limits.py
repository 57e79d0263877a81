"""Let a queue have limits that bind all workers."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0021"
down_revision = "0020"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    key = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
    op.add_column(f"{prefix}workers", sa.Column("limits_seen_at", sa.Double))
    op.create_table(
        f"{prefix}task_limits",
        sa.Column("queue", key, nullable=False),
        sa.Column("rate", sa.Text),
        sa.Column("running_max", sa.Integer),
        sa.Column("fair", sa.Boolean),
        sa.Column("next_at", sa.Double),
        sa.Column("held_until", sa.Double),
        sa.Column("hold_reason", sa.Text),
        sa.PrimaryKeyConstraint("queue", name=f"pk_{prefix}task_limits"),
    )
    op.create_table(
        f"{prefix}task_slots",
        sa.Column("queue", key, nullable=False),
        sa.Column("number", sa.BigInteger, nullable=False, autoincrement=False),
        sa.PrimaryKeyConstraint("queue", "number", name=f"pk_{prefix}task_slots"),
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}task_slots")
    op.drop_table(f"{prefix}task_limits")
    op.drop_column(f"{prefix}workers", "limits_seen_at")
