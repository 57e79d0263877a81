"""Clause 9.4 with sessions, and with the drivers for asyncio."""

import asyncio
import logging
import traceback

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from recovery import (
    AsyncQueue,
    Busy,
    Fenced,
    Message,
    Misconfigured,
    PayloadCollision,
    Queue,
    StatementFailed,
    Unavailable,
    open_async_engine,
    prepare_engine,
)
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.queues import AUTH, envelope

DRIVERS = [
    ("sqlite", "aiosqlite"),
    ("sqlite", "aiosqlite prepared"),
    ("postgresql", "psycopg"),
    ("postgresql", "asyncpg"),
]
each_driver = pytest.mark.parametrize(("backend", "driver"), DRIVERS, indirect=["backend"])
each_postgresql_driver = pytest.mark.parametrize(("backend", "driver"), DRIVERS[2:], indirect=["backend"])


@pytest.fixture
def run(database_url, backend, driver):
    """Runs a coroutine function with an AsyncQueue and an engine that the application has made."""

    async def main(scenario):
        url = sa.make_url(database_url).set(drivername=f"{backend}+{driver.split()[0]}")
        engine = create_async_engine(url)
        queue = AsyncQueue.open(url, principal="shop", allowed_sources={"agent-a"})
        try:
            await scenario(queue, prepare_engine(engine) if "prepared" in driver else engine)
        finally:
            await queue.close()
            await engine.dispose()

    return lambda scenario: asyncio.run(main(scenario))


def stored(queue):
    return sorted(task.message_id for task in queue.tasks())


@pytest.mark.parametrize("make", [Session, lambda engine: scoped_session(sessionmaker(engine))])
def test_9_4_a_session(queue, engine, make):
    """A message follows the session's commit, its rollback, and a savepoint that begins after on()."""
    session = make(engine)
    queue.on(session).receive(envelope("rolled back"), AUTH)
    session.rollback()
    inside = queue.on(session)
    nested = session.begin_nested()
    inside.receive(envelope("nested"), AUTH)
    nested.rollback()
    inside.receive(envelope("kept"), AUTH)
    assert stored(queue) == []
    session.commit()
    with pytest.raises(Misconfigured, match="has ended"):
        inside.receive(envelope("late"), AUTH)
    assert stored(queue) == ["kept"]


@each_driver
def test_9_4_an_async_session(run, queue):
    """Either queue joins it. An error undoes one method, a rollback all."""

    async def scenario(async_queue, engine):
        async with AsyncSession(engine) as session, session.begin():
            await async_queue.on(session).send("mail", {}, message_id="a", reply_to=None)
            with pytest.raises(PayloadCollision):
                await async_queue.on(session).send("mail", {"n": 2}, message_id="a")
            await queue.on(session).receive(envelope("b"), AUTH)
            assert stored(queue) == []
        scoped = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
        await asyncio.create_task(async_queue.on(scoped).send("mail", {}))  # A task without a session of its own.
        await scoped.remove()

    run(scenario)
    assert stored(queue) == ["a", "b"]


@pytest.mark.slow
@each_driver
def test_9_4_the_methods_on_an_async_connection(run):
    """Each driver binds parameters in its own way, and every kind of statement works on each."""

    async def scenario(queue, engine):
        async with engine.begin() as connection:
            inside = queue.on(connection)
            await inside.receive_all([envelope(f"m-{n}", deadline=None) for n in range(6)], AUTH)
            a, b, c, d, e, f = await inside.claim_batch("w", 6)
            await inside.checkpoint(await inside.renew(a), {"step": 1})
            await inside.finish(await inside.resume(a), 1, then=[Message("next", {})])
            with pytest.raises(Fenced):
                await inside.finish(a, 2)
            await inside.finish_batch([(b, "é"), (c, None)])
            assert await inside.finish_and_claim(c, None, ["empty"]) is None
            await inside.fail(d, "no")
            await inside.release(e)
            await inside.cancel(f.task_id)
            await inside.retry(f.task_id)
            await inside.pause("next")
            await inside.note_worker("w")
            delivery = await inside.claim_reply("d", ["agent-a"])
            await inside.settle(delivery, delivered=False, permanent=True)
            await inside.replay(delivery.reply_id)
            assert (await inside.access(await inside.create_token("ann", operates=True))).name == "ann"
            assert (await inside.explain("m-1")).task.result == "é"
            lists = ("tasks", "replies", "queues", "workers", "recipients", "counts")
            before = [await getattr(inside, name)() for name in lists]
        assert [await getattr(queue, name)() for name in lists] == before
        assert (before[-1].ended["done"], before[-1].open["pending"]) == (3, 4)

    run(scenario)


@each_driver
def test_9_4_coroutines_write_at_once(run, queue):
    """None blocks the event loop for another, and a cancelled one leaves no lock behind."""

    async def scenario(async_queue, engine):
        written = asyncio.Event()

        async def order(number):
            async with AsyncSession(engine) as session, session.begin():
                await async_queue.on(session).send("mail", {}, message_id=str(number))
                while number < 0:
                    written.set()
                    await async_queue.on(session).send("mail", {})

        endless = asyncio.create_task(order(-1))
        await written.wait()
        endless.cancel()
        await asyncio.gather(*map(order, range(6)), async_queue.send("mail", {}, message_id="6"))
        await asyncio.wait([endless])

    run(scenario)
    assert stored(queue) == list("0123456")


@each_postgresql_driver
def test_10_1_errors_are_the_same_on_each_driver(run):
    """They show no payload, though the application's engine would."""
    payload = {"text": "s3cret"}

    async def scenario(queue, engine):
        ack = await queue.send("mail", {})
        async with engine.connect() as first, engine.connect() as second:
            await first.exec_driver_sql("ALTER TABLE inbox ADD CHECK (length(payload) < 5)")
            with pytest.raises(StatementFailed) as raised:
                await queue.on(first).send("mail", payload)
            assert payload["text"] not in "".join(traceback.format_exception(raised.value))
            await first.exec_driver_sql("SET LOCAL lock_timeout = 0")
            await second.exec_driver_sql("SET LOCAL lock_timeout = 1")
            inside = queue.on(second)
            with pytest.raises(Busy):
                await inside.cancel(ack.task_id)
            process = await second.scalar(sa.text("SELECT pg_backend_pid()"))
            await first.exec_driver_sql(f"SELECT pg_terminate_backend({process}, 60000)")
            with pytest.raises(Unavailable):
                await inside.cancel(ack.task_id)

    run(scenario)


def test_9_4_open_async_engine(database_url, queue, caplog):
    """An AsyncQueue takes it, and opens at its first call. No log has a payload."""
    caplog.set_level(logging.DEBUG)

    async def scenario():
        engine = open_async_engine(database_url)
        with pytest.raises(Misconfigured):
            Queue(engine.sync_engine)
        async_queue = AsyncQueue(engine, principal="shop")
        await async_queue.send("mail", {}, message_id="a")
        async with engine.begin() as connection:
            await async_queue.on(connection).send("mail", {"text": "s3cret"}, message_id="b")
        await async_queue.close()
        await engine.dispose()

    asyncio.run(scenario())
    assert stored(queue) == ["a", "b"]
    assert "s3cret" not in caplog.text


@only_postgresql
def test_9_4_an_async_engines_connect_args_count(database_url):
    """They may name the password, the schema or a certificate."""
    url = sa.make_url(database_url).set(drivername="postgresql+psycopg")
    engine = create_async_engine(url.set(database="missing"), connect_args={"dbname": url.database})

    async def scenario():
        async with AsyncQueue(prepare_engine(engine)) as queue:
            return await queue.tasks()

    assert asyncio.run(scenario()) == []


@only_sqlite
def test_9_4_what_cannot_be_joined(queue, database_url):
    """Each error says what to do."""

    async def scenario():
        url = database_url.replace("sqlite:", "sqlite+aiosqlite:")
        engine = create_async_engine(url, connect_args={"isolation_level": None})
        async with engine.begin() as connection:
            with pytest.raises(Misconfigured, match="task would not be rolled back"):
                await queue.on(connection).receive(envelope(), AUTH)
        await engine.dispose()

    asyncio.run(scenario())
    with pytest.raises(Misconfigured, match="no default engine"):
        queue.on(Session())
    with pytest.raises(Misconfigured, match="use a Queue"):
        AsyncQueue.open(database_url).on(Session())
