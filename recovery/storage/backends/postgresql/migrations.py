"""The statements around an upgrade on PostgreSQL. They need no answer, so `--sql` prints the same that is run.

Every setting is local to the transaction, which makes it safe behind PgBouncer. The transaction may be the
application's, so each gets its value back afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.storage.backends.postgresql.backend import NO_SCHEMA
from recovery.storage.schema import Tables

WAIT_SECONDS: Final = 60.0
"""How long to wait for another process that upgrades the same database, or for the users of the tables."""
MIGRATION_LOCK: Final = 0x7265636F76657279
"""The bytes of "recovery"."""
CHANGED_SETTINGS: Final = (
    *("search_path", "statement_timeout", "lock_timeout"),
    *("jit", "enable_seqscan", "enable_hashjoin", "enable_mergejoin", "enable_bitmapscan"),  # See release_905cba8.
)
WOULD_DEADLOCK: Final = "RC001"
"""Our own SQLSTATE: a user of the tables waits for something that this transaction has locked before the upgrade."""

# The rest of the path stays, for tables that an earlier release has created in its first schema.
BESIDE_TABLE: Final = """SELECT set_config(
    'search_path', CAST(relnamespace AS regnamespace) || ', ' || current_setting('search_path'), true
) FROM pg_class WHERE oid = to_regclass('{table}')"""

# PostgreSQL cancels an autovacuum only for a lock that has waited for deadlock_timeout, longer than the loop below may
# wait. So a weak lock comes first, which keeps vacuums out, but no reader or writer.
#
# Senders lock inbox and then tasks, claims the other way round, so no order of locks is safe. This waits for one table
# only, while it holds no other, and so is never part of a deadlock. If another is in use, it lets go and begins there.
#
# A transaction that has already written does hold locks. It must not be waiting when another one looks for a deadlock,
# which each does once, after deadlock_timeout: the one that looks is the one that is aborted.
LOCK_TABLES: Final = """DO $$
DECLARE
    wanted regclass[] := array_remove(ARRAY[{tables}], NULL);
    awaited regclass := wanted[1];
    other regclass;
    has_written boolean := pg_current_xact_id_if_assigned() IS NOT NULL;
    patience interval := current_setting('deadlock_timeout');
    give_up_at timestamptz := clock_timestamp() + interval '{wait_seconds} seconds';
    began_at timestamptz;
BEGIN
    PERFORM set_config('lock_timeout', '{wait_seconds}s', true);
    FOREACH other IN ARRAY wanted LOOP
        EXECUTE 'LOCK TABLE ' || other || ' IN SHARE UPDATE EXCLUSIVE MODE';
    END LOOP;
    PERFORM set_config('lock_timeout',
        CASE WHEN has_written THEN ceil(extract(epoch FROM patience) * 500) || 'ms' ELSE '2s' END, true);
    WHILE awaited IS NOT NULL LOOP
        began_at := clock_timestamp();
        BEGIN
            EXECUTE 'LOCK TABLE ' || awaited || CASE WHEN has_written AND EXISTS (
                SELECT FROM pg_locks WHERE began_at - waitstart BETWEEN patience * 0.25 AND patience * 1.25
            ) THEN ' NOWAIT' ELSE '' END;
            FOREACH other IN ARRAY wanted LOOP
                awaited := other;
                EXECUTE 'LOCK TABLE ' || other || ' NOWAIT';
            END LOOP;
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() > give_up_at THEN
                RAISE;
            ELSIF has_written AND EXISTS (
                SELECT FROM pg_locks
                WHERE relation = awaited AND granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))
            ) THEN
                RAISE 'A user of the tables of recovery waits for this transaction.' USING ERRCODE = '{would_deadlock}';
            END IF;
        END;
        PERFORM pg_sleep(random() * (0.01 + least(1, 2 * extract(epoch FROM clock_timestamp() - began_at))));
    END LOOP;
END $$"""

SPLIT: Final = "An earlier upgrade put some of recovery's tables in another schema."
# A schema with a version table of its own has another queue. Its key's name tells our table from the application's.
STRAYS: Final = sa.text("""SELECT 'ALTER TABLE ' || CAST(stray.relnamespace AS regnamespace) || '.' || stray.relname
    || ' SET SCHEMA ' || CAST(home.relnamespace AS regnamespace) || ';'
FROM pg_class AS home, pg_class AS stray
WHERE home.relname = CAST(:version AS text) AND coalesce(
    (SELECT nspname = CAST(:schema AS text) FROM pg_namespace WHERE oid = home.relnamespace),
    pg_table_is_visible(home.oid)
)
AND CAST(stray.relname AS text) = ANY (CAST(:names AS text[]))
AND EXISTS (SELECT FROM pg_constraint WHERE conrelid = stray.oid AND conname = 'pk_' || stray.relname)
AND NOT EXISTS (
    SELECT FROM pg_class
    WHERE (relnamespace, relname) IN ((home.relnamespace, stray.relname), (stray.relnamespace, home.relname))
)
ORDER BY 1""")


@contextmanager
def exclusively(
    execute: Callable[[str], object], dialect: str, schema: str | None, version_table: str = "recovery_version"
) -> Iterator[None]:
    """Keep other upgrades out until the transaction ends.

    Meanwhile, a table name without a schema is in `schema`. Without one, it is beside the version table, if the search
    path finds that.
    """
    if dialect != "postgresql":  # The write lock of SQLite keeps them out.
        yield
        return
    execute(_copy_settings("", "recovery."))
    execute("SET LOCAL statement_timeout = 0")
    execute(f"SET LOCAL lock_timeout = '{WAIT_SECONDS:g}s'")
    execute(f"SELECT pg_advisory_xact_lock({MIGRATION_LOCK})")
    execute("SET LOCAL lock_timeout = '2s'")  # Claims wait behind a statement that waits for a table.
    if schema:
        execute(f'SET LOCAL search_path = "{schema}"')
    else:
        execute(BESIDE_TABLE.format(table=version_table))
    yield  # After an error, the rollback undoes the settings.
    execute(_copy_settings("recovery.", ""))


def _copy_settings(source: str, target: str) -> str:
    copies = (f"set_config('{target}{name}', current_setting('{source}{name}'), true)" for name in CHANGED_SETTINGS)
    return "SELECT\n    " + ",\n    ".join(copies)


def lock_tables(names: Sequence[str]) -> str:
    """Return a statement that locks those of the tables that exist, all or none, without a deadlock."""
    tables = ", ".join(f"to_regclass('{name}')" for name in names)
    return LOCK_TABLES.format(tables=tables, wait_seconds=f"{WAIT_SECONDS:g}", would_deadlock=WOULD_DEADLOCK)


def repair_of_split(connection: sa.Connection, tables: Tables) -> str | None:
    """Return the statements that move tables back, if an earlier release has created them in another schema."""
    if connection.dialect.name != "postgresql":
        return None
    names = [table.name for table in tables.metadata.sorted_tables]
    parameters = {"schema": tables.schema, "version": tables.version.name, "names": names}
    return " ".join(connection.scalars(STRAYS, parameters)) or None


def lacks_schema(connection: sa.Connection, schema: str | None) -> bool:
    """Inside of `exclusively`: whether `schema` has to be created. Raises Misconfigured if no schema can be used."""
    current, exists, may_create = connection.execute(
        sa.text(
            "SELECT current_schema(), EXISTS (SELECT FROM pg_namespace WHERE nspname = :schema),"
            " has_database_privilege(current_database(), 'CREATE')"
        ),
        {"schema": schema or ""},
    ).one()
    if current is not None:
        return False
    if schema is None:
        raise Misconfigured(NO_SCHEMA)
    if exists:
        raise Misconfigured(f"The role needs USAGE and CREATE on the schema {schema}.")
    if not may_create:
        raise Misconfigured(f"The schema {schema} does not exist. To create it, the role needs CREATE on the database.")
    return True
