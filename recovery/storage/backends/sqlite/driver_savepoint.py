"""Open a call's savepoint in the application's transaction without SQLAlchemy, which takes longer than the call."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from recovery.storage.backends.base import new_savepoint
from recovery.storage.backends.compiled import raise_from_driver


class DriverSavepoint:
    """A context manager like `begin_nested()`, which no listener and no log sees. The transaction must have begun."""

    def __init__(self, connection: sa.Connection) -> None:
        self._connection = connection
        self._driver: Any = connection.connection.dbapi_connection
        self._savepoint = new_savepoint(connection)

    def __enter__(self) -> None:
        self._send(self._savepoint)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            self._roll_back()
            return
        try:
            self._send(f"RELEASE {self._savepoint}")
        except BaseException:
            self._roll_back()
            raise

    def _send(self, statement: str) -> None:
        try:
            self._driver.execute(statement)
        except BaseException as error:  # noqa: BLE001 - it is raised again
            raise_from_driver(self._connection, error, statement)

    def _roll_back(self) -> None:
        # After some errors, SQLite has rolled back the whole transaction by itself.
        if self._connection.closed or self._connection.invalidated or not self._driver.in_transaction:
            return
        try:
            self._driver.execute(f"ROLLBACK TO {self._savepoint}")
            self._driver.execute(f"RELEASE {self._savepoint}")
        except BaseException as error:
            self._connection.invalidate()  # Half of a call must never be committed.
            if not isinstance(error, self._driver.Error):  # Otherwise, the call's own error is raised.
                raise
