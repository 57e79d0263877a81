"""Runs the revisions for `recovery migrate`, and for `alembic upgrade head` in a checkout.

`alembic` takes the URL from `-x url=…`, else that of the command, and the prefix of the tables from `-x prefix=…`.
"""

from __future__ import annotations

from typing import Any

from alembic import context

from recovery.storage.backends import parse_url
from recovery.storage.migrate import upgrade
from recovery.storage.schema import tables
from recovery.storage.settings import default_url

attributes = context.config.attributes
extra = context.get_x_argument(as_dictionary=True)
prefix = tables(attributes.get("table_prefix", extra.get("prefix", ""))).prefix


def run(**how: Any) -> None:
    """Run the revisions in the transaction that is open, or print their statements."""
    context.configure(version_table=f"{prefix}recovery_version", transactional_ddl=True, table_prefix=prefix, **how)
    with context.begin_transaction():
        context.run_migrations()


if "connection" in attributes:
    run(connection=attributes["connection"])
elif context.is_offline_mode():
    dialect = attributes.get("dialect") or parse_url(extra.get("url") or default_url()).get_backend_name()
    run(dialect_name=dialect, literal_binds=True)
else:
    upgrade(extra.get("url") or default_url(), prefix, lambda connection: run(connection=connection))
