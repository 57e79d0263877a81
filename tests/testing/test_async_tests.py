"""`app.get_async_queue()`, `sent` and `run_request_async` under every test helper (clauses 4.31 and 9.16)."""

import asyncio
from contextlib import asynccontextmanager
from contextvars import ContextVar

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from recovery import App, AsyncQueue, Misconfigured, NotFound, Queue
from recovery.testing import redirect, redirect_async, run_claimable_async, run_request_async, sent, temporary_queue


def async_engine(url):
    return create_async_engine(
        url.replace("sqlite:", "sqlite+aiosqlite:").replace("postgresql:", "postgresql+psycopg:")
    )


@pytest.fixture
def app(tmp_path):
    """An App whose own database does not exist."""
    return App(url=f"sqlite:///{tmp_path}/missing.db", principal="shop")


@pytest.fixture(params=["temporary_queue", "redirect", "redirect_async"])
def helper(request, app):
    @asynccontextmanager
    async def test_queue():
        if request.param == "temporary_queue":
            with temporary_queue() as queue:
                yield queue
        elif request.param == "redirect":
            engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool, connect_args={"check_same_thread": False})
            with redirect(app, engine) as queue:
                yield queue
            engine.dispose()
        else:
            engine = async_engine("sqlite://")
            async with redirect_async(app, engine) as queue:
                yield queue
            await engine.dispose()

    return test_queue


def test_9_16_an_earlier_async_queue_uses_the_tests_database(app, helper):
    queue = app.get_async_queue()

    @app.task(queue="mail")
    async def mail(to: str) -> str:
        await queue.send("log", {"to": to})
        return to

    async def test():
        async with helper() as test_queue:
            ack = await queue.send(mail.message("ada"))
            await run_claimable_async(test_queue, app)
            assert await queue.result(ack.task_id, 60) == "ada"
            assert [task.queue for task in await sent(queue)] == ["mail", "log"]
            assert [task.payload for task in await sent(queue, "log")] == [{"to": "ada"}]

    asyncio.run(test())


@pytest.mark.parametrize("is_async_queue", [False, True])
def test_9_16_run_request_async_answers_emits_and_advances_the_clock(app, helper, is_async_queue):
    loops = set()

    @app.handler("refund")
    async def refund(payload, task):
        loops.add(asyncio.get_running_loop())
        await task.sleep(3_600)
        return [
            await task.ask("boss", "Refund?"),
            await task.wait_for("returned", sender="shop"),
            await task.call("pay", {}),
        ]

    async def test():
        async with helper() as test_queue:
            queue = app.get_async_queue() if is_async_queue else test_queue
            task_id = (await app.get_async_queue().send("refund", {})).task_id
            supplies = {
                "answers": {"boss": "yes"},
                "events": {"returned": {"n": 1}},
                "stubs": {"pay": lambda _: "paid"},
            }
            task = await run_request_async(queue, app, task_id, **supplies)
            assert (task.result, loops) == (["yes", {"n": 1}, "paid"], {asyncio.get_running_loop()})
            with pytest.raises(NotFound):
                await run_request_async(queue, app, "0" * 64)

    asyncio.run(test())


def test_9_16_the_async_queue_works_on_a_connection_that_allows_only_one_thread(app):
    async def send_and_cancel():
        queue = app.get_async_queue()
        task_id = (await queue.send("mail", {})).task_id
        await queue.cancel(task_id)
        return await queue.wait(task_id, 60)

    engine = sa.create_engine("sqlite://")
    with redirect(app, engine):
        assert asyncio.run(send_and_cancel()).state == "cancelled"
    engine.dispose()


def test_9_16_sent_can_be_awaited_in_a_session(empty_url):
    """The error of the blocking form names both forms that work."""

    async def test():
        engine = async_engine(empty_url)
        app = App(session=async_sessionmaker(engine), principal="shop")
        async with redirect_async(app, engine) as queue, app.session() as session:
            with pytest.raises(Misconfigured, match=r"queue.on\(session\).*await sent\(app.get_async_queue\(\)\)"):
                sent(queue)
            await app.get_async_queue().on(session).send("mail", {})
            assert len(await sent(queue.on(session))) == 1
            await session.commit()
            assert len(await sent(app.get_async_queue())) == 1
        await engine.dispose()

    asyncio.run(test())


def test_4_31_the_apps_async_queue_leaves_the_loop_free_and_stays_open(database_url):
    """The task that it waits for runs in the same event loop, with a carried value."""
    request_id = ContextVar("request_id", default=None)
    app = App(url=database_url, principal="shop", carry=[request_id])

    @app.handler("default")
    async def whose(payload):
        return request_id.get()

    async def test():
        async with app.get_async_queue() as queue:
            assert isinstance(queue, AsyncQueue)
        token = request_id.set("r-7")
        task_id = (await queue.send("default", {})).task_id
        request_id.reset(token)
        with Queue.open(database_url) as workers_queue:
            result, _ = await asyncio.gather(queue.result(task_id, 60), run_claimable_async(workers_queue, app))
        assert result == "r-7"

    asyncio.run(test())


@pytest.mark.parametrize("helper", ["run_claimable_async", "run_request_async"])
def test_a_connection_that_is_bound_to_its_thread_gets_an_error_whose_remedy_works(helper):
    app = App(principal="shop")
    total = app.task(lambda: 3, name="total")

    async def run(**options):
        engine = sa.create_engine("sqlite://", **options)
        try:
            with redirect(app, engine) as queue:
                task_id = total.send().task_id
                if helper == "run_request_async":
                    await run_request_async(queue, app, task_id)
                else:
                    await run_claimable_async(queue, app)
                return queue.task(task_id).result
        finally:
            engine.dispose()

    with pytest.raises(Misconfigured, match="works only in the thread that has opened it"):
        asyncio.run(run())
    assert asyncio.run(run(poolclass=sa.StaticPool, connect_args={"check_same_thread": False})) == 3
