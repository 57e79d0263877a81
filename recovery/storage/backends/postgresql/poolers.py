"""Keep prepared statements away from a connection pooler, such as PgBouncer.

psycopg numbers the prepared statements of each connection from zero. If a pooler lets clients share a server
connection, their names collide, and one client can run another's statement without any error.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Any, Final

import sqlalchemy as sa

from recovery.storage.backends.base import prepared
from recovery.storage.backends.postgresql.begin import IDLE
from recovery.storage.callers import sqlalchemy_internals
from recovery.storage.log import warn_once

IS_DIRECT: Final = "recovery.is_direct"
PREPARES_BEHIND_POOLER: Final = (
    "Your asyncpg engine uses prepared statements behind a connection pooler, where they can fail or collide with "
    "another client's. Create the engine with connect_args={'statement_cache_size': 0, "
    "'prepared_statement_cache_size': 0, 'prepared_statement_name_func': lambda: ''}. You do not need this with a "
    "pooler in session mode, or one that tracks prepared statements, such as PgBouncer 1.22 or later with "
    "max_prepared_statements above 0."
)


def is_direct(driver: Any) -> bool:
    """Return whether a psycopg connection goes directly to the server. A transaction that is open stays open."""
    # `driver` may be SQLAlchemy's synchronous adapter of an async connection.
    info = getattr(driver, "driver_connection", driver).info
    was_idle = info.transaction_status == IDLE
    with closing(driver.cursor()) as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        (process_id,) = cursor.fetchone()
    if was_idle:
        driver.rollback()
    return bool(process_id == info.backend_pid)


def stop_preparing_if_pooled(driver: Any, info: dict[Any, Any]) -> None:
    """Turn off prepared statements if this psycopg connection may be behind a pooler. The server is asked only once.

    It is not asked inside a transaction, where a query would make a later SET TRANSACTION fail. `info` has the answer.
    """
    connection = getattr(driver, "driver_connection", driver)
    threshold = getattr(connection, "prepare_threshold", None)
    if threshold is not None and not info.get(IS_DIRECT):
        connection.prepare_threshold = None  # With a threshold of 0, the check itself would be prepared.
        if IS_DIRECT not in info and connection.info.transaction_status == IDLE:
            info[IS_DIRECT] = is_direct(driver)
        if info.get(IS_DIRECT):
            connection.prepare_threshold = threshold


def on_checkout(dialect: sa.Dialect, engine_info: dict[Any, Any], driver: Any, *_: Any) -> None:
    """Keep an ordinary engine from preparing statements behind a pooler. One answer serves all its connections."""
    try:
        if dialect not in prepared:  # A prepared engine asks whenever it connects.
            stop_preparing_if_pooled(driver, engine_info)
    except dialect.loaded_dbapi.Error as error:
        raise sa.exc.InvalidatePoolError("The connection was lost.") from error  # The pool will reconnect.


def check_preparing(connection: sa.Connection, process_id: int) -> None:
    """Behind a pooler, stop psycopg from preparing statements, or warn of asyncpg. Pass `pg_backend_pid()`."""
    driver: Any = connection.connection.driver_connection
    if getattr(driver, "prepare_threshold", None) is not None and process_id != driver.pgconn.backend_pid:
        driver.prepare_threshold = None  # The connection was already in use when the library met its engine.
    elif connection.dialect.driver == "asyncpg" and process_id != driver.get_server_pid():
        arguments = sqlalchemy_internals.connect_arguments(connection.engine)
        if arguments is not None and not _is_safe_for_asyncpg(arguments):
            warn_once(PREPARES_BEHIND_POOLER)


def _is_safe_for_asyncpg(arguments: Mapping[str, Any]) -> bool:
    has_safe_names = arguments.get("statement_cache_size") == 0 or "prepared_statement_name_func" in arguments
    return has_safe_names and arguments.get("prepared_statement_cache_size") == 0
