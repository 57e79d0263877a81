"""Record when a burst of debounced messages began, so that a steady stream cannot put its task off for ever."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0022"
down_revision = "0021"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}tasks", sa.Column("burst_at", sa.Double))


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_column(f"{prefix}tasks", "burst_at")
