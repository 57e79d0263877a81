"""Convert the tables of recovery's first release, 0.1.0 (schema 0002), to schema revision 0001.

This cannot be a normal Alembic revision, because that release used the name 0001 for a different schema.

The SQL lists every column, so later changes to the table definitions cannot affect it. Rows are copied inside the
database, so large tables need no extra memory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

import sqlalchemy as sa

from recovery.storage.upgrades import alembic_internals

if TYPE_CHECKING:
    from alembic.runtime.migration import MigrationContext

REVISION: Final = "0002"
BATCH_TASKS: Final = 25_000
NUMBER_MAX: Final = 2**63 - 1
REPLACED: Final = ("journal", "outbox", "tasks", "inbox", "receipts")
DROPPED: Final = ("effects", "fence_floor")

# In the statements, {p} is the table prefix, and {old} is the prefix of the renamed old tables.
WORDS: Final = {
    "sqlite": {"now": "(julianday('now') - 2440587.5) * 86400", "greatest": "max", "as_json": "json_quote"},
    "postgresql": {"now": "extract(epoch FROM clock_timestamp())", "greatest": "greatest", "as_json": "to_json"},
}
BEFORE: Final = {
    # Without legacy_alter_table, the application's views and foreign keys would follow the renamed tables.
    "sqlite": ("PRAGMA legacy_alter_table = ON", "PRAGMA cache_size = -32768"),
    "postgresql": (
        # Without these planner settings, each batch may scan the tables in full.
        *(
            f"SET LOCAL {name} = off"
            for name in ("jit", "enable_seqscan", "enable_hashjoin", "enable_mergejoin", "enable_bitmapscan")
        ),
        *(f"ALTER INDEX pk_{{p}}{name} RENAME TO pk_{{old}}{name}" for name in REPLACED),
    ),
}
SET_ASIDE: Final = (
    *(f"ALTER TABLE {{p}}{name} RENAME TO {{old}}{name}" for name in REPLACED),
    *(f"DROP INDEX IF EXISTS ix_{{p}}{name}" for name in ("tasks_claimable", "outbox_claimable", "outbox_lease")),
)
FOR_EACH_BATCH: Final = (
    """INSERT INTO {p}inbox (number, task_id, sender, message_id, fingerprint, payload, hops)
    SELECT t.arrival, t.task_id, i.principal, i.message_id, i.fingerprint, coalesce(t.payload, '{{}}'), t.hops
    FROM {old}tasks t JOIN {old}inbox i ON i.task_id = t.task_id
    WHERE {batch}""",
    """INSERT INTO {p}tasks (number, queue, priority, max_attempts, received_at, deadline, reply_to, resumes, state,
        available_at, attempts, fence, owner, claimed_at, lease_until, ended_at, last_error)
    SELECT t.arrival, coalesce(t.queue, 'default'), coalesce(t.priority, 0), t.max_attempts, t.received_at, t.deadline,
        (SELECT sender FROM {p}inbox WHERE number = t.arrival), CASE t.state WHEN 'pending' THEN -1 ELSE 0 END,
        t.state, t.available_at, t.attempts,
        CASE WHEN t.ended_at IS NULL THEN {greatest}(t.fence, {floor}) ELSE t.fence END,
        coalesce(t.owner, t.last_owner),
        (SELECT max(at) FROM {old}journal WHERE task_id = t.task_id AND to_state = 'running' AND fence = t.fence),
        t.lease_until, t.ended_at, t.last_error
    FROM {old}tasks t
    WHERE {batch}""",
    # The result is extracted from the stored reply as a substring, so that the rebuilt reply is byte-identical.
    # It is preceded by 26 characters, and followed by the status and 90 more characters.
    """INSERT INTO {p}outbox (number, result, recipient, state, available_at, attempts, fence, owner, claimed_at,
        lease_until, ended_at, last_error)
    SELECT t.arrival,
        coalesce(substr(o.payload, 27, length(o.payload) - length(o.status) - 116), t.result,
            CAST({as_json}(t.reason) AS text), 'null'),
        (SELECT sender FROM {p}inbox WHERE number = t.arrival), o.state, o.available_at, o.attempts,
        CASE o.state WHEN 'sent' THEN o.fence ELSE {greatest}(o.fence, {floor}) END,
        coalesce(o.owner, o.last_owner),
        (SELECT max(at) FROM {old}journal WHERE task_id = t.task_id AND to_state = 'sending' AND fence = o.fence),
        o.lease_until, o.settled_at, o.last_error
    FROM {old}tasks t JOIN {old}outbox o ON o.task_id = t.task_id
    WHERE {batch}""",
)
FINISH: Final = (
    # The old journal has every state change. The new one has only the attempts that the rows above do not show.
    """INSERT INTO {p}journal (number, subject, fence, attempt, owner, claimed_at, ended_at, reason)
    SELECT t.arrival, e.subject, e.fence, e.attempt, coalesce(c.owner, e.owner, ''), coalesce(c.at, e.at), e.at,
        CASE e.why WHEN 'lease over' THEN 'lease expired' ELSE e.why END
    FROM {old}tasks t JOIN {old}journal e ON e.task_id = t.task_id
        LEFT JOIN {old}journal c ON c.task_id = e.task_id AND c.fence = e.fence AND c.to_state = e.from_state
    WHERE e.from_state IN ('running', 'sending') AND e.to_state = 'pending'""",
    # A receipt now also implies that its effect was applied. The two were always stored together.
    """INSERT INTO {p}receipts (reply_id, content_hash, payload, received_at)
    SELECT reply_id, content_hash, coalesce(payload, ''), received_at FROM {old}receipts""",
    # This entry sets the first fence of new tasks, and the start of the retention period.
    """INSERT INTO {p}journal (number, subject, fence, attempt, owner, claimed_at, ended_at, reason)
    VALUES (0, 'upgrade', {floor}, 0, '', {now}, {now}, '')""",
    *(f"DROP TABLE {{p}}{name}" for name in DROPPED),
    *(f"DROP TABLE {{old}}{name}" for name in REPLACED),
    "UPDATE {p}recovery_version SET version_num = '0001'",
)
AFTER_BATCHES: Final = {"sqlite": (), "postgresql": ("SET LOCAL enable_seqscan = on",)}
AFTER: Final = {
    "sqlite": ("PRAGMA legacy_alter_table = OFF",),
    "postgresql": (
        "SELECT setval(pg_get_serial_sequence('{p}inbox', 'number'), max(number)) FROM {p}inbox",
        "ANALYZE {p}inbox, {p}tasks, {p}outbox, {p}journal",
    ),
}


def has_tables(connection: sa.Connection, prefix: str, schema: str | None = None) -> bool:
    """Return whether the database has the tables of the first release."""
    # Inspect the columns, because the stored revision is ambiguous: that release had its own revision 0001.
    inspector = sa.inspect(connection)
    if not all(inspector.has_table(prefix + name, schema) for name in ("recovery_version", "inbox")):
        return False
    return "principal" in {column["name"] for column in inspector.get_columns(f"{prefix}inbox", schema)}


def convert(
    context: MigrationContext, prefix: str, create_tables: Callable[[], None], report: Callable[[str], object]
) -> None:
    """Convert the first release's tables to revision 0001, inside the caller's transaction.

    In Alembic's offline mode, this only prints the SQL.
    """
    # `create_tables` is a callback that runs revision 0001.
    dialect = context.dialect.name
    old = f"{prefix}recovery_old_"
    floor = f"(SELECT coalesce(max(floor), 0) FROM {prefix}fence_floor)"

    def run(*statements: str, batch: str = "") -> None:
        for statement in statements:
            context.execute(statement.format(p=prefix, old=old, floor=floor, batch=batch, **WORDS[dialect]))

    run(*BEFORE[dialect], *SET_ASIDE)
    create_tables()
    connection = None if alembic_internals.is_offline(context) else context.bind
    for after, last in [(-1, NUMBER_MAX)] if connection is None else _batches(connection, f"{old}tasks", report):
        run(*FOR_EACH_BATCH, batch=f"t.arrival > {after} AND t.arrival <= {last}")
    report("Copying the history and the receipts, and dropping the old tables.")
    run(*AFTER_BATCHES[dialect], *FINISH, *AFTER[dialect])


def _batches(connection: sa.Connection, tasks: str, report: Callable[[str], object]) -> Iterator[tuple[int, int]]:
    """Split the tasks into batches for conversion, and yield each batch's range of task numbers."""
    total = connection.exec_driver_sql(f"SELECT count(*) FROM {tasks}").scalar_one()
    report(f"Converting {total:,} tasks of release 0.1.0 (schema 0002).")
    after = -1
    for converted in range(0, total, BATCH_TASKS):
        batch = f"SELECT arrival FROM {tasks} WHERE arrival > {after} ORDER BY arrival LIMIT {BATCH_TASKS}"
        last = connection.exec_driver_sql(f"SELECT max(arrival) FROM ({batch}) AS batch").scalar_one()
        yield after, last
        after = last
        report(f"{min(total, converted + BATCH_TASKS):,} of {total:,} tasks converted.")
