"""Let one tenant of a queue be paused. This adds a table, and locks no other."""

from __future__ import annotations

from typing import Final

import sqlalchemy as sa
from alembic import op

revision = "0028"
down_revision = "0027"
KEY: Final = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")


def upgrade() -> None:
    table = f"{op.get_context().opts['table_prefix']}task_tenant_pauses"
    op.create_table(
        table,
        sa.Column("queue", KEY, nullable=False),
        sa.Column("tenant", KEY, nullable=False),
        sa.Column("ends_at", sa.Double),
        sa.Column("owner", KEY),
        sa.Column("reason", sa.Text),
        sa.PrimaryKeyConstraint("queue", "tenant", name=f"pk_{table}"),
    )


def downgrade() -> None:
    op.drop_table(f"{op.get_context().opts['table_prefix']}task_tenant_pauses")
