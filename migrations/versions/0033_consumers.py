"""Store which consumers have accepted a receipt, and keep releases before revision 0032 from starting."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0033"
down_revision = "0032"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}receipts", sa.Column("consumers", sa.Text))
    op.execute(f"UPDATE {prefix}recovery_version SET oldest_usable = '0032'")


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_column(f"{prefix}receipts", "consumers")
    op.execute(f"UPDATE {prefix}recovery_version SET oldest_usable = '0028'")
