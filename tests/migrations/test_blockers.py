"""An upgrade on PostgreSQL waits for what is in its way with every driver, and names it (9.1)."""

import asyncio
import logging
from contextlib import contextmanager

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from recovery import Busy, Misconfigured, alembic_upgrade, migrate
from recovery.storage.schema import VERSION
from tests.migrations.engines import in_revision, plain_engine
from tests.migrations.samples import run_script
from tests.plugins.databases import only_postgresql

pytestmark = pytest.mark.slow


def create_old_tables(url):
    with in_revision(url):
        alembic_upgrade("0023")


def migrate_on_a_connection(url, driver):
    """Unlike with an engine, a failed attempt is not repeated."""
    if driver != "asyncpg":
        with plain_engine(url, f"postgresql+{driver}").begin() as connection:
            return migrate(connection)

    async def run():
        engine = create_async_engine(sa.make_url(url).set(drivername="postgresql+asyncpg"), poolclass=sa.NullPool)
        async with engine.begin() as connection:
            return await connection.run_sync(migrate)

    return asyncio.run(run())


@contextmanager
def at_the_warning(action):
    handler = logging.Handler(logging.WARNING)
    handler.emit = lambda _record: action()
    logging.getLogger("recovery").addHandler(handler)
    try:
        yield
    finally:
        logging.getLogger("recovery").removeHandler(handler)


@only_postgresql
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg", "pg8000"])
def test_9_1_every_driver_waits_for_a_long_transaction(empty_url, caplog, driver):
    create_old_tables(empty_url)
    with psycopg.connect(empty_url, application_name="report") as report, at_the_warning(report.rollback):
        report.execute("SELECT FROM tasks")
        assert migrate_on_a_connection(empty_url, driver) == VERSION
    assert "application 'report'" in caplog.text


@only_postgresql
def test_9_1_pg8000_gets_the_servers_reason(empty_url):
    with in_revision(empty_url):
        alembic_upgrade("0001")
    with plain_engine(empty_url, "postgresql+pg8000").begin() as connection:
        connection.exec_driver_sql("SET LOCAL ROLE pg_read_all_data")
        with pytest.raises(Misconfigured, match=r"ownership.*: permission denied for table \w+$"):
            migrate(connection)


def test_9_1_a_prepared_transaction_is_named(private_postgres, caplog, monkeypatch):
    """It has no session. One that leaves the queue's tables alone is not named."""
    url = private_postgres.create_database(None)
    with psycopg.connect(url, autocommit=True) as admin:
        admin.execute("ALTER SYSTEM SET max_prepared_transactions = 2")
    private_postgres.restart()
    create_old_tables(url)
    run_script(url, "CREATE TABLE orders (id integer)")
    with psycopg.connect(url, autocommit=True) as admin:
        admin.execute("BEGIN; SELECT FROM tasks; PREPARE TRANSACTION 'report'")
        admin.execute("BEGIN; SELECT FROM orders; PREPARE TRANSACTION 'other'")
    monkeypatch.setattr("recovery.storage.backends.postgresql.migrations.WAIT_SECONDS", 0.1)
    for _ in range(2):
        caplog.clear()
        with pytest.raises(Busy, match=r"held by the prepared transaction 'report' \(.*ROLLBACK PREPARED\)\. "):
            migrate_on_a_connection(url, "psycopg")
        assert "prepared transaction 'report'" in caplog.text
        private_postgres.restart()
    with psycopg.connect(url, autocommit=True) as admin:
        admin.execute("ROLLBACK PREPARED 'report'")
    assert migrate(url) == VERSION
