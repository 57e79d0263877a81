"""Run the tasks of a key one at a time. A task without a key is in neither the new table nor the new index."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0008"
down_revision = "0007"

Key = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    tasks, is_blocked = f"{prefix}tasks", sa.text("state = 'blocked'")
    op.add_column(tasks, sa.Column("key", Key))
    op.add_column(tasks, sa.Column("key_taken_at", sa.Double))
    op.create_index(
        f"ix_{tasks}_blocked", tasks, ["queue", "key", "number"], postgresql_where=is_blocked, sqlite_where=is_blocked
    )
    op.create_table(
        f"{prefix}task_keys",
        sa.Column("name", Key),
        sa.Column("queue", Key, nullable=False),
        sa.Column("key", Key, nullable=False),
        sa.Column("holder", sa.BigInteger),
        sa.PrimaryKeyConstraint("name", name=f"pk_{prefix}task_keys"),
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}task_keys")
    op.drop_index(f"ix_{prefix}tasks_blocked")
    op.drop_column(f"{prefix}tasks", "key_taken_at")
    op.drop_column(f"{prefix}tasks", "key")
