"""An application's engine is protected as soon as the library meets it, and otherwise behaves as before (9.32)."""

import asyncio
import gc
import os
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from recovery import App, InboxRepository, Misconfigured, Queue, Settings, migrate, prepare_engine, system
from tests.plugins.databases import only_sqlite

only_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs forks and Linux's file locks")
VISITOR = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1])
print(*connection.execute("SELECT count(*) FROM orders").fetchone())
connection.close()
"""
SHOP = """
import sys, recovery, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker
engine = sa.create_engine(sys.argv[1])
app = recovery.App(session=sessionmaker(engine))
with engine.begin() as connection:
    connection.exec_driver_sql("CREATE TABLE orders (id)")
"""


def by_app(engine):
    App(session=sessionmaker(engine))


def by_function(engine):
    App().task(lambda session: None, name="export", session=sessionmaker(engine))


def by_repository(engine):
    with engine.execution_options(logging_token="copy").begin() as connection:
        InboxRepository(connection, Settings(principal="shop")).send("default", {})


def by_on(engine):
    with Queue.open(engine.url, principal="shop") as queue, engine.begin() as connection:
        queue.on(connection).send("default", {})


MEETINGS = [by_app, by_function, by_repository, by_on, migrate]


def run(engine, statement):
    with engine.begin() as connection:
        connection.exec_driver_sql(statement)


@pytest.fixture
def engine(plain_engine):
    """An engine with a table of its own, and a connection in its pool."""
    run(plain_engine, "CREATE TABLE orders (id integer)")
    return plain_engine


def is_locked(engine):
    """Return whether somebody holds the library's write lock."""
    with Path(f"{engine.url.database}-wal").open("rb") as log:
        return not system.try_to_lock(log)


def count_in_another_process(engine):
    return int(subprocess.check_output([sys.executable, "-S", "-c", VISITOR, engine.url.database]))


def pooled_driver(engine):
    with engine.connect() as connection:
        return connection.connection.dbapi_connection


@only_linux
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize(("meet", "moment"), [*((meet, "parent") for meet in MEETINGS), (by_app, "child")])
def test_9_32_a_forked_child_gets_a_connection_of_its_own(engine, meet, moment):
    inherited = pooled_driver(engine)
    if moment == "parent":
        meet(engine)
    if (child := os.fork()) == 0:
        try:
            if moment == "child":
                meet(engine)
            own = pooled_driver(engine)
            os._exit(0 if own is not inherited and own is pooled_driver(engine) else 1)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    assert pooled_driver(engine) is inherited
    run(engine, "INSERT INTO orders VALUES (1)")


@only_linux
@only_sqlite
@pytest.mark.parametrize("first", ["SELECT 1", "INSERT INTO orders VALUES (2)"])
def test_9_32_a_transaction_that_has_written_before_the_meeting_waits_for_nobody(engine, first):
    """The holder of the library's write lock may be waiting for this very transaction."""
    with engine.begin() as connection, Path(f"{engine.url.database}-wal").open("rb") as log:
        connection.exec_driver_sql("PRAGMA busy_timeout = 1")
        connection.exec_driver_sql("INSERT INTO orders VALUES (1)")
        by_app(engine)
        assert system.try_to_lock(log)
        connection.exec_driver_sql(first)
        connection.exec_driver_sql("INSERT INTO orders VALUES (3)")
    assert count_in_another_process(engine) == 2 + first.startswith("INSERT")


@pytest.mark.parametrize("event", ["checkout", "before_cursor_execute", "commit", "checkin"])
def test_9_32_meeting_an_engine_does_not_disturb_a_thread_in_its_listeners(engine, event):
    with ThreadPoolExecutor(1) as pool:
        sa.event.listen(engine, event, lambda *_: pool.submit(by_app, engine).result())
        run(engine, "INSERT INTO orders VALUES (1)")
        with engine.connect() as connection:
            assert connection.exec_driver_sql("SELECT count(*) FROM orders").scalar() == 1


def test_9_32_an_engine_can_still_be_prepared_after_an_app_has_met_it(plain_engine):
    by_app(plain_engine)
    with Queue(prepare_engine(plain_engine), principal="shop") as queue:
        assert queue.task(queue.send("default", {}).task_id).state == "pending"


@only_linux
@only_sqlite
@pytest.mark.parametrize("meet", MEETINGS)
def test_9_32_copying_the_file_loses_no_later_commit(engine, meet):
    meet(engine)
    run(engine, "INSERT INTO orders VALUES (1)")
    Path(engine.url.database).read_bytes()
    assert count_in_another_process(engine) == 1
    run(engine, "INSERT INTO orders VALUES (2)")
    assert count_in_another_process(engine) == 2


@only_linux
@only_sqlite
def test_9_32_a_connection_whose_log_was_deleted_before_its_first_use_is_replaced(engine):
    by_app(engine)
    Path(engine.url.database).read_bytes()
    assert count_in_another_process(engine) == 0
    run(engine, "INSERT INTO orders VALUES (1)")
    assert count_in_another_process(engine) == 1


def test_9_32_a_connection_from_before_the_switch_to_wal_gets_the_lock(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db")
    migrate(engine)
    Queue.open(engine.url).close()
    with engine.begin() as connection:
        connection.exec_driver_sql("DELETE FROM workers")
        assert is_locked(engine)
    engine.dispose()


@only_sqlite
@pytest.mark.parametrize(
    ("statements", "holds_lock"),
    [
        (["INSERT INTO orders VALUES (1)"], True),
        (["/* why */ UPDATE orders SET id = 1", "SELECT 1"], True),
        (["BEGIN IMMEDIATE"], True),
        (["BEGIN", "CREATE TABLE other (id)"], True),
        (["SELECT * FROM orders"], False),
        (["SAVEPOINT first"], False),
        (["CREATE TABLE other (id)"], False),
        (["VACUUM", "PRAGMA wal_checkpoint(FULL)"], False),
        (["DELETE FROM orders", "COMMIT"], False),
        (["DELETE FROM orders", "ROLLBACK"], False),
        (["BEGIN", "CREATE TEMP TABLE report (id)", "INSERT INTO report SELECT id FROM orders"], False),
        (["ATTACH ':memory:' AS side", "CREATE TABLE side.report (id)", "INSERT INTO report VALUES (1)"], False),
    ],
    ids=str,
)
def test_9_32_the_write_lock_is_held_exactly_while_sqlites_is(engine, statements, holds_lock):
    by_app(engine)
    with engine.connect() as connection:
        for statement in statements:
            connection.exec_driver_sql(statement).close()
        assert is_locked(engine) == holds_lock
        connection.commit()
        assert not is_locked(engine)


@only_sqlite
@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
@pytest.mark.parametrize("statement", ["DELETE FROM orders", "DROP TABLE orders", "PRAGMA wal_checkpoint"])
def test_9_32_a_write_needs_the_lock(engine, level, statement):
    by_app(engine)
    with (
        Path(f"{engine.url.database}-wal").open("rb") as log,
        engine.connect().execution_options(isolation_level=level) as connection,
    ):
        assert system.try_to_lock(log)
        connection.exec_driver_sql("PRAGMA busy_timeout = 1")
        with pytest.raises(sa.exc.OperationalError, match="database is locked"):
            connection.exec_driver_sql(statement)


@only_sqlite
def test_9_32_no_other_thread_uses_a_connection_that_is_writing(engine):
    """Since SQLite 3.53, that freezes the process if a query calls a Python function, as `regexp_match` does."""
    was_used = threading.Event()

    class Observed(sqlite3.Connection):
        @property
        def in_transaction(self):
            if threading.current_thread() is not threading.main_thread():
                was_used.set()
            return super().in_transaction

    observed = sa.create_engine(engine.url, connect_args={"factory": Observed}, poolclass=sa.NullPool)
    by_app(observed)
    with observed.begin() as connection:
        connection.exec_driver_sql("INSERT INTO orders VALUES (1)")
        assert not was_used.wait(0.3)
        assert is_locked(engine)


@only_linux
@only_sqlite
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_9_32_the_lock_is_released_when_the_driver_ends_the_transaction(engine, end):
    by_app(engine)
    with engine.connect() as first:
        first.exec_driver_sql("INSERT INTO orders VALUES (1)")
        getattr(first.connection.driver_connection, end)()
        run(engine, "INSERT INTO orders VALUES (2)")
        assert first.exec_driver_sql("SELECT count(*) FROM orders").scalar() == (2 if end == "commit" else 1)


@only_sqlite
def test_9_32_a_transaction_that_began_on_the_driver_and_a_waiting_writer_both_succeed(engine):
    by_app(engine)
    with ThreadPoolExecutor(1) as pool, engine.connect() as first:
        first.connection.driver_connection.execute("INSERT INTO orders VALUES (1)")
        second = pool.submit(run, engine, "INSERT INTO orders VALUES (2)")
        with pytest.raises(TimeoutError):
            second.result(0.05)
        first.exec_driver_sql("INSERT INTO orders VALUES (3)")
        first.commit()
        second.result()
    assert count_in_another_process(engine) == 3


@only_sqlite
def test_9_32_pragmas_transactions_and_errors_stay_as_they_were(engine):
    def observe():
        with engine.connect() as first, engine.connect() as second:
            second.exec_driver_sql("PRAGMA busy_timeout = 1")
            first.exec_driver_sql("DROP TABLE IF EXISTS missing")
            yield first.connection.in_transaction
            first.exec_driver_sql("INSERT INTO orders VALUES (1)")
            for statement in ("INSERT INTO orders VALUES (?)", "INSERT INTO missing VALUES (?)"):
                with pytest.raises(sa.exc.OperationalError) as raised:
                    second.exec_driver_sql(statement, (7,))
                yield str(raised.value), raised.value.orig.sqlite_errorname
            for name in ("busy_timeout", "synchronous", "journal_size_limit", "fullfsync"):
                yield second.exec_driver_sql(f"PRAGMA {name}").scalar()

    before = list(observe())
    by_app(engine)
    assert list(observe()) == before


@only_sqlite
def test_9_32_coroutines_that_share_a_connection_wait_for_the_lock_together(engine, database_url):
    async def main():
        shared = create_async_engine(database_url.replace("sqlite", "sqlite+aiosqlite", 1))
        App(session=async_sessionmaker(shared))
        async with shared.begin() as connection:
            with closing(sqlite3.connect(engine.url.database)) as other:
                other.execute("BEGIN IMMEDIATE")
                asyncio.get_running_loop().call_later(0.05, other.rollback)
                await asyncio.gather(*(connection.exec_driver_sql("INSERT INTO orders VALUES (1)") for _ in range(3)))
            assert is_locked(engine)
            assert (await connection.exec_driver_sql("PRAGMA busy_timeout")).scalar() == 5_000
        await shared.dispose()

    asyncio.run(main())
    assert count_in_another_process(engine) == 3


@only_sqlite
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_9_32_a_dropped_engine_leaves_no_log_behind(database_url):
    engine = sa.create_engine(database_url)
    by_repository(engine)
    log = Path(f"{engine.url.database}-wal")
    del engine
    gc.collect()
    assert not log.exists()


@only_sqlite
@pytest.mark.slow
def test_9_32_a_program_that_exits_leaves_no_log_behind(database_url):
    subprocess.run([sys.executable, "-c", SHOP, database_url], check=True)
    assert not Path(f"{sa.make_url(database_url).database}-wal").exists()


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize(
    ("statement", "takes_lock"), [("VACUUM INTO '{copy}'", False), ("VACUUM", True), ("PRAGMA wal_checkpoint", True)]
)
def test_9_32_a_backup_by_vacuum_into_holds_up_no_writer(engine, tmp_path, statement, takes_lock):
    by_app(engine)
    observations = set()
    with engine.connect() as connection:
        connection.connection.set_progress_handler(lambda: observations.add(is_locked(engine)), 1)
        connection.exec_driver_sql(statement.format(copy=tmp_path / "copy.db")).close()
        connection.connection.set_progress_handler(None, 1)
    assert max(observations) == takes_lock


@only_sqlite
@pytest.mark.parametrize("pragma", ["PRAGMA journal_mode = DELETE", "pragma main.journal_mode('delete')"])
def test_9_32_the_only_user_of_a_file_can_leave_wal_mode_and_return(engine, pragma):
    by_app(engine)
    with engine.connect() as connection:
        assert connection.exec_driver_sql(pragma).scalar() == "delete"
        connection.exec_driver_sql("INSERT INTO orders VALUES (1)")
        connection.commit()
        assert connection.exec_driver_sql("PRAGMA journal_mode = WAL").scalar() == "wal"
        connection.exec_driver_sql("INSERT INTO orders VALUES (2)")
        connection.commit()
        connection.exec_driver_sql("INSERT INTO orders VALUES (3)")
        assert is_locked(engine)


@only_sqlite
@only_linux
def test_9_32_a_file_that_the_queue_has_open_stays_in_wal_mode_and_protected(engine):
    by_app(engine)
    with engine.connect() as connection:
        connection.exec_driver_sql("PRAGMA busy_timeout = 0")
        with Queue.open(engine.url), pytest.raises(Misconfigured, match="in a new process"):
            connection.exec_driver_sql("PRAGMA journal_mode = DELETE")
        Path(engine.url.database).read_bytes()  # This drops SQLite's own locks.
        subprocess.run([sys.executable, "-c", VISITOR, engine.url.database], check=True, capture_output=True)
        assert Path(f"{engine.url.database}-wal").exists()
