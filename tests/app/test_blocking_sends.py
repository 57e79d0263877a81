"""A blocking send in a coroutine keeps the other coroutines from committing to SQLite (4.31)."""

import asyncio

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from recovery import App, Busy, Queue, open_async_engine
from tests.plugins.databases import only_sqlite
from tests.plugins.earlier_warnings import _no_earlier_warnings  # noqa: F401


def confirm(order_id: int): ...


@pytest.mark.parametrize("has_url", [False, True])
def test_4_31_a_blocking_send_beside_aiosqlite_warns_once(backend, database_url, caplog, has_url):
    async def serve():
        engine = open_async_engine(database_url)
        app = App(session=async_sessionmaker(engine), url=database_url if has_url else None, principal="shop")
        function = app.task(confirm)
        await function.send_async(1)
        await asyncio.to_thread(function.send, 2)
        assert "send_async" not in caplog.text
        function.send(3)
        function.using(delay=1).send(4)
        assert app.get_queue().count_tasks() == 4
        app.database.current_queue().close()
        await engine.dispose()

    asyncio.run(serve())
    assert caplog.text.count("await function.send_async") == (backend == "sqlite")


def test_4_31_plain_sessions_hold_no_lock_across_an_await(plain_engine, caplog):
    function = App(session=sessionmaker(plain_engine), principal="shop").task(confirm)

    async def serve():
        function.send(1)

    asyncio.run(serve())
    assert "send_async" not in caplog.text


@only_sqlite
def test_4_31_busy_names_the_async_form_only_in_a_running_loop(database_url, plain_engine):
    def send():
        with pytest.raises(Busy) as raised:
            queue.send("default", {})
        return str(raised.value)

    async def serve():
        return send()

    with Queue.open(database_url, principal="shop", busy_seconds=0.05) as queue, plain_engine.begin() as writer:
        writer.execute(sa.text("DELETE FROM tasks"))
        assert "send_async" not in send()
        assert "`await function.send_async(...)`, or use an AsyncQueue" in asyncio.run(serve())
