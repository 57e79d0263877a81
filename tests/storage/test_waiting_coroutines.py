"""The coroutines of one event loop wait in line for SQLite's write lock (9.32)."""

import asyncio
import sqlite3
from contextlib import AsyncExitStack, closing
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from recovery import App, ManualClock
from recovery.storage.backends.sqlite import write_lock
from tests.plugins.databases import only_sqlite

pytestmark = only_sqlite
SECOND = 0.002
"""One second of a test, in real seconds."""


@pytest.fixture
def run(database_url):
    """Call a coroutine function with some connections of an App's engine. Return the rows that it has committed."""
    engine = create_async_engine(database_url.replace("sqlite", "sqlite+aiosqlite", 1), poolclass=sa.NullPool)
    App(session=async_sessionmaker(engine))

    async def call(function, count):
        async with AsyncExitStack() as stack:
            await function(*[await stack.enter_async_context(engine.connect()) for _ in range(count)])

    def run(function, count):
        with closing(sqlite3.connect(engine.url.database)) as reader:
            reader.execute("CREATE TABLE orders (id)")
            asyncio.run(call(function, count))
            return [number for (number,) in reader.execute("SELECT id FROM orders ORDER BY rowid")]

    return run


async def insert(connection, number):
    await connection.exec_driver_sql("INSERT INTO orders VALUES (?)", (number,))


async def commit(connection, number):
    await insert(connection, number)
    await connection.commit()


async def start_waiting(connection, number, write=commit):
    """Insert and commit a row in a new asyncio task. Return that task as soon as it waits for the lock."""
    driver = connection.sync_connection.connection.dbapi_connection
    task = asyncio.create_task(write(connection, number))
    while write_lock.locked_log(driver) is None and not task.done():
        await asyncio.sleep(0)
    return task


def test_9_32_they_get_the_lock_in_the_order_of_their_arrival(run):
    async def main(holder, *others):
        await insert(holder, 0)
        tasks = [await start_waiting(other, number) for number, other in enumerate(others, 1)]
        await holder.commit()
        await asyncio.gather(*tasks)

    assert run(main, 10) == list(range(10))


@pytest.mark.parametrize("place", [0, 1])
def test_9_32_a_cancelled_coroutine_leaves_the_line(run, place):
    async def main(holder, *others):
        await insert(holder, "holder")
        tasks = [await start_waiting(other, number) for number, other in enumerate(others)]
        tasks[place].cancel()
        await asyncio.wait([tasks.pop(place)])
        await holder.commit()
        await asyncio.gather(*tasks)

    assert run(main, 4) == ["holder", 1 - place, 2]


@pytest.mark.parametrize("timeout_ms", [0, 20])
def test_9_32_a_line_that_stands_still_times_out(run, timeout_ms):
    async def main(holder, patient, impatient):
        await insert(holder, 0)
        task = await start_waiting(patient, 1)
        await impatient.exec_driver_sql(f"PRAGMA busy_timeout = {timeout_ms}")
        with pytest.raises(sa.exc.OperationalError, match="database is locked"):
            await insert(impatient, 2)
        await holder.commit()
        await task

    assert run(main, 3) == [0, 1]


def test_9_32_a_line_that_moves_does_not_time_out(run, monkeypatch):
    """Each writer holds the lock for four of the five seconds that the others may wait."""
    clock = ManualClock()
    monkeypatch.setattr(write_lock, "time", SimpleNamespace(monotonic=lambda: clock.now))

    async def write_slowly(connection, number):
        await insert(connection, number)
        clock.advance(4 * SECOND)
        await asyncio.sleep(10 * SECOND)  # The others' timers fire meanwhile.
        await connection.commit()

    async def main(holder, *others):
        await insert(holder, 0)
        tasks = []
        for number, other in enumerate(others, 1):
            await other.exec_driver_sql(f"PRAGMA busy_timeout = {round(5000 * SECOND)}")
            tasks.append(await start_waiting(other, number, write_slowly))
        await holder.commit()
        await asyncio.gather(*tasks)

    assert run(main, 5) == list(range(5))


def test_9_32_the_line_does_not_hold_up_a_transaction_that_began_on_the_driver(run):
    """Such a transaction already holds SQLite's own lock, so the coroutine ahead of it must let it pass."""

    async def main(holder, other):
        await holder.sync_connection.connection.driver_connection.execute("INSERT INTO orders VALUES (0)")
        task = await start_waiting(other, 2)
        await commit(holder, 1)
        await task

    assert run(main, 2) == [0, 1, 2]
