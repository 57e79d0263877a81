"""Add webhooks, and rates for them and for tokens."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0010"
down_revision = "0009"

KEY = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.create_table(
        f"{prefix}recovery_webhooks",
        sa.Column("name", KEY, nullable=False),
        sa.Column("secret", sa.Text, nullable=False),
        sa.Column("options", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("name", name=f"pk_{prefix}recovery_webhooks"),
    )
    op.create_table(
        f"{prefix}recovery_webhook_digests",
        sa.Column("number", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False, autoincrement=False),
        sa.Column("digest", KEY, nullable=False),
        sa.Column("task_id", KEY, nullable=False),
        sa.PrimaryKeyConstraint("number", name=f"pk_{prefix}recovery_webhook_digests"),
    )
    op.create_index(f"ix_{prefix}recovery_webhook_digests_digest", f"{prefix}recovery_webhook_digests", ["digest"])
    op.create_table(
        f"{prefix}recovery_webhook_refusals",
        sa.Column("name", KEY, nullable=False),
        sa.Column("delivery_id", KEY, nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("refused_at", sa.Double, nullable=False),
        sa.PrimaryKeyConstraint("name", "delivery_id", name=f"pk_{prefix}recovery_webhook_refusals"),
    )
    for table in ("recovery_webhooks", "tokens"):
        for column in ("rate_used", "rate_used_at"):
            op.add_column(f"{prefix}{table}", sa.Column(column, sa.Double))


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_table(f"{prefix}recovery_webhook_refusals")
    op.drop_table(f"{prefix}recovery_webhook_digests")
    op.drop_table(f"{prefix}recovery_webhooks")
    op.drop_column(f"{prefix}tokens", "rate_used_at")
    op.drop_column(f"{prefix}tokens", "rate_used")
