"""Give a request a budget, and keep what each run has cost."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0015"
down_revision = "0014"

KEY = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}tasks", sa.Column("budget_usd", sa.Double))
    op.create_table(
        f"{prefix}task_costs",
        sa.Column("root", sa.BigInteger, autoincrement=False, nullable=False),
        sa.Column("run", KEY, nullable=False),
        sa.Column("number", sa.BigInteger, nullable=False),
        sa.Column("task_id", KEY, nullable=False),
        sa.Column("usd", sa.Double),
        sa.PrimaryKeyConstraint("root", "run", name=f"pk_{prefix}task_costs"),
    )
    op.execute(f"CREATE INDEX ix_{prefix}task_costs_number ON {prefix}task_costs (number)")


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}task_costs")
    op.drop_column(f"{prefix}tasks", "budget_usd")
