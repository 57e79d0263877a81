"""What a database says about its own tables."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

import recovery

COLUMNS = """
    SELECT c.relname, a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull, a.attidentity::text,
        a.attcollation::regcollation::text, pg_get_expr(d.adbin, d.adrelid)
    FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
        LEFT JOIN pg_attrdef d ON d.adrelid = c.oid AND d.adnum = a.attnum
    WHERE c.relnamespace = 'public'::regnamespace AND a.attnum > 0 AND NOT a.attisdropped AND c.relkind = 'r'
    ORDER BY 1, 2
"""
# PostgreSQL 18 also lists each NOT NULL here, under a name that it makes up. COLUMNS has them.
CONSTRAINTS = """
    SELECT conrelid::regclass::text, conname, convalidated, pg_get_constraintdef(oid)
    FROM pg_constraint WHERE connamespace = 'public'::regnamespace AND contype <> 'n' ORDER BY 1, 2
"""
INDEXES = "SELECT tablename, indexname, indexdef FROM pg_indexes WHERE schemaname = 'public' ORDER BY 1, 2"
SQLITE = "SELECT name, tbl_name, sql FROM sqlite_master ORDER BY 1, 2"


def catalog(engine: sa.Engine) -> list[tuple[Any, ...]]:
    """Return every table, column, constraint and index."""
    queries = (SQLITE,) if engine.dialect.name == "sqlite" else (COLUMNS, CONSTRAINTS, INDEXES)
    with engine.connect() as connection:
        rows = [tuple(row) for query in queries for row in connection.exec_driver_sql(query)]
    return [(*row[:2], _parts(row[2] or "")) for row in rows] if engine.dialect.name == "sqlite" else rows


def _parts(sql: str) -> list[str]:
    """The parts of a statement. Those of a table are sorted, because a revision can only add columns at the end."""
    if not sql.startswith("CREATE TABLE"):
        return sql.split()
    return sorted(" ".join(part.split()) for part in sql[sql.index("(") + 1 : sql.rindex(")")].split(","))


def catalog_of(url):
    """Return every table, column, constraint and index."""
    engine = recovery.open_engine(url)
    try:
        return catalog(engine)
    finally:
        engine.dispose()
