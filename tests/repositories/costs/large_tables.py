"""Large tables, and a check of how many of their rows a call reads."""

import contextlib

import pytest
import sqlalchemy as sa

from recovery import open_engine
from tests.migrations.samples import run_script

ROWS = 20_000
READ_MAX = 1000
"""How many rows all calls together may read."""
NUMBERS = {
    "postgresql": "generate_series(1000000, :last) AS numbers(n)",
    "sqlite": "(WITH RECURSIVE numbers(n) AS (SELECT 1000000 UNION ALL SELECT n + 1 FROM numbers WHERE n < :last)"
    " SELECT n FROM numbers) AS numbers",
}
FILL = (
    "INSERT INTO inbox (number, task_id, sender, message_id, fingerprint, payload, hops)"
    " SELECT n, 'task ' || n, 'agent-a', 'message ' || n, 'v1:none', '{}', 0 FROM ",
    "INSERT INTO tasks (number, queue, priority, max_attempts, received_at, deadline, state, available_at, ended_at,"
    " lease_until, owner, fence) SELECT n, 'default', 5, 3, 0, 4e9,"
    " CASE n % 3 WHEN 0 THEN 'done' WHEN 1 THEN 'running' ELSE 'pending' END, 3e9, CASE n % 3 WHEN 0 THEN 1 END,"
    " CASE n % 3 WHEN 1 THEN 3e9 END, 'w', 1 FROM ",
    "INSERT INTO outbox (number, recipient, result, state, available_at, ended_at, lease_until, owner, fence)"
    " SELECT n, 'agent-a', '1', CASE n % 3 WHEN 0 THEN 'sent' WHEN 1 THEN 'sending' ELSE 'pending' END, 3e9,"
    " CASE n % 3 WHEN 0 THEN 1 END, CASE n % 3 WHEN 1 THEN 3e9 END, 'd', 1 FROM ",
)
"""Ended and running tasks, and tasks that are claimable much later; replies that were sent, or are on their way."""


def fill(engine, rows=ROWS):
    """Make the tables large."""
    with engine.begin() as connection:
        for statement in FILL:
            text = sa.text(statement + NUMBERS[engine.dialect.name])
            connection.execute(text, {"last": 1_000_000 + rows})


def analyse(engine):
    """Let the database look at its tables."""
    with engine.begin() as connection:
        connection.exec_driver_sql("ANALYZE")


def analyse_emptied(engine):
    """Analyse tables that have only deleted rows. PostgreSQL then expects one row, however much they grow."""
    fill(engine, rows=10)
    with engine.begin() as connection:
        for name in ("outbox", "tasks", "inbox"):
            connection.exec_driver_sql(f"DELETE FROM {name}")
    analyse(engine)


@pytest.fixture
def engine(database_url):
    """An engine with one connection, on which the driver keeps prepared statements."""
    engine = open_engine(database_url, pool_size=1)
    if engine.dialect.name == "postgresql":  # Otherwise it replaces the statistics that a test has chosen.
        names = ("inbox", "tasks", "outbox", "journal")
        run_script(database_url, "".join(f"ALTER TABLE {name} SET (autovacuum_enabled = off);" for name in names))
    yield engine
    engine.dispose()


@contextlib.contextmanager
def rows_read(engine):
    """Collect the tables of PostgreSQL of which too many rows are read, with or without an index."""
    found = set()
    query = "SELECT relname FROM pg_stat_xact_user_tables WHERE greatest(seq_tup_read, idx_tup_fetch) > %s"

    def look(connection):
        cursor = connection.connection.cursor()
        found.update(cursor.execute(query, [READ_MAX]).fetchall())

    sa.event.listen(engine, "commit", look)
    yield found
    sa.event.remove(engine, "commit", look)
