"""An application's transaction takes SQLite's write lock once, but each call makes sure that it has it (9.4, 9.32)."""

import asyncio
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

import recovery
from recovery.storage.backends.sqlite.drivers import execute

ORDER = "INSERT INTO orders DEFAULT VALUES"
DROP = "DROP TABLE IF EXISTS drafts"


@pytest.fixture
def path(tmp_path):
    recovery.migrate(f"sqlite:///{tmp_path}/shop.db")
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
    return tmp_path / "shop.db"


@pytest.fixture
def other_program(path):
    with closing(sqlite3.connect(path, isolation_level=None, check_same_thread=False)) as connection:
        yield connection


@pytest.fixture(params=["sqlite3", "aiosqlite", "prepared sqlite3", "prepared aiosqlite"])
def run(request, path):
    """Run `scenario(connection, statements)` on an application's connection. The list collects what SQLite runs."""

    def trace(connection):
        statements = []
        driver = connection.connection.dbapi_connection
        if connection.dialect.is_async:
            driver.run_async(lambda inner: inner.set_trace_callback(statements.append))
        else:
            driver.set_trace_callback(statements.append)
        return statements

    def start(connection, scenario):
        for _ in range(2):  # The engine is protected from now on, and the statements are compiled.
            send(connection)
        connection.rollback()
        scenario(connection, trace(connection))

    def prepared(engine):
        return recovery.prepare_engine(engine) if "prepared" in request.param else engine

    async def run_async(scenario):
        engine = prepared(create_async_engine(f"sqlite+aiosqlite:///{path}"))
        try:
            async with engine.connect() as connection:
                await connection.run_sync(start, scenario)
        finally:
            await engine.dispose()

    def run(scenario):
        if "aiosqlite" in request.param:
            asyncio.run(run_async(scenario))
            return
        engine = prepared(sa.create_engine(f"sqlite:///{path}"))
        try:
            with engine.connect() as connection:
                start(connection, scenario)
        finally:
            engine.dispose()

    return run


def send(connection):
    recovery.InboxRepository(connection, recovery.Settings(principal="shop")).send("mail", {})


def count_locking_updates(statements):
    return sum(statement.startswith("UPDATE tasks SET number") for statement in statements)


def test_9_32_only_the_first_call_of_each_transaction_takes_the_lock(run):
    def scenario(connection, statements):
        for end in (connection.commit, connection.rollback, connection.commit):
            statements.clear()
            for _ in range(3):
                send(connection)
            assert count_locking_updates(statements) == 1
            end()

    run(scenario)


def test_9_32_no_call_takes_the_lock_after_a_write_of_the_application(run):
    def scenario(connection, statements):
        connection.exec_driver_sql(ORDER)
        send(connection)
        assert count_locking_updates(statements) == 0

    run(scenario)


def fail_against(connection, other_program):
    """Let a write time out. The other program does not take the library's lock, so only SQLite refuses the write."""
    connection.exec_driver_sql("PRAGMA busy_timeout = 1")
    other_program.execute("BEGIN IMMEDIATE")
    with pytest.raises(sa.exc.OperationalError, match="locked"):
        connection.exec_driver_sql(ORDER)
    connection.exec_driver_sql("PRAGMA busy_timeout = 5000")
    other_program.execute("COMMIT")


def write_temporary_table(connection, _other_program):
    connection.exec_driver_sql("CREATE TEMPORARY TABLE notes (id INTEGER)")
    connection.exec_driver_sql("INSERT INTO notes VALUES (1)")


def commit_on_the_driver(connection, _other_program):
    connection.exec_driver_sql(ORDER)
    execute(connection.connection.dbapi_connection, "COMMIT")
    connection.exec_driver_sql("SAVEPOINT later")


def drop_missing_table(connection, _other_program):
    connection.exec_driver_sql("CREATE TABLE drafts (id INTEGER)")
    connection.exec_driver_sql(DROP)
    connection.commit()
    connection.exec_driver_sql("SAVEPOINT later")
    connection.exec_driver_sql(DROP)


@pytest.mark.parametrize("before", [fail_against, write_temporary_table, commit_on_the_driver, drop_missing_table])
def test_9_32_a_call_takes_the_lock_if_earlier_statements_may_not_have_it(run, other_program, before):
    """Only a write that comes before the call's reads can wait for another writer."""

    def scenario(connection, statements):
        before(connection, other_program)
        has_lock = "BEGIN IMMEDIATE" in statements and before is write_temporary_table  # A prepared engine sends it.
        statements.clear()
        send(connection)
        assert count_locking_updates(statements) == (0 if has_lock else 1)

    run(scenario)


MIGRATE = """
import sys, recovery, sqlalchemy
from recovery.storage.backends.sqlite import write_lock

def note(event, arguments):
    if event == "import" and arguments[0] == "alembic":
        print("locked" if write_lock._logs else "unlocked")

sys.addaudithook(note)
url = sys.argv[1]
recovery.migrate(sqlalchemy.create_engine(url) if sys.argv[2] == "engine" else url)
"""


@pytest.mark.slow
@pytest.mark.parametrize("given", ["url", "engine"])
def test_9_9_migrate_imports_alembic_before_it_takes_the_lock_and_only_if_needed(tmp_path, given):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as application:
        application.execute("PRAGMA journal_mode = WAL")
        application.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
        command = [sys.executable, "-c", MIGRATE, f"sqlite:///{tmp_path}/shop.db", given]
        outputs = [subprocess.run(command, capture_output=True, text=True, check=True).stdout for _ in range(2)]
    assert outputs == ["unlocked\n", ""]
