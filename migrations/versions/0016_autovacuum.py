"""Let PostgreSQL vacuum the tasks and the outbox early, unless somebody has tuned that already.

Most of their rows have ended and never change. By default, a fifth of all rows would have to be dead first, and a
vacuum would pass over the indexes if few pages have dead rows. Claims read those indexes.
"""

from __future__ import annotations

from alembic import op

revision = "0016"
down_revision = "0015"

TUNE = """DO $$
BEGIN
    IF NOT EXISTS (
        SELECT FROM pg_class, unnest(reloptions) AS option
        WHERE oid = CAST('{table}' AS regclass) AND strpos(option, 'vacuum') > 0
    ) THEN
        ALTER TABLE {table} SET (
            autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 5000, vacuum_index_cleanup = on
        ); END IF; END $$"""
"""No line ends with a semicolon: some tools split the output of `migrate --sql` there."""
RESET = """DO $$
BEGIN
    IF EXISTS (
        SELECT FROM pg_class WHERE oid = CAST('{table}' AS regclass) AND reloptions @> ARRAY[
            'autovacuum_vacuum_scale_factor=0.01', 'autovacuum_vacuum_threshold=5000', 'vacuum_index_cleanup=on'
        ]
    ) THEN
        ALTER TABLE {table} RESET (
            autovacuum_vacuum_scale_factor, autovacuum_vacuum_threshold, vacuum_index_cleanup
        ); END IF; END $$"""
"""Settings that somebody has changed since the upgrade are kept."""


def upgrade() -> None:
    context = op.get_context()
    if context.dialect.name == "postgresql":
        for name in ("tasks", "outbox"):
            op.execute(TUNE.format(table=context.opts["table_prefix"] + name))


def downgrade() -> None:
    context = op.get_context()
    if context.dialect.name == "postgresql":
        for name in ("tasks", "outbox"):
            op.execute(RESET.format(table=context.opts["table_prefix"] + name))
