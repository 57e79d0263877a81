"""Transactions of the caller on SQLite: where they begin, and that only the caller's COMMIT ends them.

A transaction that has read cannot write any more once another one has written. So, like Python's driver, a prepared
engine begins at the first statement that writes. Unlike the driver, it also begins before DDL and before a SAVEPOINT.
Before its first write it takes the library's write lock, which still keeps other writers out if SQLite loses its own.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

import sqlalchemy as sa

from recovery.errors import Busy, Misconfigured
from recovery.storage import sqlalchemy_internals
from recovery.storage.backends.base import is_autocommit
from recovery.storage.backends.sqlite import write_lock
from recovery.storage.backends.sqlite.drivers import BUSY, execute, in_transaction, sleep_of, try_to_begin
from recovery.storage.backends.sqlite.locks import FILES, lock_if_wal

WRITES: Final = re.compile(
    r"""(?:\s|--[^\n]*|/\*.*?\*/)*+
    (?: INSERT | UPDATE | DELETE | REPLACE | CREATE | ALTER | DROP | (?P<savepoint>SAVEPOINT) | ANALYZE | REINDEX
      | WITH\b.*\)\s*(?:INSERT|UPDATE|DELETE|REPLACE)\s
      | PRAGMA\s+(?:\w+\.)?(?:user_version|application_id|defer_foreign_keys)\s*[=(]
    )""",
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
NO_TRANSACTION: Final = (
    "This engine's driver is in autocommit mode, so a rollback would not take the task back. Remove "
    "isolation_level=None or autocommit=True from its connections, or send BEGIN in a listener for the event `begin`."
)
PATH: Final = "recovery.path"
"""Where a connection of a prepared engine keeps the name of its file."""

_older_than_wal: WeakSet[sa.Connection] = WeakSet()
_listened_to: WeakSet[sa.Connection] = WeakSet()
_newer_savepoints: WeakKeyDictionary[Any, int] = WeakKeyDictionary()
"""For each transaction that is kept open, how many of its open savepoints are newer than that."""


def begin_before_write(connection: sa.Connection, _cursor: Any, statement: str, *_: Any) -> None:
    """Listens to `before_cursor_execute` on a prepared engine."""
    driver: Any = connection.connection.dbapi_connection
    is_locked = write_lock.locked_log(driver) is not None
    if (is_locked and in_transaction(driver)) or not (write := WRITES.match(statement)) or is_autocommit(connection):
        return
    if PATH in connection.info and not (is_locked or write["savepoint"]):
        if FILES not in connection.info and connection not in _older_than_wal:
            _older_than_wal.add(connection)
            sa.event.listen(connection, "after_cursor_execute", _lock_after_write)
        if FILES in connection.info or Path(f"{connection.info[PATH]}-wal").exists():
            _lock_for_writing(connection, driver, statement)
    if not in_transaction(driver):
        execute(driver, "BEGIN")


def _lock_after_write(connection: sa.Connection, _cursor: Any, statement: str, *_: Any) -> None:
    """Catch up on a connection that is older than the switch to WAL.

    It learns of the switch only by using the file. If it read before its write, it could not wait for other writers.
    """
    driver: Any = connection.connection.dbapi_connection
    write = WRITES.match(statement)
    if write and not write["savepoint"] and FILES not in connection.info and in_transaction(driver):
        lock_if_wal(driver, connection.info)
        if FILES in connection.info and write_lock.locked_log(driver) is None:  # The write has created the log.
            _lock_for_writing(connection, driver, statement)


def _lock_for_writing(connection: sa.Connection, driver: Any, statement: str) -> None:
    """Wait as long as SQLite would, and fail with the same error: the statement may be the application's own."""
    (timeout_ms,) = execute(driver, "PRAGMA busy_timeout")

    def begin(_has_waited: bool) -> bool:
        return in_transaction(driver) or try_to_begin(driver)

    try:
        execute(driver, "PRAGMA busy_timeout = 0")
        write_lock.lock(driver, connection.info[PATH], timeout_ms / 1000, begin, sleep_of(connection))
    except Busy:
        error: Any = connection.dialect.loaded_dbapi.OperationalError("database is locked")
        error.sqlite_errorcode = BUSY
        error.sqlite_errorname = "SQLITE_BUSY"
        raise sa.exc.OperationalError(statement, None, error) from error
    finally:
        execute(driver, f"PRAGMA busy_timeout = {timeout_ms}")


def keep_open(connection: sa.Connection) -> None:
    """Keep the RELEASE of a savepoint that is open now from committing. For an engine that is not prepared.

    Python's driver sends no BEGIN before a SAVEPOINT. If that came first, it has begun the transaction, and its RELEASE
    would be a COMMIT. SQLite does not tell whether this is so. But RELEASE ends only the newest savepoint of a name, so
    a second one of that name is released in its place, and the first one stays until the caller commits or rolls back.
    """
    driver: Any = connection.connection.dbapi_connection
    always_begins = getattr(driver, "autocommit", None) is False or sqlalchemy_internals.has_begin_listener(connection)
    if driver.isolation_level is None and not always_begins:
        raise Misconfigured(NO_TRANSACTION)
    _newer_savepoints.setdefault(connection.get_transaction(), 0)
    if connection not in _listened_to:
        _listened_to.add(connection)
        sa.event.listen(connection, "savepoint", _on_savepoint)
        sa.event.listen(connection, "rollback_savepoint", _ends_older_savepoint)
        sa.event.listen(connection, "release_savepoint", _on_release)


def _on_savepoint(connection: sa.Connection, *_: Any) -> None:
    if (transaction := connection.get_transaction()) in _newer_savepoints:
        _newer_savepoints[transaction] += 1


def _ends_older_savepoint(connection: sa.Connection, *_: Any) -> bool:
    """Count the end of a savepoint. Return whether it was open already when `keep_open` was called."""
    transaction = connection.get_transaction()
    if transaction not in _newer_savepoints:
        return False
    newer = _newer_savepoints[transaction]
    _newer_savepoints[transaction] = max(0, newer - 1)
    return newer == 0


def _on_release(connection: sa.Connection, name: str, *_: Any) -> None:
    if _ends_older_savepoint(connection):
        connection.dialect.do_savepoint(connection, name)
