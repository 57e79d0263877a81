"""Let a task wait for an event."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0020"
down_revision = "0019"


def upgrade() -> None:
    name = op.get_context().opts["table_prefix"] + "task_event_waits"
    key = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
    op.create_table(
        name,
        sa.Column("event_id", key, nullable=False),
        sa.Column("task_id", key, nullable=False),
        sa.Column("number", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("event_id", "task_id", name=f"pk_{name}"),
    )
    op.create_index(f"ix_{name}_number", name, ["number"])


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}task_event_waits")
