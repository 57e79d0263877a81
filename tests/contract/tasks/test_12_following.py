"""`task(id, follow=True)` returns the task that now stands for another (clause 12.13)."""

import asyncio

import pytest
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import sessionmaker

from recovery import App, AsyncQueue, TaskRepository
from recovery.testing import run_claimable
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


@pytest.fixture(params=["queue", "on", "repository", "asyncio", pytest.param("token", marks=pytest.mark.slow)])
def follow(request, shop, database_url):
    """Return a function that follows an id in one of the ways in which a task can be read."""

    def in_transaction(task_id):
        with shop.engine.begin() as connection:
            reader = shop.on(connection) if request.param == "on" else TaskRepository(connection, shop.settings)
            return reader.task(task_id, follow=True)

    async def awaited(task_id):
        url = database_url.replace("postgresql://", "postgresql+psycopg://").replace("sqlite:", "sqlite+aiosqlite:")
        engine = create_async_engine(url)
        async with AsyncQueue.open(database_url) as queue, engine.begin() as connection:
            task = await queue.task(task_id, follow=True)
            assert await queue.on(connection).task(task_id, follow=True) == task
        await engine.dispose()
        return task

    if request.param == "asyncio":
        return lambda task_id: asyncio.run(awaited(task_id))
    if request.param in ("on", "repository"):
        return in_transaction
    queue = shop if request.param == "queue" else request.getfixturevalue("remote")
    return lambda task_id: queue.task(task_id, follow=True)


def debounce(shop, **options):
    return shop.send("default", {"text": "x" * 100_000}, key="k", if_open="debounce", delay=5, **options).task_id


def test_12_13_task_follows_drops_and_retries_in_any_order(shop, follow, clock):
    first = debounce(shop)
    assert (follow(first).task_id, follow("0" * 64)) == (first, None)
    second = debounce(shop)
    shop.cancel(second, why=f"replaced by task {first}")
    assert (follow(first).task_id, follow(first).state) == (second, "cancelled")
    shop.cancel(shop.retry(second).task_id)
    latest = shop.retry(second).task_id
    assert (follow(first).task_id, follow(first).state) == (latest, "pending")
    clock.advance(5)
    shop.finish(shop.claim("w"), "y" * 100_000)
    task = follow(first)
    assert (task.state, task.payload, task.result) == ("done", {"text": "x" * 100_000}, "y" * 100_000)
    assert shop.task(first).task_id == first


def test_12_13_the_retry_of_a_dropped_task_stands_for_it(shop, follow):
    _, dropped = (shop.send("default", {}, key="k", if_open="unique").task_id for _ in range(2))
    assert shop.retry(dropped).task_id == follow(dropped).task_id


def test_12_13_following_reports_an_overdue_task_as_it_is_stored(shop, follow, clock):
    task_id = shop.send("default", {}, expires_in=10).task_id
    clock.advance(11)
    assert follow(task_id).state == shop.task(task_id).state == "pending"


def test_12_13_following_finds_nothing_if_the_other_task_has_been_deleted(shop, follow, clock):
    _, dropped = (shop.send("default", {}, key="k", if_open="unique", keep=60, reply_to=None) for _ in range(2))
    shop.finish(shop.claim("w"), None)
    clock.advance(3_600)
    shop.purge()
    assert (shop.task(dropped.task_id).state, follow(dropped.task_id)) == ("cancelled", None)


def test_12_13_a_function_with_a_session_follows_its_own_retry(shop):
    app = App(session=sessionmaker(shop.engine))
    cancelled = shop.send("mail", {}).task_id
    shop.cancel(cancelled)

    @app.task(session=True)
    def edit(session):
        retry = app.get_queue().retry(cancelled)
        return app.get_queue().task(cancelled, follow=True).task_id == retry.task_id

    task_id = shop.send(edit.message()).task_id
    run_claimable(shop, app)
    assert shop.task(task_id).result is True
