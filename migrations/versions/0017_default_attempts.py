"""Record that a sender has left out max_attempts, so that a task function's own can take its place."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0017"
down_revision = "0016"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}tasks", sa.Column("has_default_attempts", sa.Boolean))


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_column(f"{prefix}tasks", "has_default_attempts")
