"""A call in the application's SQLite transaction: who sees its savepoint, and what an interrupt leaves (9.4, 9.17)."""

import logging
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from recovery import InboxRepository, Queue, RecoveryError, Settings, StatementFailed, TaskRepository, prepare_engine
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
        with pytest.raises(RecoveryError):
            send(connection)
        unfinished.close()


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
