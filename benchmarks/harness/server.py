"""What a PostgreSQL server says about a measurement: lock waits, round trips, dead rows, its log and its CPU time."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

import sqlalchemy as sa

from recovery import Misconfigured

from .databases import Database, Tables
from .measure import percentile_ms

SAMPLE_SECONDS = 0.02
EXIT_SECONDS_MAX = 2.0
TICKS_PER_SECOND = 100
"""The unit of the times in Linux's /proc."""
SESSIONS = sa.text(
    "SELECT count(*) AS connected, count(*) FILTER (WHERE state <> 'idle') AS busy,"
    " count(*) FILTER (WHERE wait_event_type = 'Lock') AS waiting FROM pg_stat_activity WHERE application_name = :name"
)
DEAD_ROWS = sa.text("SELECT pg_stat_get_dead_tuples(CAST(:name AS regclass))")
PROCESSES = sa.text(
    "SELECT pg_read_file('/proc/' || pid || '/stat', 0, 4096, true) FROM (SELECT pid FROM pg_stat_activity"
    " UNION SELECT split_part(pg_read_file('postmaster.pid'), E'\\n', 1)::int) AS server"
)
FREE_CONNECTIONS = sa.text(
    "SELECT least("
    " current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int"
    " - (SELECT sum(numbackends)::int FROM pg_stat_database),"
    " (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user AND NOT rolsuper),"
    " (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database()))"
)
STATEMENTS = sa.text(
    "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements JOIN pg_database ON dbid = pg_database.oid"
    " WHERE datname = current_database() AND toplevel AND strpos(query, :text) > 0 AND strpos(query, 'pg_stat_') = 0"
)
OWN_CONNECTIONS = 6
"""What the benchmark itself needs beside its workers."""

R = TypeVar("R")


def require_connections(database: Database, count: int, advice: str) -> None:
    """Raise Misconfigured unless the server has room for so many connections of workers."""
    with Tables(database.url).connect() as connection:
        free = connection.execute(FREE_CONNECTIONS).scalar_one()
    if free < count + OWN_CONNECTIONS:
        raise Misconfigured(f"This needs {count + OWN_CONNECTIONS} connections, but {free} are free. {advice}")


@contextlib.contextmanager
def lock_waits(tables: Tables) -> Iterator[dict[str, float]]:
    """After the block, the dictionary has the share of the workers' transaction time that they waited for locks."""
    figures: dict[str, float] = {}
    if tables.folder:
        yield figures
        return
    with _sampling(tables, lambda connection: connection.execute(SESSIONS, {"name": tables.prefix}).one()) as samples:
        yield figures
    figures["lock_wait_percent"] = 100 * sum(row.waiting for row in samples) / max(1, sum(row.busy for row in samples))


@contextlib.contextmanager
def round_trip_time(url: str | None) -> Iterator[dict[str, float]]:
    """After the block, the dictionary has the median time that `SELECT 1` took meanwhile. Without a URL it is empty."""
    figures: dict[str, float] = {}
    if url is None:
        yield figures
        return
    # Under a name of its own, this session does not count as a worker's.
    with _sampling(Tables(Tables(url, "bench_probe").workers_url), _time_round_trip) as seconds:
        yield figures
    figures["round_trip_ms"] = percentile_ms(seconds, 50)


def _time_round_trip(connection: sa.Connection) -> float:
    cursor = connection.connection.cursor()
    started = time.perf_counter()
    cursor.execute("SELECT 1")
    return time.perf_counter() - started


@contextlib.contextmanager
def _sampling(tables: Tables, read: Callable[[sa.Connection], R]) -> Iterator[list[R]]:
    """Read again and again during the block, and at least once."""
    samples: list[R] = []
    has_ended = threading.Event()

    def sample() -> None:
        while not has_ended.wait(SAMPLE_SECONDS) or not samples:
            samples.append(read(connection))

    with tables.connect(autocommit=True) as connection, ThreadPoolExecutor(1) as pool:
        sampling = pool.submit(sample)
        try:
            yield samples
        finally:
            has_ended.set()
        sampling.result()


def dead_rows(tables: Tables) -> dict[str, float]:
    """The row versions in `tasks` that nothing has removed yet. Sessions report theirs at the latest when they end."""
    if tables.folder:
        return {}
    with tables.connect(autocommit=True) as connection:
        until = time.monotonic() + EXIT_SECONDS_MAX
        while connection.execute(SESSIONS, {"name": tables.prefix}).one().connected and time.monotonic() < until:
            time.sleep(SAMPLE_SECONDS)
        return {"dead_rows": float(connection.execute(DEAD_ROWS, {"name": tables.schema.tasks.name}).scalar_one())}


def vacuum(tables: Tables) -> None:
    """Do now what autovacuum would do at some moment of the measurement."""
    if not tables.folder:
        schema = tables.schema
        with tables.connect(autocommit=True) as connection:
            connection.exec_driver_sql(f"VACUUM ANALYZE {schema.inbox.name}, {schema.tasks.name}, {schema.outbox.name}")


def start_counting(connection: sa.Connection) -> bool:
    """Prepare a database of ours for `statement_count`. Return False if the server or the role does not allow it."""
    try:
        connection.exec_driver_sql("CREATE EXTENSION IF NOT EXISTS pg_stat_statements")
        statement_count(connection)
    except sa.exc.DBAPIError:
        return False
    return True


def statement_count(connection: sa.Connection, text: str = "") -> float:
    """How many statements that contain a text have run in this database, without those that read statistics."""
    return float(connection.execute(STATEMENTS, {"text": text}).scalar_one())


def wal_bytes(connection: sa.Connection) -> float:
    """How much the whole server has written to its log."""
    return float(connection.exec_driver_sql("SELECT pg_current_wal_insert_lsn() - '0/0'").scalar_one())


def cpu_seconds(connection: sa.Connection) -> float | None:
    """The CPU time of all processes of a server that the benchmark has started, or None if it is not on Linux.

    The server reads it, because in a container its processes have other numbers. Those that have ended count as the
    children of the first.
    """
    lines = [line for line in connection.execute(PROCESSES).scalars() if line]
    ticks = sum(int(field) for line in lines for field in line.rpartition(")")[2].split()[11:15])
    return ticks / TICKS_PER_SECOND if lines else None
