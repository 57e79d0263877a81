"""Call the stored functions, which run a short path in the application's transaction in one round trip (clause 9.17).

A function does on the server what otherwise takes round trips: it checks the transaction, applies the planner's
settings, opens a savepoint, and notifies. It does the whole call or nothing. After nothing, the call takes the usual
way, which also raises any error. `tools/stored_functions.py` generates the functions from the short paths' statements.

A function names its tables without a schema. So one function serves every tenant whose search path has its own tables.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

import sqlalchemy as sa

from recovery.errors import TRANSACTION_ABORTED, Busy, SchemaMismatch
from recovery.storage.backends import compiled
from recovery.storage.backends.base import (
    DEADLOCK_OR_SERIALIZATION,
    LOCK_OR_STATEMENT_TIMEOUT,
    READ_COMMITTED,
    Caller,
    Rows,
    options_of,
    sqlstate,
)
from recovery.storage.backends.postgresql import notify, statements
from recovery.storage.schema import VERSION, Tables

REVISION: Final = "0032"
"""The schema revision that has created the functions of this release. Their names end with it."""
NAME_PATTERN: Final = "recovery_(send|claim|finish)[a-z_]*_[0-9]{4}"
"""Matches the name of a function of any release, after its table prefix."""
ARGUMENT_PREFIX: Final = "in_"
"""Tells a function's arguments from its columns. The rest of an argument's name is that of a bind parameter."""
LAST_CALLER: Final = "recovery.last_caller"
USABLE: Final = sa.text("""
SELECT CAST(CAST(pronamespace AS regnamespace) AS text) || '.' || proname, CAST(proname AS text), pronargs,
    array_to_string(proargnames, ' ')
FROM pg_proc
WHERE starts_with(proname, :start)
    AND pronamespace = (SELECT relnamespace FROM pg_class WHERE oid = to_regclass(:table))
    AND has_function_privilege('public', oid, 'EXECUTE')
    AND (:has_schema OR has_schema_privilege('public', pronamespace, 'USAGE') OR (
        current_user = session_user AND (SELECT setting = reset_val FROM pg_settings WHERE name = 'search_path')
    ))
""")
"""Lists the functions beside a table that later transactions can reach too, because a refusal would abort them.

Those may have another role or search path. So a schema that only this transaction has selected does not count.
"""
UNREACHABLE: Final = frozenset({"42883", "3F000", "42501"})
"""The SQLSTATE codes for a missing function, a missing schema and a missing privilege."""
ABORTED_EARLIER: Final = "25P02"
TIMED_OUT_OUTSIDE: Final = (
    "The statement timed out before it could protect your transaction, or while it sent its result. Roll back, then "
    "retry the whole transaction."
)
NO_LONGER_FOUND: Final = (
    "recovery's stored functions were dropped, or your role may no longer use them. Roll back, then retry the whole "
    "transaction. Later calls on this engine do without the functions."
)


class Function(NamedTuple):
    """The statement that calls a stored function, and the names of its arguments."""

    call: sa.Executable
    arguments: tuple[str, ...]


_functions: Final[WeakKeyDictionary[sa.Dialect, dict[Tables, dict[str, Function]]]] = WeakKeyDictionary()
"""The functions that each engine has found beside a set of tables, by name."""


def name_of(prefix: str, variant: str) -> str:
    """Return a function's name for a table prefix and a variant of a short path, such as `send_key`."""
    return f"{prefix}recovery_{variant}_{REVISION}"


def note_caller(connection: sa.Connection, tables: Tables, caller: Caller) -> None:
    """See `Backend.note_caller`."""
    if connection.schema_for_object(tables.tasks) != tables.schema:
        return
    connection.info[LAST_CALLER, tables] = caller
    by_tables = _functions.setdefault(connection.dialect, {})
    if tables not in by_tables:
        by_tables[tables] = _find_functions(connection, tables)


def caller_for_functions(connection: sa.Connection, tables: Tables) -> Caller | None:
    """See `Backend.caller_for_functions`."""
    caller: Caller | None = connection.info.get((LAST_CALLER, tables))
    # A function would notice these three itself, but only at the cost of a round trip.
    if caller is None or caller.level != READ_COMMITTED or caller.rounds_floats or not caller.is_utf8:
        return None
    adapter: Any = connection.connection.dbapi_connection
    if adapter.autocommit or connection.schema_for_object(tables.tasks) != tables.schema:
        return None
    return caller if _functions.get(connection.dialect, {}).get(tables) else None


def call_function(
    connection: sa.Connection, tables: Tables, variant: str, values: Mapping[str, Any], topic: str | None
) -> Rows | None:
    """See `Backend.call_function`."""
    by_tables = _functions[connection.dialect]
    if (function := by_tables[tables].get(name_of(tables.prefix, variant))) is None:
        return None
    options = options_of(connection)
    notifies = topic is not None and options is not None and not options.notifies_after_commit
    notice = notify.payload_for_commit(connection, {str(topic)}) if notifies else ""
    checked_path = connection.info[LAST_CALLER, tables].search_path
    values = {**values, "schema": tables.schema, "checked_path": checked_path, "revision": VERSION, "notice": notice}
    try:
        result = compiled.execute(
            statements.DRIVER, connection, function.call, {name: values[name] for name in function.arguments}
        )
    except sa.exc.DBAPIError as error:
        state = sqlstate(error)
        if state in (None, ABORTED_EARLIER):
            raise
        connection.invalidate()  # The server would answer a COMMIT of the aborted transaction with a silent ROLLBACK.
        if state in UNREACHABLE:
            by_tables[tables] = {}
            raise SchemaMismatch(NO_LONGER_FOUND) from None
        if state in LOCK_OR_STATEMENT_TIMEOUT:
            raise Busy(TIMED_OUT_OUTSIDE) from None
        raise
    if not result.rows:
        return None
    # A function that has undone its work adds a row whose last column is the SQLSTATE.
    failure = result.rows[-1][-1]
    if failure in LOCK_OR_STATEMENT_TIMEOUT:
        raise Busy()
    if failure in DEADLOCK_OR_SERIALIZATION:
        raise Busy(TRANSACTION_ABORTED)
    return result if failure is None else None


def _find_functions(connection: sa.Connection, tables: Tables) -> dict[str, Function]:
    """Read the functions' arguments and columns from the catalog, so that no statement has to be built to call them."""
    table = connection.dialect.identifier_preparer.format_table(tables.tasks)
    wanted = {"start": f"{tables.prefix}recovery_", "table": table, "has_schema": tables.schema is not None}
    functions = {}
    for qualified_name, name, argument_count, all_names in connection.execute(USABLE, wanted):
        if name.endswith(REVISION):
            names = all_names.split()
            arguments = tuple(argument.removeprefix(ARGUMENT_PREFIX) for argument in names[:argument_count])
            escaped_name = qualified_name.replace(":", "\\:")
            invocation = f"{escaped_name}({', '.join(f':{argument}' for argument in arguments)})"
            # This is a write. A listener that runs EXPLAIN ANALYZE for each SELECT must not repeat it.
            call = sa.text(f"WITH answer AS (SELECT * FROM {invocation}) TABLE answer")
            columns: list[Any] = [sa.column(column) for column in names[argument_count:]]
            functions[name] = Function(compiled.mark_reusable(call.columns(*columns)), arguments)
    return functions
