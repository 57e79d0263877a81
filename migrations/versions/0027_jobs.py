"""Let the open tasks that have stored a chunk be found without reading a backlog.

Building the index reads the tasks once. No existing task adds an entry to it.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0027"
down_revision = "0026"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}tasks", sa.Column("chunks", sa.BigInteger))
    op.execute(
        f"CREATE INDEX ix_{prefix}tasks_jobs ON {prefix}tasks (received_at) "
        "WHERE chunks IS NOT NULL AND ended_at IS NULL"
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_index(f"ix_{prefix}tasks_jobs")
    op.drop_column(f"{prefix}tasks", "chunks")
