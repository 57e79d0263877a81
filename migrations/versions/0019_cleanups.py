"""Record with a step that it is a cleanup, or which cleanups of its failure a retry has forgotten."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0019"
down_revision = "0018"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}task_steps", sa.Column("is_cleanup", sa.Boolean))
    op.add_column(f"{prefix}task_steps", sa.Column("forgotten_cleanups", sa.Text))


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_column(f"{prefix}task_steps", "forgotten_cleanups")
    op.drop_column(f"{prefix}task_steps", "is_cleanup")
