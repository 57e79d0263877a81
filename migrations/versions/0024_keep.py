"""Let a task be deleted early and carry context values, and let a schedule have an interval.

Existing tables only get nullable columns, which takes no time however many rows they have.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0024"
down_revision = "0023"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.add_column(f"{prefix}inbox", sa.Column("carried", sa.Text))
    op.add_column(f"{prefix}tasks", sa.Column("keep", sa.Double))
    op.add_column(f"{prefix}tasks", sa.Column("first_due_at", sa.Double))
    op.add_column(f"{prefix}task_schedules", sa.Column("keep", sa.Double))
    op.add_column(f"{prefix}task_schedules", sa.Column("interval_next_at", sa.Double))
    table = f"{prefix}task_deletions"
    number = sa.BigInteger().with_variant(sa.Integer(), "sqlite")
    op.create_table(
        table,
        sa.Column("number", number, nullable=False, autoincrement=False),
        sa.Column("check_at", sa.Double, nullable=False),
        sa.Column("has_own_id", sa.Boolean, nullable=False),
        sa.Column("is_replaced", sa.Boolean, nullable=False),
        sa.PrimaryKeyConstraint("number", name=f"pk_{table}"),
    )
    op.create_index(f"ix_{table}_check_at", table, ["check_at", "number"])
    key = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
    op.create_table(
        f"{prefix}task_deleted_runs",
        sa.Column("queue", key, nullable=False),
        sa.Column("minute_at", sa.Double, nullable=False),
        sa.Column("function", key, nullable=False),
        sa.Column("wait_minutes", sa.Integer, nullable=False, autoincrement=False),
        sa.Column("number", sa.BigInteger, nullable=False, autoincrement=False),
        sa.Column("run_count", sa.Integer, nullable=False),
        sa.Column("median_seconds", sa.Double, nullable=False),
        sa.Column("longest_seconds", sa.Double, nullable=False),
        sa.PrimaryKeyConstraint(
            "queue", "minute_at", "function", "wait_minutes", "number", name=f"pk_{prefix}task_deleted_runs"
        ),
    )


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    # Without its next time, a schedule with an interval would never fire again.
    op.execute(f"DELETE FROM {prefix}task_schedules WHERE interval_next_at IS NOT NULL")
    op.drop_table(f"{prefix}task_deleted_runs")
    op.drop_table(f"{prefix}task_deletions")
    op.drop_column(f"{prefix}task_schedules", "interval_next_at")
    op.drop_column(f"{prefix}task_schedules", "keep")
    op.drop_column(f"{prefix}tasks", "first_due_at")
    op.drop_column(f"{prefix}tasks", "keep")
    op.drop_column(f"{prefix}inbox", "carried")
