"""Check the application's transaction, and run a call in it with the library's settings (clause 9.17).

psycopg can send several statements in one round trip. So one message checks the transaction, opens a savepoint and
applies the settings. After the work, another restores the settings, notifies, and releases the savepoint.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from typing import Any, Final, TypeVar

import sqlalchemy as sa

from recovery.storage import topics
from recovery.storage.backends.base import Begin, Caller, new_savepoint, sqlstate
from recovery.storage.backends.compiled import raise_from_driver
from recovery.storage.backends.postgresql import notify, poolers
from recovery.storage.backends.postgresql.begin import IDLE, IN_TRANSACTION, PLANNER_SETTINGS
from recovery.storage.callers.sqlalchemy_internals import has_savepoint_listener

R = TypeVar("R")
EXACT_FLOATS: Final = {"extra_float_digits": "3"}
FOR_INDEXES: Final = EXACT_FLOATS | PLANNER_SETTINGS
NO_SUCH_SAVEPOINT: Final = "3B001"


@lru_cache
def state_query(*settings: str) -> str:
    """Return the query for `checked_caller`. Its last columns are `settings`, which begin with `EXACT_FLOATS`."""
    values = ", ".join(f"current_setting('{name}')" for name in ("transaction_isolation", "client_encoding", *settings))
    # A listener that runs EXPLAIN for each SELECT would also repeat the statements that follow this one.
    return f"VALUES (CAST(current_schemas(false) AS text), pg_backend_pid(), CAST(current_user AS text), {values})"


def checked_caller(connection: sa.Connection, state: Sequence[Any]) -> Caller:
    """Return what the row of a `state_query` says about the connection, and check for a pooler."""
    search_path, process_id, role, level, encoding, float_digits, *_ = state
    poolers.check_preparing(connection, process_id)
    return Caller(search_path, rounds_floats=int(float_digits) <= 0, is_utf8=encoding == "UTF8", level=level, role=role)


def combines_statements(connection: sa.Connection) -> bool:
    """See `Backend.combines_statements`."""
    driver: Any = connection.connection.driver_connection
    # The server can neither prepare nor pipeline a message with several statements.
    if not hasattr(driver, "pgconn") or driver.prepare_threshold == 0 or driver.pgconn.pipeline_status:
        return False
    if has_savepoint_listener(connection):  # SQLAlchemy reports only the savepoints that it has sent itself.
        return False
    return not driver.autocommit and driver.pgconn.transaction_status in (IDLE, IN_TRANSACTION)


def run_in_savepoint(connection: sa.Connection, work: Callable[[Caller], R], options: Begin) -> R:
    """See `Backend.run_in_savepoint`."""
    settings = FOR_INDEXES if options.by_index else EXACT_FLOATS
    send: Callable[[str], Any] = partial(_send, connection) if options.is_unobserved else connection.exec_driver_sql
    savepoint = new_savepoint(connection)
    is_open = False
    try:
        # The query comes first, because SQLAlchemy returns only the first statement's rows.
        state = send(f"{state_query(*settings)}; {savepoint}; {_set(settings.items())}").fetchall()[0]
        is_open = True
        result = work(checked_caller(connection, state))
        # A local setting would outlast the RELEASE.
        restore = _set(zip(settings, state[-len(settings) :], strict=True))
        notification = notify.statement_for_commit(connection, topics.pop_changed(connection))
        is_open = False
        send("; ".join(filter(None, (restore, notification, f"RELEASE {savepoint}"))))
    except BaseException:
        _roll_back(connection, savepoint, is_open=is_open)
        raise
    return result


def _send(connection: sa.Connection, message: str) -> Any:
    """Send statements straight to the driver, and return its cursor."""
    driver: Any = connection.connection.driver_connection
    try:
        return driver.execute(message, prepare=False)
    except BaseException as error:  # noqa: BLE001 - it is raised again
        raise_from_driver(connection, error, message)


def _set(settings: Iterable[tuple[str, str]]) -> str:
    # The values need no escaping, because the server accepts only keywords and numbers for these settings.
    return "; ".join(f"SET LOCAL {name} = {value}" for name, value in settings)


def _roll_back(connection: sa.Connection, savepoint: str, *, is_open: bool) -> None:
    """Undo a call and its settings. Unless `is_open`, the savepoint may not exist yet, or not any more."""
    if connection.closed or connection.invalidated:
        return
    driver: Any = connection.connection.driver_connection
    status = driver.pgconn.transaction_status
    if status == IDLE:
        return
    # A rollback to a missing savepoint would abort the application's transaction.
    needs_protection = not is_open and status == IN_TRANSACTION
    try:
        if needs_protection:
            connection.exec_driver_sql(f"{savepoint}_undo")
        connection.exec_driver_sql(f"ROLLBACK TO {savepoint}; RELEASE {savepoint}")
    except Exception as error:  # noqa: BLE001 - the call's own error is raised instead
        if sqlstate(error) != NO_SUCH_SAVEPOINT:
            connection.invalidate()  # Half of a call must never be committed.
        elif needs_protection:
            _roll_back(connection, f"{savepoint}_undo", is_open=True)
