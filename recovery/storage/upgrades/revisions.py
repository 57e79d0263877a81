"""Run the Alembic revisions in `migrations/`, or generate their SQL.

This module avoids Alembic's global `op` and `context`, because the application's own Alembic may be using them. Import
it lazily, because Alembic is slow to load.
"""

from __future__ import annotations

import io
import logging
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import sqlalchemy as sa
from alembic.operations import Operations
from alembic.runtime.migration import MigrationContext, MigrationStep
from alembic.script import Script, ScriptDirectory

from recovery.errors import Misconfigured, SchemaMismatch
from recovery.storage.backends.postgresql import migrations as postgresql_migrations
from recovery.storage.schema import VERSION, Tables
from recovery.storage.upgrades import release_905cba8

Report = Callable[[str], object]
ALEMBIC_LOG: Final = logging.getLogger(MigrationContext.__module__)
REBUILDS_TASKS: Final = "0007"


def options(tables: Tables) -> dict[str, Any]:
    """Return the Alembic options for migrating the queue's tables, such as the version table's name."""
    return {"version_table": tables.version.name, "transactional_ddl": True, "table_prefix": tables.prefix}


def upgrade(connection: sa.Connection, tables: Tables, stored: str | None, target: str, report: Report) -> None:
    """Upgrade the tables from their current revision to a target revision.

    The caller must have an open transaction, and hold the migration lock.
    """
    scripts = _scripts()
    start = start_of(connection, tables, stored)
    migration = _context(scripts, tables, start, target, connection=connection)
    ALEMBIC_LOG.info("Bringing the tables of recovery to their revision %s", target)
    with _alembic_silenced():
        run(migration, scripts, tables, start, target, report)


def statements(dialect: str, tables: Tables, start: str | None, target: str, is_transaction: bool) -> str:
    """Return the SQL that upgrades the tables from one revision to another, optionally wrapped in BEGIN and COMMIT."""
    scripts = _scripts()
    text = io.StringIO()
    migration = _context(scripts, tables, start, target, dialect=dialect, text=text, transactional_ddl=is_transaction)
    with (
        _alembic_silenced(),
        migration.begin_transaction(),
        postgresql_migrations.exclusively(migration.execute, dialect, tables.schema, tables.version.name),
    ):
        run(migration, scripts, tables, start, target, lambda _: None)
    return text.getvalue()


def start_of(connection: sa.Connection | None, tables: Tables, stored: str | None) -> str | None:
    """Return the schema revision to upgrade from, which is normally the one stored in the database.

    Tables of recovery's first release need a special conversion, so they get the marker `release_905cba8.REVISION`.
    """
    # The first release's tables are detected by their columns instead, because they may be labelled 0001, which is also
    # the name of a current revision.
    is_905cba8 = connection is not None and release_905cba8.has_tables(connection, tables.prefix)
    return release_905cba8.REVISION if is_905cba8 else stored


def run(
    migration: MigrationContext,
    scripts: ScriptDirectory,
    tables: Tables,
    start: str | None,
    target: str,
    report: Report,
) -> None:
    """Prepare the database for an upgrade, and then apply the pending Alembic revisions."""
    connection = None if migration.as_sql else migration.connection
    if migration.dialect.name == "postgresql":
        if start is None:
            _create_schema(migration, connection, tables)
        elif names := _changed_tables(scripts, tables, start, target):
            migration.execute(postgresql_migrations.lock_tables(names))
    elif connection is not None and start is not None and start < REBUILDS_TASKS <= target:
        _refuse_foreign_keys(connection, tables)
    _inject_op(scripts.walk_revisions(), migration)
    with _restoring_pragmas(connection):
        if start == release_905cba8.REVISION:
            release_905cba8.convert(migration, tables.prefix, scripts.get_revision("0001").module.upgrade, report)
        if start is not None and _scripts_start(start) != target:
            report(f"Applying the revisions after {_scripts_start(start)}.")
        migration.run_migrations()


def _create_schema(migration: MigrationContext, connection: sa.Connection | None, tables: Tables) -> None:
    # Even with IF NOT EXISTS, CREATE SCHEMA needs a privilege that the schema's owner may lack.
    if tables.schema if connection is None else postgresql_migrations.lacks_schema(connection, tables.schema):
        migration.execute(f'CREATE SCHEMA IF NOT EXISTS "{tables.schema}"')


def _changed_tables(scripts: ScriptDirectory, tables: Tables, start: str, target: str) -> list[str]:
    """Return the names of the tables that the pending revisions modify."""
    names = [table.name for table in (*tables.metadata.tables.values(), tables.version)]
    if start == release_905cba8.REVISION:
        return names
    # Search the revisions' SQL for each table name, including within index names, so that revisions do not have to
    # declare their tables.
    pending = _pending(scripts, start, target)
    text = io.StringIO()
    _inject_op(pending, _context(scripts, tables, start, target, dialect="postgresql", text=text))
    for script in pending:
        script.module.upgrade()
    return [name for name in names if re.search(rf"(?<![a-z]){name}(?![a-z])", text.getvalue())]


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
            "Nothing was changed. Run first: recovery migrate"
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
    return "0001" if start == release_905cba8.REVISION else start


def _pending(scripts: ScriptDirectory, start: str | None, target: str) -> list[Script]:
    return [script for script in scripts.walk_revisions() if (_scripts_start(start) or "") < script.revision <= target][
        ::-1
    ]


def _context(
    scripts: ScriptDirectory,
    tables: Tables,
    start: str | None,
    target: str,
    *,
    connection: sa.Connection | None = None,
    dialect: str | None = None,
    text: io.StringIO | None = None,
    **more: Any,
) -> MigrationContext:
    """Return an Alembic context for an upgrade. Without a connection, the context writes SQL instead of running it."""
    if not {_scripts_start(start), target} <= {None, *(script.revision for script in scripts.walk_revisions())}:
        raise SchemaMismatch(f"This release knows only the revisions 0001 to {VERSION}.")
    steps = [MigrationStep.upgrade_from_script(scripts.revision_map, s) for s in _pending(scripts, start, target)]
    opts = options(tables) | {"fn": lambda *_: steps} | more
    if connection is None:
        opts |= {"as_sql": True, "literal_binds": True, "output_buffer": text, "starting_rev": _scripts_start(start)}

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
    package = Path(__file__).resolve().parents[2]
    for folder in (package / "migrations", package.parent / "migrations"):
        if (folder / "env.py").is_file():
            return ScriptDirectory(str(folder))
    raise Misconfigured("The migrations are missing from this installation. Install it again from its source.")
