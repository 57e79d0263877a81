"""For `alembic upgrade head` in a checkout. `recovery migrate` runs the revisions without this file.

The URL is that of `-x url=…`, else that of the command. `-x prefix=…` and `-x schema=…` say where the tables are.
"""

from __future__ import annotations

import sys
from functools import partial

import sqlalchemy as sa
from alembic import context

from recovery.storage.backends import backend_of_url, parse_url
from recovery.storage.backends.postgresql.migrations import exclusively
from recovery.storage.migrate import tables_for, upgrade
from recovery.storage.schema import VERSION
from recovery.storage.settings import url_or_default
from recovery.storage.upgrades import revisions

extra = context.get_x_argument(as_dictionary=True)
url = parse_url(url_or_default(extra.get("url")))
tables = tables_for(backend_of_url(url), extra.get("schema"), extra.get("prefix", ""))


def run(connection: sa.Connection | None) -> None:
    """Run Alembic's command in the transaction that is open, or print its statements."""
    migration = context.get_context()
    # Commands such as `alembic current` come here too, and must change nothing.
    if migration.opts["fn"].__name__ == "upgrade":
        start = revisions.start_of(connection, tables, migration.get_current_revision())
        revisions.run(migration, context.script, tables, start, VERSION, partial(print, file=sys.stderr))
    else:
        context.run_migrations()


def run_online(connection: sa.Connection) -> None:
    context.configure(connection, **revisions.options(tables))
    run(connection)


if context.is_offline_mode():
    context.configure(dialect_name=url.get_backend_name(), literal_binds=True, **revisions.options(tables))
    with (
        context.begin_transaction(),
        exclusively(context.execute, url.get_backend_name(), tables.schema, tables.version.name),
    ):
        run(None)
else:
    upgrade(url, tables, run_online)
