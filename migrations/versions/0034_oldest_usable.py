"""Keep the processes of releases before revision 0033 from starting. This changes one row, and no table."""

from __future__ import annotations

from alembic import op

revision = "0034"
down_revision = "0033"


def upgrade() -> None:
    _set_oldest_usable("0033")


def downgrade() -> None:
    _set_oldest_usable("0032")


def _set_oldest_usable(oldest: str) -> None:
    op.execute(f"UPDATE {op.get_context().opts['table_prefix']}recovery_version SET oldest_usable = '{oldest}'")
