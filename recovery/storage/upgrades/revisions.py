"""Run the Alembic revisions in `migrations/`, or generate their SQL.

This module avoids Alembic's global `op` and `context`, because the application's own Alembic may be using them. Import
it lazily, because Alembic is slow to load.
"""

from __future__ import annotations

import io
import logging
import re
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import Any, Final

import sqlalchemy as sa
from alembic.operations import Operations
from alembic.runtime.migration import MigrationContext, RevisionStep
from alembic.script import Script, ScriptDirectory

from recovery.errors import Misconfigured, SchemaMismatch
from recovery.storage.backends.postgresql import migrations as postgresql_migrations
from recovery.storage.backends.postgresql.ownership import keeping_owner
from recovery.storage.database import explain_lost_revision, migrate_command_on
from recovery.storage.moves import marks
from recovery.storage.schema import VERSION, Tables
from recovery.storage.upgrades import alembic_internals, first_release
from recovery.storage.upgrades.downgrade_checks import (
    BASE,
    REBUILDS_TASKS,
    DowngradeChecks,
    DowngradeRefused,
    naming_dependents,
)
from recovery.storage.upgrades.stored_functions import migrations_folder

Report = Callable[[str], object]
FUNCTION_BODY: Final = re.compile(r"\$function\$.*?\$function\$", re.DOTALL)
ALEMBIC_LOG: Final = logging.getLogger(alembic_internals.LOGGER_NAME)


def options(tables: Tables) -> dict[str, Any]:
    """Return the Alembic options for migrating the queue's tables, such as the version table's name."""
    return {"version_table": tables.version.name, "transactional_ddl": True, "table_prefix": tables.prefix}


def upgrade(connection: sa.Connection, tables: Tables, stored: str | None, target: str, report: Report) -> None:
    """Upgrade the tables from their current revision to a target revision.

    The caller must have an open transaction, and hold the migration lock.
    """
    scripts = _scripts()
    start = start_of(connection, tables, stored)
    migration = _context(tables, start, _upgrade_steps(scripts, start, target), connection=connection)
    ALEMBIC_LOG.info("Upgrading the recovery tables to revision %s", target)
    with _alembic_silenced():
        run(migration, scripts, tables, start, target, report)


def downgrade(connection: sa.Connection, tables: Tables, stored: str, target: str, *, discard: bool) -> None:
    """Downgrade the tables, under the same conditions as `upgrade`. After DowngradeRefused, the caller rolls back."""
    if stored > VERSION:
        raise DowngradeRefused(f"The tables are at revision {stored}, which only a newer release can downgrade.")
    if start_of(connection, tables, stored) == first_release.REVISION:
        raise DowngradeRefused("The tables are from release 0.1.0 (schema 0002), which has no downgrade.")
    scripts = _scripts()
    migration = _context(tables, stored, _downgrade_steps(scripts, stored, target), connection=connection)
    with _alembic_silenced():
        run_downgrade(migration, scripts, tables, stored, target, discard=discard)


def statements(dialect: str, tables: Tables, start: str | None, target: str, is_transaction: bool) -> str:
    """Return the SQL that upgrades the tables from one revision to another, optionally wrapped in BEGIN and COMMIT."""
    scripts = _scripts()
    steps = _upgrade_steps(scripts, start, target)
    with _printing(dialect, tables, start, steps, is_transaction) as (migration, text):
        run(migration, scripts, tables, start, target, lambda _: None)
    return text.getvalue()


def downgrade_statements(
    dialect: str, tables: Tables, start: str, target: str, *, discard: bool, is_transaction: bool
) -> str:
    """Like `statements`, for a downgrade."""
    scripts = _scripts()
    steps = _downgrade_steps(scripts, start, target)
    with _printing(dialect, tables, start, steps, is_transaction) as (migration, text):
        run_downgrade(migration, scripts, tables, start, target, discard=discard)
    return text.getvalue()


@contextmanager
def _printing(
    dialect: str, tables: Tables, start: str | None, steps: list[RevisionStep], is_transaction: bool
) -> Iterator[tuple[MigrationContext, io.StringIO]]:
    text = io.StringIO()
    migration = _context(tables, start, steps, dialect=dialect, text=text, transactional_ddl=is_transaction)
    with (
        _alembic_silenced(),
        migration.begin_transaction(),
        postgresql_migrations.exclusively(migration.execute, dialect, tables.schema, tables.version.name),
    ):
        yield migration, text


def start_of(connection: sa.Connection | None, tables: Tables, stored: str | None) -> str | None:
    """Return the schema revision to upgrade from, which is normally the one stored in the database.

    Tables of recovery's first release need a special conversion, so they get the marker `first_release.REVISION`.
    """
    # The first release's tables are detected by their columns instead, because they may be labelled 0001, which is also
    # the name of a current revision.
    is_first_release = connection is not None and first_release.has_tables(connection, tables.prefix)
    return first_release.REVISION if is_first_release else stored


def run(
    migration: MigrationContext,
    scripts: ScriptDirectory,
    tables: Tables,
    start: str | None,
    target: str,
    report: Report,
) -> None:
    """Prepare the database for an upgrade, and then apply the pending Alembic revisions."""
    connection = None if alembic_internals.is_offline(migration) else migration.bind
    if connection is not None and (problem := explain_lost_revision(connection, tables)):
        raise Misconfigured(problem)
    if migration.dialect.name == "postgresql":
        if start is None:
            _create_schema(migration, connection, tables)
            if connection is not None:
                postgresql_migrations.refuse_second_set(connection, tables)
        else:
            _lock(migration, _upgrade_locks(scripts, tables, start, target))
        if connection is not None:
            postgresql_migrations.check_snapshot(connection, tables)
    elif connection is not None and start is not None and start < REBUILDS_TASKS <= target:
        _refuse_foreign_keys(connection, tables)
    if connection is not None and start is not None:
        _refuse_leftovers(connection, tables, _sql_of(scripts, tables, _upgrade_steps(scripts, start, target)))
    _inject_op(scripts.walk_revisions(), migration)
    has_owner = migration.dialect.name == "postgresql" and start is not None
    with _restoring_pragmas(connection), keeping_owner(migration.execute, tables) if has_owner else nullcontext():
        if start == first_release.REVISION:
            first_release.convert(migration, tables.prefix, scripts.get_revision("0001").module.upgrade, report)
        if start is not None and _scripts_start(start) != target:
            report(f"Applying the revisions after {_scripts_start(start)}.")
        migration.run_migrations()


def run_downgrade(
    migration: MigrationContext, scripts: ScriptDirectory, tables: Tables, start: str, target: str, *, discard: bool
) -> None:
    """Check that a downgrade is safe, and then undo the revisions after `target`. Raises DowngradeRefused."""
    if not (steps := _downgrade_steps(scripts, start, target)):
        return
    connection = None if alembic_internals.is_offline(migration) else migration.bind
    sql = _sql_of(scripts, tables, steps)
    checks = DowngradeChecks(tables, start, target, sql)
    if connection is not None:
        checks.run(connection, discard=discard)  # A downgrade that is refused anyway should block nobody.
    elif not discard:
        raise DowngradeRefused(
            "An offline (--sql) migration cannot check whether a downgrade would delete data.", needs_discard=True
        )
    if migration.dialect.name == "postgresql":
        _lock(migration, _lock_modes(tables, sql))
        if connection is not None:
            checks.run(connection, discard=discard)
    for statement in checks.statements(migration.dialect.name) if connection is None else ():
        migration.execute(statement)
    _inject_op(scripts.walk_revisions(), migration)
    with _restoring_pragmas(connection), naming_dependents():
        if target == BASE:  # There is no need to alter the tables first.
            for name in (*checks.dropped_tables, tables.version.name):
                migration.execute(f"DROP TABLE {name}")
            if migration.dialect.name == "postgresql":
                for statement in (marks.drop_function(tables), *re.findall(r"DROP FUNCTION [^;]+", sql)):
                    migration.execute(statement)
        else:
            migration.run_migrations()


def _create_schema(migration: MigrationContext, connection: sa.Connection | None, tables: Tables) -> None:
    # Even with IF NOT EXISTS, CREATE SCHEMA needs a privilege that the schema's owner may lack.
    if tables.schema if connection is None else postgresql_migrations.lacks_schema(connection, tables.schema):
        migration.execute(f'CREATE SCHEMA IF NOT EXISTS "{tables.schema}"')


def _upgrade_locks(scripts: ScriptDirectory, tables: Tables, start: str, target: str) -> dict[str, str]:
    """Return the PostgreSQL lock mode for each table that the pending revisions modify."""
    if start == first_release.REVISION:
        return dict.fromkeys(tables.names(), postgresql_migrations.EXCLUSIVE)
    needed = _lock_modes(tables, _sql_of(scripts, tables, _upgrade_steps(scripts, start, target)))
    # A later call in this transaction could not strengthen a lock, because workers that hold a weaker one are waiting
    # for this transaction by then. So use the mode that the remaining revisions would need.
    eventual = _lock_modes(tables, _sql_of(scripts, tables, _upgrade_steps(scripts, start, VERSION)))
    return {name: eventual[name] for name in needed}


def _sql_of(scripts: ScriptDirectory, tables: Tables, steps: list[RevisionStep]) -> str:
    """Return the SQL of some revisions for PostgreSQL. Reading it saves them from declaring what they change."""
    text = io.StringIO()
    _inject_op(scripts.walk_revisions(), _context(tables, None, steps, dialect="postgresql", text=text))
    for step in steps:
        alembic_internals.function_of(step)()
    return FUNCTION_BODY.sub("", text.getvalue())  # Creating a function does not touch the tables that it names.


def _lock_modes(tables: Tables, sql: str) -> dict[str, str]:
    """Return the lock mode for each table that the SQL mentions. A new index or vacuum setting allows readers."""
    modes = {}
    for name in tables.names():
        if re.search(rf"(?:ALTER|DROP) TABLE {name}\b(?! (?:RE)?SET \()|DROP INDEX ix_{name}_", sql):
            modes[name] = postgresql_migrations.EXCLUSIVE
        elif re.search(rf"\b{name}\b", sql):
            modes[name] = postgresql_migrations.SHARE
    return modes


def _lock(migration: MigrationContext, modes: Mapping[str, str]) -> None:
    if modes and alembic_internals.is_offline(migration):
        migration.execute(postgresql_migrations.lock_tables(modes))
    elif modes and migration.bind is not None:
        postgresql_migrations.lock_naming_blockers(migration.bind, modes)


def _refuse_leftovers(connection: sa.Connection, tables: Tables, sql: str) -> None:
    """Raise Misconfigured if a newer release has left behind a table that an upgrade's SQL creates."""
    inspector = sa.inspect(connection)
    schema = connection.scalar(sa.select(sa.func.current_schema())) if connection.dialect.name != "sqlite" else None
    created = re.findall(r"CREATE TABLE (\w+)", sql)
    leftovers = []
    for table in tables.metadata.sorted_tables:
        if table.name in created and inspector.has_table(table.name, schema):
            # An application's table may have the same name, but hardly the same columns.
            stored_names = {column["name"] for column in inspector.get_columns(table.name, schema)}
            if stored_names == set(table.columns.keys()):
                leftovers.append(
                    connection.dialect.identifier_preparer.format_table(sa.table(table.name, schema=schema))
                )
    if leftovers:
        raise Misconfigured(
            f"A newer release has left {', '.join(leftovers)} behind, as happens if an older backup is restored over "
            "its tables. Nothing was changed. To discard what is not from that backup, run this, then migrate again: "
            + " ".join(f"DROP TABLE {name};" for name in leftovers)
        )


def _refuse_foreign_keys(connection: sa.Connection, tables: Tables) -> None:
    """Raise Misconfigured if a SQLite upgrade could delete the application's rows through a foreign key.

    Some upgrades drop and recreate the tasks and inbox tables, which would cascade to rows that reference them.
    """
    # Enforcement cannot be turned off inside a transaction.
    referring = sa.text(
        "SELECT name FROM pragma_foreign_keys, sqlite_master, pragma_foreign_key_list(name) AS reference"
        " WHERE foreign_keys AND type = 'table' AND lower(reference.\"table\") IN (:tasks, :inbox)"
    )
    if name := connection.scalar(referring, {"tasks": tables.tasks.name, "inbox": tables.inbox.name}):
        raise Misconfigured(
            f"The upgrade has to replace a table that {name} refers to, and this connection enforces foreign keys. "
            f"Nothing was changed. Run first: {migrate_command_on(connection, tables)}"
        )


@contextmanager
def _restoring_pragmas(connection: sa.Connection | None) -> Iterator[None]:
    """Save the SQLite pragmas that an upgrade changes, and restore them when the block ends."""
    # The connection may belong to the application, which has its own settings.
    if connection is None or connection.dialect.name != "sqlite":
        yield
        return
    names = ("legacy_alter_table", "cache_size")
    before = {name: connection.exec_driver_sql(f"PRAGMA {name}").scalar() for name in names}
    try:
        yield
    finally:
        for name, value in before.items() if not connection.invalidated else ():
            connection.exec_driver_sql(f"PRAGMA {name} = {value}")


def _scripts_start(start: str | None) -> str | None:
    """Return the revision from which Alembic starts to upgrade the tables."""
    # The first release's tables are converted to revision 0001 before any script runs.
    return "0001" if start == first_release.REVISION else start


def _upgrade_steps(scripts: ScriptDirectory, start: str | None, target: str) -> list[RevisionStep]:
    pending = _between(scripts, _scripts_start(start), target)
    return [alembic_internals.step_of(scripts, script, is_upgrade=True) for script in reversed(pending)]


def _downgrade_steps(scripts: ScriptDirectory, start: str, target: str) -> list[RevisionStep]:
    undone = _between(scripts, None if target == BASE else target, start)
    return [alembic_internals.step_of(scripts, script, is_upgrade=False) for script in undone]


def _between(scripts: ScriptDirectory, after: str | None, last: str) -> list[Script]:
    """Return the revisions that follow `after`, up to and including `last`, newest first."""
    if not {after, last} <= {None, *(script.revision for script in scripts.walk_revisions())}:
        raise SchemaMismatch(f"This release knows only the revisions 0001 to {VERSION}.")
    return [script for script in scripts.walk_revisions() if (after or "") < script.revision <= last]


def _context(
    tables: Tables,
    start: str | None,
    steps: list[RevisionStep],
    *,
    connection: sa.Connection | None = None,
    dialect: str | None = None,
    text: io.StringIO | None = None,
    **more: Any,
) -> MigrationContext:
    """Return an Alembic context for these steps. Without a connection, the context writes SQL instead of running it."""
    opts = options(tables) | alembic_internals.options_to_run(steps, text) | more
    if connection is None:
        opts |= {"literal_binds": True, "starting_rev": _scripts_start(start)}

    with _alembic_silenced():
        return MigrationContext.configure(connection, dialect_name=dialect, opts=opts)


@contextmanager
def _alembic_silenced() -> Iterator[None]:
    """Suppress Alembic's informational log messages from the current thread while the block runs."""
    # In the application's log, recovery's revisions would look like the application's own, and the message "Generating
    # static SQL" would be alarming.
    thread = threading.get_ident()

    def is_shown(record: logging.LogRecord) -> bool:
        return record.thread != thread or record.levelno > logging.INFO

    ALEMBIC_LOG.addFilter(is_shown)
    try:
        yield
    finally:
        ALEMBIC_LOG.removeFilter(is_shown)


def _inject_op(scripts: Iterable[Script], migration: MigrationContext) -> None:
    for script in scripts:
        vars(script.module)["op"] = Operations(migration)


def _scripts() -> ScriptDirectory:
    """Load a fresh copy of recovery's Alembic scripts from the `migrations` folder."""
    return ScriptDirectory(str(migrations_folder()))
