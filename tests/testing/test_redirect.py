"""`lazy=True`, and an application's tests on their own database: in memory, or in a transaction that is rolled back."""

import asyncio
import threading
import time

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from recovery import (
    App,
    AsyncQueue,
    InboxRepository,
    ManualClock,
    Message,
    Misconfigured,
    Queue,
    Receiver,
    SchemaMismatch,
    Settings,
    TaskRepository,
    migrate,
)
from recovery.testing import (
    redirect,
    redirect_async,
    run_claimable,
    run_claimable_async,
    run_request,
    sent,
    temporary_queue,
)
from tests.plugins.databases import only_postgresql

CREATE = sa.text("CREATE TABLE stock (id INTEGER)")
INSERT = sa.text("INSERT INTO stock VALUES (1)")
COUNT = sa.text("SELECT count(*) FROM stock")


def test_9_15_lazy(empty_url, tmp_path):
    """Nothing is checked or created until the first call, and a check that has failed is repeated."""
    before = list(tmp_path.iterdir())
    with Queue.open(empty_url, principal="shop", lazy=True) as queue, Receiver.open(empty_url, lazy=True) as receiver:
        for call in (queue.counts, receiver.effect_count):
            with pytest.raises(SchemaMismatch, match="recovery migrate"):
                call()
        assert list(tmp_path.iterdir()) == before
        migrate(empty_url)
        assert queue.task(queue.send("mail", {}).task_id).state == "pending"


def test_9_15_lazy_checks_the_revision_in_on(database_url, engine):
    """The statements would work on tables of another release, too."""
    with Queue.open(database_url, lazy=True) as queue, engine.connect() as connection:
        connection.exec_driver_sql("UPDATE recovery_version SET version_num = '9999', oldest_usable = '9999'")
        with pytest.raises(SchemaMismatch, match="Upgrade recovery"):
            queue.on(connection)
        connection.rollback()
        with connection.begin():
            assert queue.on(connection).tasks() == []


def test_9_15_lazy_in_memory(caplog):
    """`on` works as it is. The queue's own calls say what to do."""
    queue, engine = Queue.open("sqlite://", principal="shop", schema="jobs", lazy=True), sa.create_engine("sqlite://")
    with engine.begin() as connection:
        with pytest.raises(SchemaMismatch, match=r"recovery.migrate\(connection\)"):
            queue.on(connection)
        migrate(connection)
        queue.on(connection).send("mail", {"n": 1})
        assert [task.payload for task in sent(queue.on(connection), "mail")] == [{"n": 1}]
    with pytest.raises(Misconfigured, match="redirect"):
        queue.counts()
    engine.dispose()
    assert "another database" not in caplog.text


def shop(queue, sessions):
    """Handlers that use the application's sessions, fail once, take steps, and are async."""
    app, thread = App(), threading.current_thread()

    @app.handler("stock", slots=5, backoff=60)
    def take(payload, claim):
        assert threading.current_thread() is thread
        with sessions.begin() as session:
            session.execute(INSERT)
            queue.on(session).finish(claim, None, then=[Message("mail", payload)])
            if claim.attempt == 1:
                raise ConnectionError

    @app.handler("mail")
    async def mail(payload):
        await asyncio.sleep(0)
        return "sent"

    @app.handler("request")
    def request(payload, task):
        task.sleep(3600)
        return task.call("mail", {})

    return app


def check_shop(queue, sessions):
    app = shop(queue, sessions)
    with sessions() as session:
        session.execute(INSERT)
        queue.on(session).send("stock", {"undone": True})
        assert len(sent(queue)) == 1  # This must not commit the session's work.
    with sessions.begin() as session:
        queue.on(session).send("stock", {"order": 7})
    assert [task.payload for task in sent(queue)] == [{"order": 7}]
    assert [outcome.state for outcome in run_claimable(queue, app)] == ["pending"]
    queue.settings.clock.advance(60)
    assert [outcome.state for outcome in run_claimable(queue, app)] == ["done", "done"]
    assert run_request(queue, app, queue.send("request", {}).task_id).result == "sent"
    with sessions() as session:
        assert session.scalar(COUNT) == 1


@pytest.mark.slow
@pytest.mark.parametrize("pool", [sa.SingletonThreadPool, sa.StaticPool])
def test_9_16_in_memory(pool):
    """The tables are created, and the handlers find the test's database."""
    engine = sa.create_engine("sqlite://", poolclass=pool)
    with engine.begin() as connection:
        connection.execute(CREATE)
    with Queue.open(engine.url, principal="shop", lazy=True) as queue:
        with redirect(queue, engine):
            check_shop(queue, sessionmaker(engine))
        assert queue.settings.clock is None
    engine.dispose()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("backend", "driver"), [("sqlite", "pysqlite"), ("postgresql", "psycopg2")], indirect=["backend"]
)
def test_9_16_in_a_transaction(database_url, backend, driver):
    """Nothing is left after its rollback, though sessions and workers have committed."""
    engine = sa.create_engine(sa.make_url(database_url).set(drivername=f"{backend}+{driver}"))
    with engine.begin() as connection:
        connection.execute(CREATE)
    with Queue.open(engine.url, principal="shop") as queue, engine.connect() as connection:
        with connection.begin() as transaction, redirect(queue, connection):
            check_shop(queue, sessionmaker(connection, join_transaction_mode="create_savepoint"))
            transaction.rollback()
        assert (sent(queue), queue.workers(), connection.scalar(COUNT)) == ([], [], 0)
    engine.dispose()


@pytest.mark.parametrize("begins_first", [True, False])
@pytest.mark.parametrize(
    ("backend", "driver"), [("sqlite", "pysqlite"), ("postgresql", "psycopg2")], indirect=["backend"]
)
def test_9_16_a_commit_before_the_first_send(database_url, backend, driver, begins_first):
    """The rollback undoes it too, also if `redirect` had no tables to create."""
    engine = sa.create_engine(sa.make_url(database_url).set(drivername=f"{backend}+{driver}"))
    with engine.begin() as connection:
        connection.execute(CREATE)
    with Queue.open(engine.url, principal="shop", lazy=True) as queue, engine.connect() as connection:
        if begins_first:
            connection.begin()
        with redirect(queue, connection):
            if not begins_first:
                connection.begin()
            with sessionmaker(connection, join_transaction_mode="create_savepoint").begin() as session:
                session.execute(INSERT)
            assert connection.scalar(COUNT) == 1
        connection.rollback()
        assert connection.scalar(COUNT) == 0
    engine.dispose()


@pytest.mark.slow
@only_postgresql
def test_9_16_on_an_engine_with_a_schema(empty_url):
    """Each call is committed, in the queue's schema."""
    engine = sa.create_engine(empty_url.replace("postgresql:", "postgresql+psycopg2:"))
    with Queue.open(empty_url, principal="shop", schema="jobs", lazy=True) as queue:
        with redirect(queue, engine):
            for _ in range(2):
                queue.send("mail", {})
        assert len(sent(queue)) == 2
    engine.dispose()


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["sqlite", "postgresql"], indirect=True)
def test_9_16_under_asyncio(backend, database_url):
    """In memory on SQLite, and in a transaction on PostgreSQL. Handlers with many slots still take turns."""
    url = "sqlite+aiosqlite://" if backend == "sqlite" else database_url.replace("postgresql:", "postgresql+asyncpg:")
    queue, app, engine = AsyncQueue.open(url, principal="shop", lazy=True), App(), create_async_engine(url)
    sessions = async_sessionmaker(join_transaction_mode="create_savepoint")

    @app.handler("stock", slots=5)
    async def take(payload, claim):
        async with sessions.begin() as session:
            await session.execute(INSERT)
            await queue.on(session).finish(claim, None)

    async def scenario(bind):
        sessions.configure(bind=bind)
        async with redirect_async(queue, bind):
            async with sessions.begin() as session:
                await session.execute(CREATE)
                await queue.on(session).send_all([Message("stock", {"n": n}) for n in range(5)])
            assert [outcome.state for outcome in await run_claimable_async(queue, app)] == ["done"] * 5
            assert [task.state for task in await queue.tasks()] == ["done"] * 5
            async with sessions() as session:
                assert await session.scalar(COUNT) == 5

    async def main():
        if backend == "sqlite":
            await scenario(engine)
        else:
            async with engine.connect() as connection:
                await connection.begin()
                await scenario(connection)
            assert await queue.tasks() == []
        await queue.close()
        await engine.dispose()

    asyncio.run(main())


def test_9_16_a_repository_uses_the_clock_of_the_test(engine):
    app = App(principal="shop")
    app.handler("mail")(lambda payload: "sent")
    with redirect(app, engine, clock=ManualClock(1_000)) as queue:
        with engine.begin() as connection:
            InboxRepository(connection, Settings(principal="shop")).send("mail", {}, delay=60)
            own_clock = Settings(principal="shop", clock=ManualClock(5))
            assert (
                queue.on(connection).task(InboxRepository(connection, own_clock).send("x", {}).task_id).received_at == 5
            )
        assert run_claimable(queue, app) == []
        queue.settings.clock.advance(60)
        assert [outcome.state for outcome in run_claimable(queue, app)] == ["done"]


def test_9_16_only_repositories_on_the_database_of_the_test_use_its_clock(engine):
    def time_of_a_send(engine):
        with engine.begin() as connection:
            ack = InboxRepository(connection, Settings(principal="shop")).send("mail", {})
            return TaskRepository(connection).task(ack.task_id).received_at

    with temporary_queue(clock=ManualClock(1_000)) as queue:
        assert time_of_a_send(sa.create_engine(queue.engine.url, poolclass=sa.NullPool)) == 1_000
        assert time_of_a_send(engine) == pytest.approx(time.time(), abs=60)
    with redirect(App(), engine, clock=ManualClock(1_000)):
        pass
    assert time_of_a_send(engine) == pytest.approx(time.time(), abs=60)


@only_postgresql
def test_9_16_hosts_in_the_query_of_a_url_tell_databases_apart(database_url):
    url = sa.make_url(database_url).set(drivername="postgresql+psycopg")
    plain = sa.URL.create(url.drivername, url.username, url.password, database=url.database, query=url.query)
    test_url = plain.update_query_dict({"host": url.host, "port": str(url.port)} if url.host else {})
    real = sa.create_engine(plain.update_query_dict({"host": ["one.invalid:5432", "two.invalid:5432"]}))
    tested = sa.create_engine(test_url, poolclass=sa.NullPool)
    with redirect(App(), tested) as queue, pytest.raises(Misconfigured, match="another database"):
        queue.on(sessionmaker(real)())
