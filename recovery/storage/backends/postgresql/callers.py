"""Transactions of the caller on PostgreSQL: the settings that would change an answer."""

from __future__ import annotations

from typing import Final

import sqlalchemy as sa

from recovery.storage.backends.base import Caller

SETTINGS: Final = (
    "SELECT current_setting('transaction_isolation'), current_setting('extra_float_digits'), "
    "CAST(current_schemas(false) AS text)"
)


def look_at(connection: sa.Connection) -> tuple[str, Caller]:
    """Return the isolation level of a transaction, and what else matters of its session."""
    level, digits, search_path = connection.exec_driver_sql(SETTINGS).one()
    if int(digits) > 0:
        return level, Caller(search_path)
    # Times would come back rounded. SET LOCAL outlasts the RELEASE of its savepoint.
    return level, Caller(search_path, "SET LOCAL extra_float_digits = 3", f"SET LOCAL extra_float_digits = {digits}")
