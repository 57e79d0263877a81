"""Remove the planner statistics that ANALYZE collected while the tables were small.

SQLite keeps statistics until ANALYZE runs again. If they show that a table has only a few rows, SQLite scans the whole
table even to look up two rows by key, and no query hint prevents that. Without statistics, SQLite assumes that a table
is large.
"""

from __future__ import annotations

import time
from typing import Any, Final

import sqlalchemy as sa

from recovery.storage.backends.sqlite.drivers import execute

SMALL_ROWS: Final = 1_000
CHECK_SECONDS: Final = 10.0
NEXT_CHECK: Final = "recovery.statistics_check"


def remove_early(connection: sa.Connection, metadata: sa.MetaData) -> None:
    """Delete the query planner's statistics for tables that were still small when ANALYZE ran.

    Call this in a write transaction.
    """
    # Each connection checks at most once every `CHECK_SECONDS`.
    now = time.monotonic()
    key = (NEXT_CHECK, metadata)
    if now < connection.info.get(key, now):
        return
    connection.info[key] = now + CHECK_SECONDS
    driver: Any = connection.connection.dbapi_connection
    if execute(driver, "PRAGMA main.table_info(sqlite_stat1)") is None:
        return
    names = ", ".join(f"'{name}'" for name in metadata.tables)
    small = (
        f"SELECT tbl FROM main.sqlite_stat1 WHERE tbl IN ({names})"
        f" GROUP BY tbl HAVING max(CAST(stat AS INTEGER)) < {SMALL_ROWS}"
    )
    if execute(driver, small) is None:
        return
    if execute(driver, "PRAGMA main.table_info(sqlite_stat4)") is not None:
        execute(driver, f"DELETE FROM main.sqlite_stat4 WHERE tbl IN ({small})")
    execute(driver, f"DELETE FROM main.sqlite_stat1 WHERE tbl IN ({small})")
    # Statistics are loaded with the schema. Change the schema so that other connections reload it, and use RESET to
    # reload it on this connection.
    execute(driver, 'CREATE VIEW main."recovery statistics" AS SELECT 1')
    execute(driver, 'DROP VIEW main."recovery statistics"')
    execute(driver, "PRAGMA writable_schema = RESET")
