"""Create the first tables. Like every released revision, this one never changes."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0001"
down_revision = None
branch_labels = None
depends_on = None

Key = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
Number = sa.BigInteger().with_variant(sa.Integer(), "sqlite")
Seconds: sa.Double[float] = sa.Double()


def upgrade() -> None:
    """Create the tables and their indexes."""
    prefix = op.get_context().opts["table_prefix"]
    metadata = sa.MetaData(naming_convention={"ck": "ck_%(table_name)s_%(constraint_name)s", "pk": "pk_%(table_name)s"})
    for columns in (inbox, tasks, outbox, journal, receipts, checkpoints, pauses, tokens, workers):
        table = sa.Table(f"{prefix}{columns.__name__}", metadata, *columns())
        op.execute(sa.schema.CreateTable(table))
    overdue_at = "CASE WHEN (lease_until < deadline) THEN lease_until ELSE deadline END"
    for statement in (
        f"CREATE UNIQUE INDEX ix_{prefix}inbox_task_id ON {prefix}inbox (task_id)",
        f"CREATE INDEX ix_{prefix}inbox_root ON {prefix}inbox (root) WHERE root IS NOT NULL",
        f"CREATE INDEX ix_{prefix}tasks_claimable ON {prefix}tasks (queue, priority DESC, available_at, number)"
        " WHERE state = 'pending'",
        f"CREATE INDEX ix_{prefix}tasks_overdue ON {prefix}tasks (({overdue_at}))"
        " WHERE state IN ('pending', 'running')",
        f"CREATE INDEX ix_{prefix}outbox_claimable ON {prefix}outbox (available_at, number) WHERE state = 'pending'",
        f"CREATE INDEX ix_{prefix}outbox_recipient ON {prefix}outbox (recipient, available_at, number)"
        " WHERE state = 'pending'",
        f"CREATE INDEX ix_{prefix}outbox_lease ON {prefix}outbox (lease_until) WHERE state = 'sending'",
    ):
        op.execute(statement)


def downgrade() -> None:
    """Drop the tables."""
    prefix = op.get_context().opts["table_prefix"]
    for name in ("inbox", "tasks", "outbox", "journal", "receipts", "checkpoints", "pauses", "tokens", "workers"):
        op.drop_table(f"{prefix}{name}")


def inbox() -> list[Any]:
    return [
        sa.Column("number", Number, primary_key=True, autoincrement=True),
        sa.Column("task_id", Key, nullable=False),
        sa.Column("sender", Key, nullable=False),
        sa.Column("message_id", Key, nullable=False),
        sa.Column("fingerprint", Key, nullable=False),
        sa.Column("payload", sa.Text, nullable=False),
        sa.Column("hops", sa.Integer, nullable=False),
        sa.Column("parent", sa.BigInteger),
        sa.Column("root", sa.BigInteger),
    ]


def tasks() -> list[Any]:
    return [
        sa.Column("number", Number, primary_key=True, autoincrement=False),
        sa.Column("queue", Key, nullable=False),
        sa.Column("priority", sa.Integer, nullable=False),
        sa.Column("max_attempts", sa.Integer, nullable=False),
        sa.Column("received_at", Seconds, nullable=False),
        sa.Column("deadline", Seconds, nullable=False),
        sa.Column("reply_to", Key),
        sa.Column("resumes", sa.Integer, nullable=False, server_default=sa.text("0")),
        *lease(
            "'pending', 'running', 'done', 'failed', 'cancelled', 'expired', 'hop_limit'",
            "running",
            "'done', 'failed', 'cancelled', 'expired', 'hop_limit'",
        ),
        sa.CheckConstraint("attempts <= max_attempts", name="attempts"),
    ]


def outbox() -> list[Any]:
    return [
        sa.Column("number", Number, primary_key=True, autoincrement=False),
        sa.Column("result", sa.Text, nullable=False),
        sa.Column("recipient", Key),
        sa.Column("failing_since", Seconds),
        *lease("'pending', 'sending', 'sent', 'dead', 'kept'", "sending", "'sent', 'dead'"),
    ]


def lease(known: str, claimed: str, ended: str) -> list[Any]:
    return [
        sa.Column("state", Key, nullable=False),
        sa.Column("available_at", Seconds, nullable=False),
        sa.Column("attempts", sa.Integer, nullable=False, server_default=sa.text("0")),
        sa.Column("fence", sa.BigInteger, nullable=False),
        sa.Column("owner", Key),
        sa.Column("claimed_at", Seconds),
        sa.Column("lease_until", Seconds),
        sa.Column("ended_at", Seconds),
        sa.Column("last_error", sa.Text),
        sa.CheckConstraint(f"state IN ({known})", name="state"),
        sa.CheckConstraint(f"(state = '{claimed}') = (lease_until IS NOT NULL)", name="lease"),
        sa.CheckConstraint(f"(state IN ({ended})) = (ended_at IS NOT NULL)", name="ended"),
    ]


def journal() -> list[Any]:
    return [
        sa.Column("number", Number, primary_key=True, autoincrement=False),
        sa.Column("subject", Key, primary_key=True),
        sa.Column("fence", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("attempt", sa.Integer, nullable=False),
        sa.Column("owner", Key, nullable=False),
        sa.Column("claimed_at", Seconds, nullable=False),
        sa.Column("ended_at", Seconds, nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
    ]


def receipts() -> list[Any]:
    return [
        sa.Column("reply_id", Key, primary_key=True),
        sa.Column("content_hash", Key, nullable=False),
        sa.Column("payload", sa.Text, nullable=False),
        sa.Column("received_at", Seconds, nullable=False),
    ]


def checkpoints() -> list[Any]:
    return [
        sa.Column("number", Number, primary_key=True, autoincrement=False),
        sa.Column("data", sa.Text, nullable=False),
    ]


def pauses() -> list[Any]:
    return [
        sa.Column("queue", Key, primary_key=True),
        sa.Column("owner", Key),
        sa.Column("reason", sa.Text),
        sa.Column("paused_at", Seconds, nullable=False),
    ]


def tokens() -> list[Any]:
    return [
        sa.Column("token_hash", Key, primary_key=True),
        sa.Column("name", Key, nullable=False),
        sa.Column("rights", sa.Text, nullable=False),
        sa.Column("created_at", Seconds, nullable=False),
        sa.Column("expires_at", Seconds),
    ]


def workers() -> list[Any]:
    return [
        sa.Column("owner", Key, primary_key=True),
        sa.Column("queues", sa.Text, nullable=False),
        sa.Column("seen_at", Seconds, nullable=False),
    ]
