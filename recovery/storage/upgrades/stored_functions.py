"""Find and recreate the stored functions that a queue on PostgreSQL has lost, as after a restore of only its tables."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.storage.backends.base import sqlstate
from recovery.storage.backends.postgresql import ownership
from recovery.storage.backends.postgresql.functions import REVISION
from recovery.storage.schema import Tables

DEFINITION: Final = re.compile(r"^(CREATE OR REPLACE FUNCTION (\w+).*?^\$function\$)", re.DOTALL | re.MULTILINE)
NOT_ALLOWED: Final = ("42501", "25006")
"""The SQLSTATE codes for a missing privilege and a read-only transaction."""


def migrations_folder() -> Path:
    """Return the folder of the revisions, in an installed package or in a checkout."""
    package = Path(__file__).resolve().parents[2]
    for folder in (package / "migrations", package.parent / "migrations"):
        if (folder / "env.py").is_file():
            return folder
    raise Misconfigured("The migrations are missing from this installation. Reinstall recovery from source.")


def missing_definitions(connection: sa.Connection, tables: Tables) -> list[str]:
    """Return the statements that create those functions of this release which the database lacks."""
    file = migrations_folder() / "versions" / f"{REVISION}_stored_functions.sql"
    sql = file.read_text(encoding="utf-8").replace("table_prefix_", tables.prefix)
    existing = {name.rpartition(".")[2] for name in ownership.functions_of(connection, tables)}
    return [definition for definition, name in DEFINITION.findall(sql) if name not in existing]


def recreate_missing(connection: sa.Connection, tables: Tables, report: Callable[[str], object]) -> None:
    """Create the missing functions, if the role may. Call this inside `exclusively`, which selects the schema."""
    if connection.dialect.name != "postgresql" or not (definitions := missing_definitions(connection, tables)):
        return

    def execute(statement: str) -> None:
        connection.execute(sa.text(statement))

    try:
        with connection.begin_nested(), ownership.keeping_owner(execute, tables):
            for definition in definitions:
                execute(definition)
    except sa.exc.DBAPIError as error:
        if sqlstate(error) not in NOT_ALLOWED:
            raise
        report("Stored functions are missing, and this role may not create them. The queue works without them.")
    else:
        report(f"Created the missing stored functions: {len(definitions)}.")
