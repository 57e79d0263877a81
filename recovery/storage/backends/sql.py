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


class rounded_down(FunctionElement[int]):  # noqa: N801 - a SQL function
    """The whole part of a number that is not negative. A cast alone would round on PostgreSQL."""

    type = sa.BigInteger()
    inherit_cache = True


@compiles(rounded_down)
def _rounded_down(element: Any, compiler: Any, **options: Any) -> str:
    number = compiler.process(element.clauses, **options)
    return f"CAST(floor({number}) AS BIGINT)" if compiler.dialect.name == "postgresql" else f"CAST({number} AS INTEGER)"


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


class is_same(FunctionElement[bool]):  # noqa: N801 - a SQL function
    """`column = value`, in a form that leaves PostgreSQL only one plan: to look the value up in the column's index.

    After `=`, a plan that was made for a small table may read all of it, to join it or to have it in another order.
    To get rows in order, sort by the column first.
    """

    inherit_cache = True


@compiles(is_same)
def _is_same(element: Any, compiler: Any, **options: Any) -> str:
    column, value = (compiler.process(clause, **options) for clause in element.clauses)
    return f"{column} = ANY (ARRAY[{value}])" if compiler.dialect.name == "postgresql" else f"{column} = {value}"


class text_after(FunctionElement[str]):  # noqa: N801 - a SQL function
    """`text_after(text, start)` is what stands between `start` and the next double quote, or NULL."""

    type = sa.Text()
    inherit_cache = True


@compiles(text_after)
def _text_after(element: Any, compiler: Any, **options: Any) -> str:
    text, start = (compiler.process(clause, **options) for clause in element.clauses)
    if compiler.dialect.name == "postgresql":
        return f"""NULLIF(split_part(split_part({text}, {start}, 2), '"', 1), '')"""
    rest = f"substr({text}, NULLIF(instr({text}, {start}), 0) + length({start}), 300)"
    return f"""NULLIF(substr({rest}, 1, instr({rest}, '"') - 1), '')"""
