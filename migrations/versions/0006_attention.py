"""Index what needs attention. Claiming and finishing a task adds no entry to these indexes."""

from __future__ import annotations

from alembic import op

revision = "0006"
down_revision = "0005"


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    for table, name, columns, condition in (
        ("tasks", "bad_ends", "state, ended_at", "state IN ('failed', 'expired', 'hop_limit')"),
        ("outbox", "settled", "state, recipient, ended_at", "ended_at IS NOT NULL"),
        ("outbox", "failing", "attempts", "state = 'pending' AND last_error IS NOT NULL"),
    ):
        op.execute(f"CREATE INDEX ix_{prefix}{table}_{name} ON {prefix}{table} ({columns}) WHERE {condition}")


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    op.drop_index(f"ix_{prefix}outbox_failing")
    op.drop_index(f"ix_{prefix}outbox_settled")
    op.drop_index(f"ix_{prefix}tasks_bad_ends")
