"""A call in the application's SQLite transaction: who sees its savepoint, and what an interrupt leaves (9.4, 9.17)."""

import asyncio
import logging
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from recovery import (
    InboxRepository,
    Message,
    Misconfigured,
    Queue,
    Settings,
    StatementFailed,
    TaskRepository,
    Unavailable,
    prepare_engine,
)
from recovery.testing.tables import find_damage
from tests.plugins.databases import only_sqlite
from tests.plugins.earlier_warnings import _no_earlier_warnings  # noqa: F401
from tests.storage.interrupts import Interrupted

pytestmark = only_sqlite
SETTINGS = Settings(principal="shop")


@pytest.fixture(params=["plain", "prepared"])
def own_engine(request, plain_engine):
    return prepare_engine(plain_engine) if request.param == "prepared" else plain_engine


def send(connection):
    return InboxRepository(connection, SETTINGS).send("default", {})


def count_rows(engine, *tables):
    with engine.connect() as connection:
        return [connection.exec_driver_sql(f"SELECT count(*) FROM {table}").scalar() for table in tables]


def test_9_17_calls_that_nobody_observes_need_no_savepoint_of_sqlalchemy(own_engine, monkeypatch):
    with own_engine.begin() as connection:
        monkeypatch.setattr(connection, "begin_nested", pytest.fail)
        send(connection)
        tasks = TaskRepository(connection, SETTINGS)
        tasks.finish(tasks.claim("worker"), 1)
    assert count_rows(own_engine, "outbox") == [1]


@pytest.mark.parametrize("event", ["savepoint", "release_savepoint", "before_cursor_execute", "log"])
def test_9_17_listeners_and_the_log_see_the_savepoint(own_engine, event, caplog):
    seen = []
    if event == "log":
        caplog.set_level(logging.INFO, "sqlalchemy.engine")
    else:
        sa.event.listen(own_engine, event, lambda *arguments: seen.append(arguments))
    for _ in range(3):
        with own_engine.begin() as connection:
            send(connection)
    if event in ("savepoint", "release_savepoint"):
        assert len(seen) == 3
    else:
        text = str(seen) + caplog.text
        assert [text.count(words) for words in ("RELEASE SAVEPOINT", "INSERT INTO inbox")] == [3, 3]


def test_9_4_an_error_undoes_only_its_call(own_engine):
    with own_engine.begin() as connection:
        send(connection)
        connection.exec_driver_sql("CREATE TRIGGER refuse BEFORE INSERT ON tasks BEGIN SELECT RAISE(FAIL, 'no'); END")
        with pytest.raises(StatementFailed):
            send(connection)
    assert count_rows(own_engine, "inbox", "tasks") == [1, 1]


def test_9_4_a_savepoint_that_cannot_be_opened_raises_our_own_error(own_engine):
    with own_engine.begin() as connection:
        send(connection)
        unfinished = connection.connection.cursor().execute("UPDATE tasks SET attempts = 0 RETURNING 1")
        with pytest.raises(Misconfigured, match="RETURNING"):
            send(connection)
        unfinished.close()
        send(connection)


@pytest.mark.parametrize("is_observed", [False, True])
def test_10_1_an_error_that_ends_the_whole_transaction_keeps_its_cause(own_engine, is_observed):
    if is_observed:
        sa.event.listen(own_engine, "savepoint", lambda *_: None)
    with own_engine.connect() as connection:
        connection.exec_driver_sql("PRAGMA max_page_count = 1").close()  # The file is full.
        with pytest.raises(Unavailable, match="disk is full"):
            InboxRepository(connection, SETTINGS).send("default", {"text": "x" * 500_000})


@pytest.mark.parametrize("open_bind", [Session, sa.Engine.connect], ids=["session", "connection"])
@pytest.mark.parametrize("cause", ["full disk", "trigger"])
def test_9_4_an_error_that_ends_the_callers_transaction_says_so_and_no_commit_passes(own_engine, open_bind, cause):
    trigger = "CREATE TRIGGER refuse BEFORE INSERT ON tasks BEGIN SELECT RAISE(ROLLBACK, 'no'); END"
    with open_bind(own_engine) as bind:
        send(bind)
        bind.execute(sa.text(trigger if cause == "trigger" else "PRAGMA max_page_count = 1")).close()
        with pytest.raises(StatementFailed if cause == "trigger" else Unavailable, match="whole transaction") as error:
            InboxRepository(bind, SETTINGS).send_all([Message("default", {"text": "x" * 500})] * 100)
        with pytest.raises(sa.exc.PendingRollbackError):
            bind.commit()
        bind.rollback()
        send(bind)
        bind.commit()
    assert "Nothing was changed" not in str(error.value)
    assert count_rows(own_engine, "tasks") == [1]


def test_9_4_a_full_disk_that_undoes_only_the_call_leaves_the_callers_transaction(own_engine):
    with own_engine.begin() as connection:
        send(connection)
        connection.exec_driver_sql("PRAGMA max_page_count = 1").close()
        with pytest.raises(Unavailable, match="Nothing was changed"):
            InboxRepository(connection, SETTINGS).send("default", {"text": "x" * 50_000})
    assert count_rows(own_engine, "tasks") == [1]


@pytest.mark.skipif(sys.version_info < (3, 12), reason="sqlite3 has autocommit since Python 3.12")
@pytest.mark.parametrize("prepare", [prepare_engine, lambda engine: engine], ids=["prepared", "plain"])
def test_9_4_aiosqlite_with_autocommit_is_refused(database_url, prepare):
    async def main():
        url = database_url.replace("sqlite", "sqlite+aiosqlite", 1)
        engine = prepare(create_async_engine(url, connect_args={"autocommit": True}, poolclass=sa.NullPool))
        async with engine.begin() as connection:
            await connection.exec_driver_sql("BEGIN")
            await connection.run_sync(send)

    with pytest.raises(Misconfigured, match="autocommit=True"):
        asyncio.run(main())


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_9_5_an_interrupted_call_is_never_committed_in_part(own_engine):
    """The application catches the interrupt, and commits if it still can."""
    moment = 0
    was_interrupted = True
    while was_interrupted:
        moment += 1
        with own_engine.connect() as connection:
            send(connection)
            try:
                with Interrupted(moment):
                    send(connection)
                was_interrupted = False
            except KeyboardInterrupt:
                pass
            if not connection.invalidated:
                connection.commit()
        messages, tasks = count_rows(own_engine, "inbox", "tasks")
        assert messages == tasks
    assert moment > 100


def listen_with(engine, statement):
    sa.event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
    sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql(statement))


@pytest.mark.parametrize("statement", ["BEGIN", "begin deferred transaction;"])
def test_9_4_a_prepared_engine_warns_once_of_a_plain_begin(plain_engine, caplog, statement):
    listen_with(prepare_engine(plain_engine), statement)
    for _ in range(2):
        with plain_engine.begin() as connection:
            send(connection)
    assert caplog.text.count("send BEGIN IMMEDIATE instead") == 1


def test_9_4_the_checkers_own_snapshot_causes_no_such_warning(database_url, caplog):
    assert (find_damage(database_url), caplog.text) == ([], "")


def test_9_4_begin_immediate_cures_a_locked_database_and_loses_no_update(plain_engine, database_url, caplog):
    listen_with(prepare_engine(plain_engine), "BEGIN IMMEDIATE")
    with plain_engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE stock AS SELECT 0 AS sold")
    together = threading.Barrier(4, timeout=30)

    def sell(_):
        together.wait()
        for _ in range(10):
            with plain_engine.begin() as connection:
                sold = connection.exec_driver_sql("SELECT sold FROM stock").scalar()
                connection.exec_driver_sql(f"UPDATE stock SET sold = {sold + 1}")
                send(connection)
            queue.send("default", {})

    with Queue.open(database_url, principal="shop") as queue, ThreadPoolExecutor(4) as pool:
        list(pool.map(sell, range(4)))
    assert count_rows(plain_engine, "tasks", "stock WHERE sold = 40") == [80, 1]
    assert "BEGIN" not in caplog.text
