"""Keep the progress and the last output of tasks."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0011"
down_revision = "0010"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.create_table(
        f"{prefix}task_logs",
        sa.Column("number", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), autoincrement=False, nullable=False),
        sa.Column("fence", sa.BigInteger, nullable=False),
        sa.Column("progress", sa.Text),
        sa.Column("fraction", sa.Double),
        sa.Column("output", sa.Text, nullable=False),
        sa.Column("characters", sa.BigInteger, nullable=False),
        sa.Column("attempt_characters", sa.BigInteger, nullable=False),
        sa.Column("reported_at", sa.Double, nullable=False),
        sa.PrimaryKeyConstraint("number", name=f"pk_{prefix}task_logs"),
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}task_logs")
