"""Record the oldest revision whose programs can use the tables, and give journal entries a kind."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0003"  # 0002 is the name of the tables of release 905cba8.
down_revision = "0001"

Key = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}journal", sa.Column("kind", Key))
    oldest_usable = sa.Column("oldest_usable", sa.String(32), nullable=False, server_default=revision)
    op.add_column(f"{prefix}recovery_version", oldest_usable)


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_column(f"{prefix}recovery_version", "oldest_usable")
    op.drop_column(f"{prefix}journal", "kind")
