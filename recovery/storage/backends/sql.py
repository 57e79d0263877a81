"""SQL constructs that compile differently on SQLite and PostgreSQL."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.sql.functions import FunctionElement


def unindexed_number(column: sa.ColumnElement[Any]) -> sa.ColumnElement[Any]:
    """Return `column + 0`, which has the same value, but cannot be filtered or sorted with the column's index.

    SQLite and PostgreSQL have no common syntax for planner hints, and with outdated statistics either may choose an
    index that reads most of the table. Hiding a column leaves the planner with the index that the query needs.
    """
    return column + 0


def unindexed_text(column: sa.ColumnElement[str]) -> sa.ColumnElement[str]:
    """Return `column || ''`, which hides a text column from its indexes. See `unindexed_number`.

    For `state`, it also rules out the partial indexes whose condition names that state.
    """
    return column.concat("")


class server_time(FunctionElement[float]):  # noqa: N801 - a SQL function
    """The PostgreSQL server's current time, in seconds since the epoch. It compiles to NULL on SQLite."""

    type = sa.Double()
    inherit_cache = True


@compiles(server_time)
def _server_time(_element: Any, compiler: Any, **_options: Any) -> str:
    # now() is fixed at the start of the transaction, so it would accept a lease that expired during a lock wait.
    return "date_part('epoch', clock_timestamp())" if compiler.dialect.name == "postgresql" else "NULL"


class json_values(FunctionElement[str]):  # noqa: N801 - a SQL function
    """A table-valued SQL function that returns the elements of a JSON array as text.

    Use it as `column IN (SELECT value FROM json_values(:list))`. A list of bound parameters would be ten times slower,
    and would produce a different statement for each list length.
    """

    inherit_cache = True


@compiles(json_values)
def _json_values(element: Any, compiler: Any, **options: Any) -> str:
    array = compiler.process(element.clauses, **options)
    if compiler.dialect.name == "postgresql":
        return f"json_array_elements_text(CAST({array} AS json))"
    return f"json_each({array})"


class may_select(FunctionElement[bool]):  # noqa: N801 - a SQL function
    """The SQL condition that the role may read the table with this `quoted_name`. It is NULL for a missing table.

    SQLite has no roles, so there it is always true.
    """

    type = sa.Boolean()
    inherit_cache = True


@compiles(may_select)
def _may_select(element: Any, compiler: Any, **options: Any) -> str:
    if compiler.dialect.name != "postgresql":
        return "1"
    return f"has_table_privilege(to_regclass({compiler.process(element.clauses, **options)}), 'SELECT')"


def quoted_name(connection: sa.Connection, table: sa.Table) -> str:
    """Return the name by which a connection's statements refer to a table, after any `schema_translate_map`."""
    parts = filter(None, (connection.schema_for_object(table), table.name))
    return ".".join(map(connection.dialect.identifier_preparer.quote_identifier, parts))


class stored_byte_length(FunctionElement[int]):  # noqa: N801 - a SQL function
    """A SQL function that returns the length in bytes of a text column, given its recorded length or NULL.

    PostgreSQL knows the length without reading the text, so only SQLite looks at the recorded one.
    """

    type = sa.Integer()
    inherit_cache = True


@compiles(stored_byte_length)
def _stored_byte_length(element: Any, compiler: Any, **options: Any) -> str:
    text, recorded = (compiler.process(clause, **options) for clause in element.clauses)
    if compiler.dialect.name == "postgresql":
        return f"octet_length({text})"
    return f"coalesce({recorded}, length(CAST({text} AS BLOB)))"


class rounded_down(FunctionElement[int]):  # noqa: N801 - a SQL function
    """A SQL function that rounds a non-negative number down to an integer.

    A plain cast is not enough, because PostgreSQL would round to the nearest integer.
    """

    type = sa.BigInteger()
    inherit_cache = True


@compiles(rounded_down)
def _rounded_down(element: Any, compiler: Any, **options: Any) -> str:
    number = compiler.process(element.clauses, **options)
    return f"CAST(floor({number}) AS BIGINT)" if compiler.dialect.name == "postgresql" else f"CAST({number} AS INTEGER)"


class is_any(FunctionElement[bool]):  # noqa: N801 - a SQL function
    """The SQL condition `column IN (subquery)`, written so that PostgreSQL cannot turn it into a join.

    With outdated statistics, a join can make PostgreSQL scan the whole table.
    """

    # If autovacuum analyzed a table while all its rows were uncommitted or deleted, PostgreSQL estimates that the table
    # has one row.

    inherit_cache = True


@compiles(is_any)
def _is_any(element: Any, compiler: Any, **options: Any) -> str:
    column, subquery = (compiler.process(clause, **options) for clause in element.clauses)
    return f"{column} = ANY (ARRAY{subquery})" if compiler.dialect.name == "postgresql" else f"{column} IN {subquery}"


class is_same(FunctionElement[bool]):  # noqa: N801 - a SQL function
    """An equality test that forces PostgreSQL to use the column's index.

    With a plain `=`, PostgreSQL may keep scanning the whole table, using a plan from when the table was small. To let
    the index sort the rows too, put this column first in ORDER BY.
    """

    inherit_cache = True


@compiles(is_same)
def _is_same(element: Any, compiler: Any, **options: Any) -> str:
    column, value = (compiler.process(clause, **options) for clause in element.clauses)
    return f"{column} = ANY (ARRAY[{value}])" if compiler.dialect.name == "postgresql" else f"{column} = {value}"


class text_after(FunctionElement[str]):  # noqa: N801 - a SQL function
    """A SQL function that extracts a string from JSON text without parsing it. The result is NULL if nothing matches.

    For example, `text_after('{"name":"Ann"}', '"name":"')` is `Ann`: everything up to the next double quote.
    """

    type = sa.Text()
    inherit_cache = True


@compiles(text_after)
def _text_after(element: Any, compiler: Any, **options: Any) -> str:
    text, start = (compiler.process(clause, **options) for clause in element.clauses)
    if compiler.dialect.name == "postgresql":
        return f"""NULLIF(split_part(split_part({text}, {start}, 2), '"', 1), '')"""
    rest = f"substr({text}, NULLIF(instr({text}, {start}), 0) + length({start}), 300)"
    return f"""NULLIF(substr({rest}, 1, instr({rest}, '"') - 1), '')"""
