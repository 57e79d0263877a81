"""For Alembic's own command in a checkout. `recovery migrate` runs the revisions without this file.

The URL comes from `-x url=…`, else RECOVERY_URL, else `sqlalchemy.url`. Without any, it is the default file.
`-x prefix=…` and `-x schema=…` say where the tables are. `-x discard=true` lets a downgrade delete data.
"""

from __future__ import annotations

import os
import sys
import warnings
from functools import partial
from typing import Any

import sqlalchemy as sa
from alembic import context
from alembic.runtime.migration import MigrationContext
from alembic.util import CommandError

from recovery.storage import schema
from recovery.storage.backends import backend_of_url, parse_url
from recovery.storage.backends.postgresql.migrations import exclusively
from recovery.storage.migrate import has_discard_argument, tables_for, upgrade
from recovery.storage.settings import url_in_environment, url_or_default
from recovery.storage.upgrades import alembic_internals, revisions
from recovery.storage.upgrades.downgrade_checks import BASE, DowngradeRefused
from recovery.storage.urls import without_secrets

extra = context.get_x_argument(as_dictionary=True)
requested_url = extra.get("url")
if requested_url is None and not url_in_environment():
    requested_url = context.config.get_main_option("sqlalchemy.url") or None
url = parse_url(url_or_default(requested_url))
tables = tables_for(backend_of_url(url), extra.get("schema"), extra.get("prefix", ""))
metadata = schema.tables(tables.prefix).metadata  # Without a schema: `exclusively` puts that on the search path.


def run(connection: sa.Connection | None) -> bool:
    """Run Alembic's command in the transaction that is open, or print its statements. Return whether it upgrades."""
    migration = context.get_context()
    command = alembic_internals.command_name(migration)
    if command == "downgrade":
        downgrade(migration, connection)
        return False
    # Commands such as `alembic current` come here too, and must change nothing.
    if command != "upgrade":
        context.run_migrations()
        return False
    start = revisions.start_of(connection, tables, migration.get_current_revision())
    revisions.run(migration, context.script, tables, start, schema.VERSION, partial(print, file=sys.stderr))
    return True


def downgrade(migration: MigrationContext, connection: sa.Connection | None) -> None:
    """Run Alembic's downgrade with the checks and locks of `recovery migrate --down-to`."""
    if not (undone := alembic_internals.planned_scripts(migration)):
        return
    start = revisions.start_of(connection, tables, undone[0].revision)
    target = str(undone[-1].down_revision or BASE)
    discard = has_discard_argument(migration)
    try:
        revisions.run_downgrade(migration, context.script, tables, str(start), target, discard=discard)
    except DowngradeRefused as refusal:
        hint = " To proceed, add: -x discard=true" if refusal.needs_discard else ""
        raise CommandError(f"{refusal} Nothing was changed.{hint}") from None


def is_compared(_object: Any, name: str | None, kind: str, *_: Any) -> bool:
    """Leave out an application's tables, and the indexes on expressions, which Alembic cannot compare."""
    on_expressions = [f"ix_{tables.tasks.name}_{index}" for index in ("overdue", "unusual_ends", "turns")]
    return name in metadata.tables if kind == "table" else name not in on_expressions


def number_revision(_migration: MigrationContext, _revision: Any, scripts: list[Any]) -> None:
    """Revisions are compared by their numbers, so a new one gets the next."""
    for script in scripts:
        script.rev_id = f"{int(context.script.get_current_head() or 0) + 1:04}"


def run_online(connection: sa.Connection) -> bool:
    warnings.filterwarnings("ignore", ".* expression-based index")
    context.configure(
        connection,
        target_metadata=metadata,
        include_object=is_compared,
        process_revision_directives=number_revision,
        **revisions.options(tables),
    )
    return run(connection)


if context.is_offline_mode():
    context.configure(dialect_name=url.get_backend_name(), literal_binds=True, **revisions.options(tables))
    with (
        context.begin_transaction(),
        exclusively(context.execute, url.get_backend_name(), tables.schema, tables.version.name),
    ):
        run(None)
else:
    print(f"Database: {without_secrets(url)}", file=sys.stderr)  # noqa: T201
    if not (requested_url or url_in_environment()) and os.environ.get("DATABASE_URL"):
        print('To use DATABASE_URL instead, run: alembic -x url="$DATABASE_URL" …', file=sys.stderr)  # noqa: T201
    upgrade(url, tables, run_online)
