"""Give steps a name, a hash of their arguments and a time, and index the journal's warnings about them."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0012"
down_revision = "0011"

KEY = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}task_steps", sa.Column("name", KEY))
    op.add_column(f"{prefix}task_steps", sa.Column("arguments", KEY))
    op.add_column(f"{prefix}task_steps", sa.Column("taken_at", sa.Double))
    op.execute(f"CREATE INDEX ix_{prefix}journal_warnings ON {prefix}journal (ended_at) WHERE kind = 'warning'")


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_index(f"ix_{prefix}journal_warnings")
    op.drop_column(f"{prefix}task_steps", "taken_at")
    op.drop_column(f"{prefix}task_steps", "arguments")
    op.drop_column(f"{prefix}task_steps", "name")
