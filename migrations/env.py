"""Runs the revisions for `recovery migrate`, and for `alembic upgrade head` in a checkout.

`alembic` takes the URL from `-x url=…`, else that of the command, and the prefix of the tables from `-x prefix=…`.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import Any

from alembic import context
from alembic.operations import Operations

from recovery.storage import release_905cba8
from recovery.storage.backends import parse_url
from recovery.storage.migrate import upgrade
from recovery.storage.schema import tables
from recovery.storage.settings import url_or_default

attributes = context.config.attributes
extra = context.get_x_argument(as_dictionary=True)
prefix = tables(attributes.get("table_prefix", extra.get("prefix", ""))).prefix
report = attributes.get("report", partial(print, file=sys.stderr))


def run(**how: Any) -> None:
    """Run the revisions in the transaction that is open, or print their statements."""
    context.configure(version_table=f"{prefix}recovery_version", transactional_ddl=True, table_prefix=prefix, **how)
    migration = context.get_context()
    # Commands such as `alembic current` come here too, and must change nothing.
    upgrades = "connection" in how and migration.opts["fn"].__name__ == "upgrade"
    with context.begin_transaction():
        if attributes.get("converts") or (upgrades and release_905cba8.has_tables(how["connection"], prefix)):
            with Operations.context(migration):
                release_905cba8.convert(migration, prefix, context.script.get_revision("0001").module.upgrade, report)
        if upgrades and (revision := migration.get_current_revision()) not in (None, context.get_head_revision()):
            report(f"Applying the revisions after {revision}.")
        context.run_migrations()


if "connection" in attributes:
    run(connection=attributes["connection"])
elif context.is_offline_mode():
    dialect = attributes.get("dialect") or parse_url(url_or_default(extra.get("url"))).get_backend_name()
    run(dialect_name=dialect, literal_binds=True)
else:
    upgrade(url_or_default(extra.get("url")), prefix, lambda connection: run(connection=connection))
