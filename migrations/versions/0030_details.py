"""Store the details of a payload that JSON lacks, such as time zones, and whether a workflow has got them."""

from __future__ import annotations

from typing import Any, Final

import sqlalchemy as sa
from alembic import op

revision = "0030"
down_revision = "0029"
COLUMNS: Final[tuple[tuple[str, str, Any], ...]] = (
    ("inbox", "details", sa.Text),
    ("task_schedules", "details", sa.Text),
    ("task_steps", "has_details", sa.Boolean),
)


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    for table, column, kind in COLUMNS:
        op.add_column(prefix + table, sa.Column(column, kind))


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    for table, column, _ in reversed(COLUMNS):
        op.drop_column(prefix + table, column)
