"""A session announces its sends after its commit, so that transactions do not take turns to commit (9.12)."""

import asyncio

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from recovery import App, InboxRepository
from recovery.storage.backends.postgresql import notify
from recovery.worker import Worker
from tests.plugins.databases import only_postgresql

pytestmark = only_postgresql
each_driver = pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "psycopg_async", "asyncpg"])


@pytest.fixture
def queue(open_queue):
    return open_queue(clock=None, principal="shop")


@pytest.fixture
def count_notices(database_url, monkeypatch):
    """Returns how many notices have arrived since the last call."""
    monkeypatch.setattr("recovery.storage.backends.postgresql.notify.NOTICES_MAX", 1000)
    notices = []

    def count():
        listener.execute("NOTIFY recovery")  # It arrives after all others.
        arrived = len(notices) - 1
        notices.clear()
        return arrived

    with psycopg.connect(database_url, autocommit=True) as listener:
        listener.add_notify_handler(notices.append)
        listener.execute("LISTEN recovery")
        yield count


def in_session(url, driver, scenario, **arguments):
    """Call `scenario` with a session whose engine has only one connection."""
    url = sa.make_url(url).set(drivername=f"postgresql+{driver}")

    async def main():
        engine = create_async_engine(url, pool_size=1, max_overflow=0, connect_args=arguments)
        async with AsyncSession(engine) as session:
            await session.run_sync(scenario)
        await engine.dispose()

    if "async" in driver:
        asyncio.run(main())
        return
    engine = sa.create_engine(url, pool_size=1, max_overflow=0, connect_args=arguments)
    with Session(engine) as session:
        scenario(session)
    engine.dispose()


@each_driver
def test_9_12_a_session_notifies_once_after_its_commit(queue, database_url, count_notices, driver):
    """Not for a savepoint or a rollback. The connection is as it was afterwards, so a later rollback still works."""

    def scenario(session):
        notices_at_commit = []
        sa.event.listen(session, "after_commit", lambda _: notices_at_commit.append(count_notices()))
        with session.begin_nested():
            queue.on(session).send("mail", {})
        InboxRepository(session, queue.settings).send("index", {})
        session.commit()
        assert notices_at_commit == [0, 0]
        assert count_notices() == 1

        queue.on(session).send("mail", {})
        session.rollback()
        session.execute(sa.text("SELECT 1"))
        session.commit()
        assert notices_at_commit == [0, 0, 0]
        assert count_notices() == 0

    in_session(database_url, driver, scenario)
    assert queue.counts().received == 2


@each_driver
def test_9_12_a_lost_notice_does_not_fail_the_commit(queue, database_url, engine, driver):
    def scenario(session):
        process_id = session.scalar(sa.text("SELECT pg_backend_pid()"))

        def cut(_session):
            with engine.connect() as other:
                other.exec_driver_sql(f"SELECT pg_terminate_backend({process_id}, 5000)")

        sa.event.listen(session, "after_commit", cut, once=True)
        for _ in range(2):
            queue.on(session).send("mail", {})
            session.commit()

    in_session(database_url, driver, scenario)
    assert queue.counts().received == 2


def test_9_12_a_session_on_a_connection_notifies_with_that_connection(queue, engine, count_notices):
    """Such a session need not commit at all."""
    with engine.begin() as connection:
        queue.on(Session(connection)).send("mail", {})
        assert count_notices() == 0
    assert count_notices() == 1


@pytest.mark.parametrize("driver", ["psycopg", "psycopg_async"])
def test_9_12_an_engine_that_prepares_every_statement(queue, database_url, count_notices, driver):
    def scenario(session):
        queue.on(session).send("mail", {})
        session.commit()

    in_session(database_url, driver, scenario, prepare_threshold=0)
    assert count_notices() == 1


@each_driver
def test_9_12_a_notice_that_times_out_on_its_lock_keeps_the_connection(queue, database_url, monkeypatch, driver):
    timing_out = f"{notify.CHANNEL}; DO $$ BEGIN RAISE lock_not_available; END $$; NOTIFY {notify.CHANNEL}"
    monkeypatch.setattr(notify, "CHANNEL", timing_out)

    def scenario(session):
        process_ids = set()
        for ending in (session.commit, session.rollback):
            process_ids.add(session.scalar(sa.text("SELECT pg_backend_pid()")))
            queue.on(session).send("mail", {})
            ending()
        assert len(process_ids) == 1

    in_session(database_url, driver, scenario)
    assert len(queue.tasks()) == 1


def test_9_12_a_time_limit_at_the_end_of_a_notice_leaves_no_connection_in_autocommit(queue, monkeypatch):
    engine = sa.create_engine(queue.engine.url)
    set_autocommit = psycopg.Connection._set_autocommit

    def interrupt_the_switch_back(connection, value):
        if not value and connection.autocommit:
            raise TimeoutError
        set_autocommit(connection, value)

    with Session(engine) as session:
        queue.on(session).send("mail", {})
        with monkeypatch.context() as patch:
            patch.setattr(psycopg.Connection, "_set_autocommit", interrupt_the_switch_back)
            with pytest.raises(TimeoutError):
                session.commit()
    with Session(engine) as session:
        queue.on(session).send("mail", {})
        session.rollback()
    engine.dispose()
    assert len(queue.tasks()) == 1


@each_driver
@pytest.mark.parametrize("kind", [asyncio.CancelledError, TimeoutError])
def test_9_12_an_interrupted_notice_leaves_the_session_usable(queue, database_url, monkeypatch, driver, kind):
    def interrupt(*_):
        raise kind

    def scenario(session):
        queue.on(session).send("mail", {})
        with monkeypatch.context() as patch:
            patch.setattr("recovery.storage.backends.postgresql.notify._run_in_autocommit", interrupt)
            with pytest.raises(kind):
                session.commit()
        session.rollback()
        queue.on(session).send("mail", {})
        session.commit()

    in_session(database_url, driver, scenario)
    assert queue.count_tasks() == 2


def test_4_26_a_result_does_not_depend_on_the_encoding_of_the_session(queue, database_url):
    engine = sa.create_engine(sa.make_url(database_url).set(drivername="postgresql+psycopg"), client_encoding="latin1")
    app = App(session=sessionmaker(engine))
    price = app.task(lambda _session: "5 €", name="price", session=True)
    task_id = queue.send(price.message()).task_id
    Worker(queue, app).run(once=True)
    engine.dispose()
    assert queue.task(task_id).result == "5 €"
