"""Add the notices that tell people of questions."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0014"
down_revision = "0013"

KEY = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
INDEXES = {
    "recipient": "(recipient, available_at, number) WHERE state = 'pending'",
    "lease": "(lease_until) WHERE state = 'sending'",
    "settled": "(state, recipient, ended_at) WHERE ended_at IS NOT NULL",
}
CHECKS = {
    "state": "state IN ('pending', 'sending', 'sent', 'dead', 'dropped')",
    "lease": "(state = 'sending') = (lease_until IS NOT NULL)",
    "ended": "(state IN ('sent', 'dead', 'dropped')) = (ended_at IS NOT NULL)",
}


def upgrade() -> None:
    table = f"{op.get_context().opts['table_prefix']}question_notices"
    op.create_table(
        table,
        sa.Column("number", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), autoincrement=False, nullable=False),
        sa.Column("asked_at", sa.Double, nullable=False),
        sa.Column("recipient", KEY, nullable=False),
        sa.Column("failing_since", sa.Double),
        sa.Column("state", KEY, nullable=False),
        sa.Column("available_at", sa.Double, nullable=False),
        sa.Column("attempts", sa.Integer, nullable=False, server_default=sa.text("0")),
        sa.Column("fence", sa.BigInteger, nullable=False),
        sa.Column("owner", KEY),
        sa.Column("claimed_at", sa.Double),
        sa.Column("lease_until", sa.Double),
        sa.Column("ended_at", sa.Double),
        sa.Column("last_error", sa.Text),
        sa.PrimaryKeyConstraint("number", name=f"pk_{table}"),
        *(sa.CheckConstraint(condition, name=op.f(f"ck_{table}_{name}")) for name, condition in CHECKS.items()),
    )
    for name, definition in INDEXES.items():
        op.execute(f"CREATE INDEX ix_{table}_{name} ON {table} {definition}")


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}question_notices")
