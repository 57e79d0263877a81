"""However an application makes, uses and drops its connections, the repositories leave nothing behind."""

import asyncio
import contextlib
import gc
import itertools
import random
import subprocess
import sys
import types

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from recovery import InboxRepository, PayloadCollision, Queue, Settings, TaskRepository, migrate, prepare_engine
from tests.plugins.databases import only_sqlite
from tests.plugins.seeds import new_seeds

SHOP = Settings(principal="shop")
OPTIONS = ({}, {"yield_per": 2}, {"stream_results": True}, {"no_parameters": True}, {"compiled_cache": None})
SETTINGS = {
    "sqlite": "SELECT * FROM pragma_busy_timeout, pragma_synchronous, pragma_foreign_keys",
    # The settings of PL/pgSQL appear when the first stored function runs.
    "postgresql": "SELECT name, setting FROM pg_settings WHERE NOT starts_with(name, 'plpgsql.')",
}


def settings_of(connection):
    return connection.get_execution_options(), connection.exec_driver_sql(SETTINGS[connection.dialect.name]).all()


def connections_in_use(engine):
    """Return a set that follows the checkouts of any kind of pool."""
    in_use = set()
    sa.event.listen(engine, "checkout", lambda _driver, record, _pooled: in_use.add(id(record)))
    sa.event.listen(engine, "checkin", lambda _driver, record: in_use.discard(id(record)))
    return in_use


def stored_ids(url):
    """Return the ids of all messages. The claim shows that no lock is left."""
    with Queue.open(url) as queue:
        queue.claim("last")
        return {task.message_id for task in queue.tasks(limit=1000)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, *new_seeds(30)])
def test_9_21_random_hosts(backend, request, seed):
    """On SQLite, the engine creates the file, and another connection switches it to WAL at some point."""
    chance = random.Random(seed)
    url = sa.make_url(request.getfixturevalue("empty_url" if backend == "sqlite" else "database_url"))
    if backend == "postgresql":
        url = url.set(drivername=chance.choice(["postgresql+psycopg", "postgresql+psycopg2"]))
    pool = chance.choice([sa.QueuePool, sa.NullPool, sa.StaticPool, sa.SingletonThreadPool])
    engine = sa.create_engine(url, poolclass=pool)
    request.addfinalizer(engine.dispose)
    if seed % 2:
        prepare_engine(engine)
    in_use = connections_in_use(engine)
    migrate(engine)
    with engine.connect() as connection:
        before = settings_of(connection)
    acknowledged = set()

    def handle_request(name):
        make = chance.choice([sa.Engine.connect, Session, lambda engine: scoped_session(sessionmaker(engine))])
        bind = make(engine.execution_options(**chance.choice(OPTIONS)))
        inbox = InboxRepository(bind, SHOP)
        connection = bind if isinstance(bind, sa.Connection) else bind.connection()
        settings = settings_of(connection)
        assert [inbox.send("default", {}, message_id=name).duplicate for _ in "12"] == [False, True]
        with pytest.raises(PayloadCollision):
            inbox.send("other", {}, message_id=name)
        TaskRepository(bind).claim("w")
        assert settings_of(connection) == settings
        if chance.random() < 0.6:
            bind.commit()
            acknowledged.add(name)
        if chance.random() < 0.8:
            bind.close()

    for number in range(8):
        handle_request(str(number))
        if in_use:
            gc.collect()
        assert not in_use
        if chance.random() < 0.2:
            assert stored_ids(url) == acknowledged
    with engine.connect() as connection:
        assert settings_of(connection) == before
    assert stored_ids(url) == acknowledged


@types.coroutine
def cancelled_at(number, coroutine):
    """Run a coroutine, and cancel its task at the `await` with this number."""
    try:
        awaited = coroutine.send(None)
        for count in itertools.count():
            if count == number:
                asyncio.current_task().cancel()
            try:
                yield awaited
            except BaseException as error:  # noqa: BLE001 - the coroutine gets it
                awaited = coroutine.throw(error)
            else:
                awaited = coroutine.send(None)
    except StopIteration as end:
        return end.value


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, *new_seeds(6)])
def test_9_4_a_request_is_cancelled_at_each_await(backend, database_url, seed):
    chance = random.Random(seed)
    driver = "aiosqlite" if backend == "sqlite" else chance.choice(["asyncpg", "psycopg"])
    url = sa.make_url(database_url).set(drivername=f"{backend}+{driver}")
    engine = create_async_engine(url, poolclass=sa.AsyncAdaptedQueuePool, pool_size=1)
    if seed % 2:
        prepare_engine(engine)
    in_use = connections_in_use(engine.sync_engine)
    acknowledged = set()

    async def send(bind, name):
        await bind.run_sync(lambda own: InboxRepository(own, SHOP).send("default", {}, message_id=name, key=name))
        await bind.commit()
        acknowledged.add(name)

    async def handle_request(number):
        async with chance.choice([engine.connect, lambda: AsyncSession(engine)])() as bind:
            await cancelled_at(number, send(bind, str(number)))

    async def settings():
        async with engine.connect() as connection:
            return await connection.run_sync(settings_of)

    async def main():
        try:
            before = await settings()
            for number in itertools.count():
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.create_task(handle_request(number))
                assert not in_use
                assert await settings() == before
                if acknowledged:
                    break
            assert number > 5
            assert stored_ids(database_url) >= acknowledged
        finally:
            await engine.dispose()

    asyncio.run(main())


GREEN_WRITERS = """
import _thread, sys, time, gevent.thread, recovery
{patch}
queue = recovery.Queue.open(sys.argv[1], principal="shop", busy_seconds=5)
with queue.engine.begin() as connection:
    queue.on(connection).send("default", dict(), message_id="first")
    second = gevent.spawn(queue.send, "default", dict(), message_id="second")
    gevent.sleep(0.05)
second.get()
"""


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("threads", ["", "_thread.start_new_thread = gevent.thread.start_new_thread"])
def test_9_9_a_green_thread_lets_the_holder_of_the_lock_run(database_url, threads):
    """The program patches the standard library as eventlet does, without `gevent.monkey`."""
    program = GREEN_WRITERS.format(patch=f"time.sleep = gevent.sleep\n{threads}")
    subprocess.run([sys.executable, "-c", program, database_url], check=True, timeout=60)
    assert stored_ids(database_url) == {"first", "second"}
