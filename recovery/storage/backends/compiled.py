"""Statements of Core that are compiled once, and run by the driver.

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
Answer = tuple[Sequence[Sequence[Any]], int]
"""The rows of a statement, and how many it has written."""


class Compiled:
    """The text of a statement for one database, with its parameters in order. It must not refer to the statement."""

    def __init__(self, compiled: Any, columns: sa.ColumnCollection[str, Any]) -> None:
        binds = {name: bind for bind, name in compiled.bind_names.items()}
        dialect = compiled.dialect
        self.text: str = compiled.string
        self.encoded = self.text.encode()
        self.columns = tuple(map(str, columns.keys()))
        self.booleans = [at for at, column in enumerate(columns) if isinstance(column.type, sa.Boolean)]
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


class Driver(NamedTuple):
    """How a backend runs a compiled statement, with each of some sets of values."""

    paramstyle: str
    can_run: Callable[[sa.PoolProxiedConnection], bool]
    run: Callable[[sa.PoolProxiedConnection, Compiled, Sequence[Sequence[Any]]], Answer]


_compiled: Final[WeakKeyDictionary[Any, dict[tuple[str, ...], Compiled | None]]] = WeakKeyDictionary()
"""For each statement that has run, by the driver's style of parameters and their names."""


def built_once(statement: sa.Executable) -> sa.Executable:
    """Have a statement compiled at its first run, so that SQLAlchemy does not compile it as well."""
    _compiled[statement] = {}
    return statement


def execute(driver: Driver, connection: sa.Connection, statement: Any, *parameter_sets: Parameters) -> Rows:
    """Run a statement once for each set of parameters. All sets have the same names."""
    options = connection.get_execution_options()
    if BEGIN_OPTION in options and options[BEGIN_OPTION].is_unobserved and not options.get("schema_translate_map"):
        compiled = _compiled_once(driver, connection, statement, parameter_sets[0])
        pooled = connection.connection
        if compiled is not None and compiled.columns and len(parameter_sets) > 1:
            compiled = None  # `executemany` returns no rows.
        if compiled is not None and driver.can_run(pooled):
            try:
                return Rows(compiled.columns, *driver.run(pooled, compiled, list(map(compiled.values, parameter_sets))))
            except connection.dialect.loaded_dbapi.Error as error:
                sqlalchemy_internals.raise_as_execute_does(connection, error, compiled.text)
            except BaseException:  # For example from a signal handler. The statement may still be running.
                connection.invalidate()
                raise
    result = connection.execute(statement, list(parameter_sets))
    if not result.returns_rows:
        return Rows((), (), result.rowcount)
    rows = result.all()
    return Rows(tuple(result.keys()), rows, len(rows))


def _compiled_once(driver: Driver, connection: sa.Connection, statement: Any, names: Parameters) -> Compiled | None:
    variants = _compiled.get(statement)
    key = (driver.paramstyle, *names)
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
