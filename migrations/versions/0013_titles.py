"""Give messages and schedules a title."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0013"
down_revision = "0012"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}inbox", sa.Column("title", sa.Text))
    op.add_column(f"{prefix}task_schedules", sa.Column("title", sa.Text))


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_column(f"{prefix}task_schedules", "title")
    op.drop_column(f"{prefix}inbox", "title")
