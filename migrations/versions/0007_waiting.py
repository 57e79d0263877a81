"""Let tasks wait: their steps, the caller of a call, and the states suspended, asked and blocked.

The new states get an index of their own. If that of overdue tasks were widened, SQLite would no longer use it for the
claims of processes that are already running.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0007"
down_revision = "0006"

Key = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
Number = sa.BigInteger().with_variant(sa.Integer(), "sqlite")
PARKED = "'suspended', 'asked', 'blocked'"
ENDED = "'done', 'failed', 'cancelled', 'expired', 'hop_limit'"
IS_KNOWN = f"state IN ('pending', 'running', {PARKED}, {ENDED})"
WAS_KNOWN = f"state IN ('pending', 'running', {ENDED})"
HAS_ENDED = f"state IN ({ENDED})"
SQLITE_COLUMNS = (
    "number INTEGER NOT NULL", "queue TEXT NOT NULL", "priority INTEGER NOT NULL", "max_attempts INTEGER NOT NULL",
    "received_at DOUBLE NOT NULL", "deadline DOUBLE NOT NULL", "reply_to TEXT", "resumes INTEGER DEFAULT 0 NOT NULL",
    "state TEXT NOT NULL", "available_at DOUBLE NOT NULL", "attempts INTEGER DEFAULT 0 NOT NULL",
    "fence BIGINT NOT NULL", "owner TEXT", "claimed_at DOUBLE", "lease_until DOUBLE", "ended_at DOUBLE",
    "last_error TEXT", "isolated_at DOUBLE",
)  # fmt: skip
SQLITE_INDEXES = {
    "claimable": "(queue, priority DESC, available_at, number) WHERE state = 'pending'",
    "overdue": "((CASE WHEN (lease_until < deadline) THEN lease_until ELSE deadline END))"
    " WHERE state IN ('pending', 'running')",
    "isolated": "(isolated_at, number) WHERE state = 'pending' AND isolated_at IS NOT NULL",
    "bad_ends": "(state, ended_at) WHERE state IN ('failed', 'expired', 'hop_limit')",
}


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    tasks = f"{prefix}tasks"
    if op.get_context().dialect.name == "sqlite":
        rebuild(tasks, {WAS_KNOWN: with_or(IS_KNOWN), HAS_ENDED: with_or(HAS_ENDED)})
    else:
        check = f"CONSTRAINT ck_{tasks}_state"
        op.execute(f"ALTER TABLE {tasks} DROP {check}, ADD {check} CHECK ({IS_KNOWN})")
    op.add_column(tasks, sa.Column("caller", sa.BigInteger))
    op.execute(f"CREATE INDEX ix_{tasks}_parked ON {tasks} (deadline, state, queue) WHERE {with_or(PARKED)}")
    op.execute(f"CREATE INDEX ix_{tasks}_open_calls ON {tasks} (caller) WHERE caller IS NOT NULL AND ended_at IS NULL")
    op.create_table(
        f"{prefix}task_steps",
        sa.Column("number", Number, autoincrement=False),
        sa.Column("step", sa.Integer),
        sa.Column("item", sa.Integer),
        sa.Column("kind", Key, nullable=False),
        sa.Column("content", Key, nullable=False),
        sa.Column("called", Key),
        sa.Column("value", sa.Text),
        sa.PrimaryKeyConstraint("number", "step", "item", name=f"pk_{prefix}task_steps"),
    )


def rebuild(tasks: str, new_conditions: dict[str, str]) -> None:
    """SQLite cannot change a check. The new table gets the old name, so views and foreign keys stay as they are."""
    create, *others = printed_definitions(tasks) if op.get_context().as_sql else stored_definitions(tasks)
    columns = create[create.index("(") :]
    for old, new in new_conditions.items():
        columns = columns.replace(old, new)
    for statement in (
        f"CREATE TABLE {tasks}_0007 {columns}",
        f"INSERT INTO {tasks}_0007 SELECT * FROM {tasks}",
        f"DROP TABLE {tasks}",
        "PRAGMA legacy_alter_table = ON",  # Otherwise a view of the table that is gone stops the next statement.
        f"ALTER TABLE {tasks}_0007 RENAME TO {tasks}",
        "PRAGMA legacy_alter_table = OFF",
        *others,
    ):
        op.execute(statement.replace(":", "\\:"))


def with_or(condition: str) -> str:
    """For the list of an IN, SQLite fills a temporary table at each write."""
    return " OR ".join(f"state = '{name}'" for name in condition.split("'")[1::2])


def stored_definitions(tasks: str) -> list[str]:
    """The table, its indexes and its triggers, with whatever the database's owner has added."""
    query = "SELECT sql FROM sqlite_master WHERE lower(tbl_name) = :name AND sql IS NOT NULL ORDER BY type <> 'table'"
    return list(op.get_bind().execute(sa.text(query), {"name": tasks}).scalars())


def printed_definitions(tasks: str) -> list[str]:
    """The table and its indexes, as the earlier revisions have made them."""
    constraints = (
        f"CONSTRAINT pk_{tasks} PRIMARY KEY (number)",
        f"CONSTRAINT ck_{tasks}_state CHECK ({WAS_KNOWN})",
        f"CONSTRAINT ck_{tasks}_lease CHECK ((state = 'running') = (lease_until IS NOT NULL))",
        f"CONSTRAINT ck_{tasks}_ended CHECK (({HAS_ENDED}) = (ended_at IS NOT NULL))",
        f"CONSTRAINT ck_{tasks}_attempts CHECK (attempts <= max_attempts)",
    )
    indexes = [f"CREATE INDEX ix_{tasks}_{name} ON {tasks} {rest}" for name, rest in SQLITE_INDEXES.items()]
    return [f"CREATE TABLE {tasks} ({', '.join((*SQLITE_COLUMNS, *constraints))})", *indexes]


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    tasks = f"{prefix}tasks"
    op.drop_table(f"{prefix}task_steps")
    op.drop_index(f"ix_{tasks}_open_calls")
    op.drop_index(f"ix_{tasks}_parked")
    op.drop_column(tasks, "caller")
    if op.get_context().dialect.name == "sqlite":
        rebuild(tasks, {with_or(IS_KNOWN): WAS_KNOWN, with_or(HAS_ENDED): HAS_ENDED})
    else:
        check = f"CONSTRAINT ck_{tasks}_state"
        op.execute(f"ALTER TABLE {tasks} DROP {check}, ADD {check} CHECK ({WAS_KNOWN})")
