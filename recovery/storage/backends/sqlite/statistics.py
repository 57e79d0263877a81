"""Remove what ANALYZE has found out about the tables while they were small.

SQLite keeps statistics until somebody renews them. If they say that a table has a few rows, it reads the whole table
to find two rows by their keys, and no hint prevents that. Without statistics, it expects a large table.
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
    """Call this in a transaction that writes. It looks only now and then, and leaves other tables alone."""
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
    # Statistics are read with the schema: by other connections when that has changed, and by this one after RESET.
    execute(driver, 'CREATE VIEW main."recovery statistics" AS SELECT 1')
    execute(driver, 'DROP VIEW main."recovery statistics"')
    execute(driver, "PRAGMA writable_schema = RESET")
