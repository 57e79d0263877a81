"""SQL that is written differently for the two databases."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.sql.functions import FunctionElement


class server_time(FunctionElement[float]):  # noqa: N801 - a SQL function
    """The clock of PostgreSQL, in seconds since the epoch. NULL on SQLite."""

    type = sa.Double()
    inherit_cache = True


@compiles(server_time, "postgresql")
def _postgresql_time(*_: Any, **__: Any) -> str:
    # now() would stand still from the start of the transaction, and accept a lease that ended during a lock wait.
    return "date_part('epoch', clock_timestamp())"


@compiles(server_time, "sqlite")
def _sqlite_time(*_: Any, **__: Any) -> str:
    return "NULL"


class json_values(FunctionElement[str]):  # noqa: N801 - a SQL function
    """The values of a JSON array, as texts: `column IN (SELECT value FROM json_values(:list))`.

    A list of bound parameters takes ten times as long, and makes a new statement for each length.
    """

    inherit_cache = True


@compiles(json_values, "postgresql")
def _postgresql_values(element: Any, compiler: Any, **options: Any) -> str:
    return f"json_array_elements_text(CAST({compiler.process(element.clauses, **options)} AS json))"


@compiles(json_values, "sqlite")
def _sqlite_values(element: Any, compiler: Any, **options: Any) -> str:
    return f"json_each({compiler.process(element.clauses, **options)})"


class byte_length(FunctionElement[int]):  # noqa: N801 - a SQL function
    """The size of a text in bytes."""

    type = sa.Integer()
    inherit_cache = True


@compiles(byte_length)
def _byte_length(element: Any, compiler: Any, **options: Any) -> str:
    text = compiler.process(element.clauses, **options)
    return f"octet_length({text})" if compiler.dialect.name == "postgresql" else f"length(CAST({text} AS BLOB))"


class is_any(FunctionElement[bool]):  # noqa: N801 - a SQL function
    """`column IN (subquery)`, in a form that PostgreSQL cannot turn into a join.

    If autovacuum saw a table while all its rows were uncommitted or deleted, PostgreSQL expects one row in it, and
    begins a join by reading all of it.
    """

    inherit_cache = True


@compiles(is_any)
def _is_any(element: Any, compiler: Any, **options: Any) -> str:
    column, subquery = (compiler.process(clause, **options) for clause in element.clauses)
    return f"{column} = ANY (ARRAY{subquery})" if compiler.dialect.name == "postgresql" else f"{column} IN {subquery}"


def first_of_each(dialect: str, groups: sa.CTE, first: sa.Select[Any], key: sa.Column[Any]) -> sa.Select[Any]:
    """Select the rows of `first`, which refers to `groups` and has a limit, for each group. SQLite has no LATERAL."""
    if dialect == "postgresql":
        rows = first.lateral("first")
        return sa.select(*rows.c).join_from(groups, rows, sa.true())
    table = key.table.alias("first")
    is_first = table.c[key.name].in_(first.with_only_columns(key))
    return sa.select(*(table.c[column.name] for column in first.selected_columns)).join_from(groups, table, is_first)
