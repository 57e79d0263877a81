"""Store the trace in which a message was sent."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0005"
down_revision = "0004"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}inbox", sa.Column("traceparent", sa.Text))


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_column(f"{prefix}inbox", "traceparent")
