"""Statements of Core that are compiled once, and run on the driver's cursor.

SQLAlchemy takes longer to run a cached statement than SQLite does. It is left out only where nobody can miss it: see
`Begin.is_unobserved`. A statement is compiled when the same object comes a second time, so one that is built for each
call goes through SQLAlchemy and its cache.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

import sqlalchemy as sa

from recovery.storage import sqlalchemy_internals
from recovery.storage.backends.base import BEGIN_OPTION, Rows

Parameters = Mapping[str, Any]


class Compiled:
    """The text of a statement for one database, with its parameters in order. It must not refer to the statement."""

    def __init__(self, compiled: Any, columns: sa.ColumnCollection[str, Any]) -> None:
        binds, dialect = {name: bind for bind, name in compiled.bind_names.items()}, compiled.dialect
        self.text: str = compiled.string
        self.columns = tuple(map(str, columns.keys()))
        is_converted = not dialect.supports_native_boolean
        self._booleans = [at for at, it in enumerate(columns) if is_converted and isinstance(it.type, sa.Boolean)]
        self._names: list[str] = list(compiled.positiontup)
        self._defaults = {name: bind.effective_value for name, bind in binds.items() if not bind.required}
        processors = {name: bind.type.dialect_impl(dialect).bind_processor(dialect) for name, bind in binds.items()}
        self._processors = [(name, process) for name, process in processors.items() if process is not None]

    def values(self, parameters: Parameters) -> list[Any]:
        """Return the parameters as the driver takes them."""
        values = {**self._defaults, **parameters}
        for name, process in self._processors:
            values[name] = process(values[name])
        return list(map(values.__getitem__, self._names))

    def rows(self, cursor: Any) -> Sequence[Sequence[Any]]:
        """Return the rows as SQLAlchemy would. Of the types that the tables use, it converts only SQLite's booleans."""
        rows = cursor.fetchall() if self.columns else ()
        for at in self._booleans:
            rows = [row if row[at] is None else (*row[:at], bool(row[at]), *row[at + 1 :]) for row in rows]
        return rows


class Driver(NamedTuple):
    """How a backend runs a compiled statement. `cursor_of` returns None if that is not possible now."""

    paramstyle: str
    cursor_of: Callable[[sa.PoolProxiedConnection], Any]
    run: Callable[[sa.PoolProxiedConnection, Any, str, Sequence[Sequence[Any]]], None]


_compiled: Final[WeakKeyDictionary[Any, dict[tuple[str, ...], Compiled | None]]] = WeakKeyDictionary()
"""For each statement that has run, by the driver's style of parameters and their names."""


def execute(driver: Driver, connection: sa.Connection, statement: Any, parameter_sets: Sequence[Parameters]) -> Rows:
    """Run a statement once for each set of parameters. All sets have the same names."""
    begin = connection.get_execution_options().get(BEGIN_OPTION)
    if begin is not None and begin.is_unobserved:
        compiled, pooled = _compiled_once(driver, connection, statement, parameter_sets[0]), connection.connection
        if compiled is not None and compiled.columns and len(parameter_sets) > 1:
            compiled = None  # `executemany` returns no rows.
        if compiled is not None and (cursor := driver.cursor_of(pooled)) is not None:
            try:
                driver.run(pooled, cursor, compiled.text, list(map(compiled.values, parameter_sets)))
                return Rows(compiled.columns, compiled.rows(cursor), cursor.rowcount)
            except BaseException as error:  # noqa: BLE001 - it is raised again
                sqlalchemy_internals.raise_as_execute_does(connection, error, compiled.text)
    result = connection.execute(statement, parameter_sets)
    if not result.returns_rows:
        return Rows((), (), result.rowcount)
    rows = result.all()
    return Rows(tuple(result.keys()), rows, len(rows))


def _compiled_once(driver: Driver, connection: sa.Connection, statement: Any, names: Parameters) -> Compiled | None:
    variants, key = _compiled.get(statement), (driver.paramstyle, *names)
    if variants is None:
        _compiled[statement] = {}
        return None
    if key not in variants:
        dialect = type(connection.dialect)(paramstyle=driver.paramstyle)  # type: ignore[call-arg]
        variants[key] = _compile(statement, dialect, list(names))
    return variants[key]


def _compile(statement: Any, dialect: sa.Dialect, names: list[str]) -> Compiled | None:
    """Return None if SQLAlchemy has work to do at each run: to expand a list, or to compute a default."""
    compiled = statement.compile(dialect=dialect, column_keys=names)
    if compiled.post_compile_params or compiled.literal_execute_params or compiled.prefetch:
        return None
    return Compiled(compiled, statement.exported_columns)
