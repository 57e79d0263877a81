"""Store excerpts of large payloads and results. This adds a table, and locks no other."""

from __future__ import annotations

from typing import Final

import sqlalchemy as sa
from alembic import op

revision = "0031"
down_revision = "0030"
KEY: Final = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
NUMBER: Final = sa.BigInteger().with_variant(sa.Integer(), "sqlite")


def upgrade() -> None:
    table = f"{op.get_context().opts['table_prefix']}task_excerpts"
    op.create_table(
        table,
        sa.Column("number", NUMBER, nullable=False, autoincrement=False),
        sa.Column("part", KEY, nullable=False),
        sa.Column("received_at", sa.Double, nullable=False),
        sa.Column("size_bytes", sa.Integer, nullable=False),
        sa.Column("hops", sa.Integer),
        sa.Column("parent", sa.BigInteger),
        sa.Column("root", sa.BigInteger),
        sa.Column("traceparent", sa.Text),
        sa.Column("title", sa.Text),
        sa.Column("carried", sa.Text),
        sa.Column("excerpt", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("number", "part", name=f"pk_{table}"),
    )


def downgrade() -> None:
    op.drop_table(f"{op.get_context().opts['table_prefix']}task_excerpts")
