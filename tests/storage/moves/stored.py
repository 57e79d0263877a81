"""Read and change a database without the queue."""

import recovery
from recovery.storage.schema import tables


def rows_of(url, prefix="", schema=None):
    """Return the rows of each table, in the order of its primary key."""
    engine = recovery.open_engine(url)
    with engine.connect() as connection:
        rows_by_table = {
            table.name.removeprefix(prefix): connection.execute(table.select().order_by(*table.primary_key)).all()
            for table in tables(prefix, schema).metadata.sorted_tables
        }
    engine.dispose()
    return rows_by_table


def execute(url, statement):
    """Run a statement, commit, and return its rows if it has any."""
    engine = recovery.open_engine(url, create=True)
    try:
        with engine.begin() as connection:
            result = connection.exec_driver_sql(statement)
            return result.all() if result.returns_rows else None
    finally:
        engine.dispose()
