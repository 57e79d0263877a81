"""A workflow is cancelled in the application's transaction while its calls are ending (11.9)."""

import asyncio
import threading
import time
from contextlib import suppress
from functools import partial

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from recovery import App, Fenced, Message, TaskRepository
from recovery.testing import run_claimable
from recovery.worker import EmbeddedWorker
from tests.plugins.databases import only_postgresql
from tests.plugins.races import PATIENCE_SECONDS
from tests.plugins.seeds import in_rounds
from tests.plugins.steps import started

NAMES = {"key": "k", "tenant": "t"}
WAYS = {
    "id": lambda tasks, task_id: tasks.cancel(task_id),
    "key": lambda tasks, task_id: tasks.cancel(queue="request", key="k"),
    "tenant": lambda tasks, task_id: tasks.cancel(queue="request", tenant="t"),
    "chain": lambda tasks, task_id: tasks.cancel(task_id, chain=True),
}
each_way = pytest.mark.parametrize("way", WAYS)


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


@pytest.fixture
def cancel(queue, plain_engine):
    def cancel_and_commit(task_id, way="id"):
        with plain_engine.begin() as connection:
            return WAYS[way](TaskRepository(connection, queue.settings), task_id)

    return cancel_and_commit


def fan_out(to):
    return lambda payload, task: task.call_all([Message(to, {})] * 3)


def finish_during(call, claim, queue, engine, rival):
    """Lock a task as a finish does, wait until `call` waits for it, and then finish it. Return the call's result."""
    with engine.begin() as worker:
        queue.on(worker).renew(claim)
        future = rival.start(call)
        queue.on(worker).finish(claim, None)
    return future.result(PATIENCE_SECONDS)


@each_way
@pytest.mark.parametrize("shape", ["flat", "nested", "retried"])
def test_11_9_a_cancel_in_a_transaction_meets_the_finish_of_a_call(queue, engine, rival, cancel, way, shape):
    task_id = started(queue, fan_out("branch" if shape == "nested" else "part"), **NAMES)
    run_claimable(queue, fan_out("part"), queues=["branch"])
    if shape == "retried":
        queue.cancel(task_id)
        queue.retry(task_id)
    claim = queue.claim("w", ["part"])
    assert finish_during(partial(cancel, task_id, way), claim, queue, engine, rival) is True
    assert (queue.task(claim.task_id).state, queue.count_tasks(state="open")) == ("done", 0)


@only_postgresql
@each_way
def test_11_9_a_call_is_added_while_the_cancel_waits(queue, engine, rival, cancel, way):
    """The new calls are found, and one that is just ending causes no deadlock either."""
    task_id = started(queue, lambda payload, task: task.call_all([Message("branch", {}), Message("part", {})]), **NAMES)
    first = queue.claim("w", ["part"])
    with engine.begin() as slow_worker, engine.connect() as worker:
        queue.on(slow_worker).renew(first)
        future = rival.start(partial(cancel, task_id, way))
        run_claimable(queue, fan_out("late"), queues=["branch"])
        late = queue.claim("w", ["late"])
        with worker.begin():
            queue.on(worker).renew(late)
            slow_worker.commit()
            rival.wait_until_blocked_by(worker)
            queue.on(worker).finish(late, None)
    assert future.result(PATIENCE_SECONDS) is True
    assert (queue.task(late.task_id).state, queue.count_tasks(state="open")) == ("done", 0)


@only_postgresql
@each_way
def test_11_9_writes_beside_an_async_cancel_survive_an_added_call(queue, engine, rival, way):
    task_id = started(queue, lambda payload, task: task.call_all([Message("branch", {}), Message("part", {})]), **NAMES)

    async def cancel_beside_writes():
        async def write():
            for _ in range(5):
                await session.execute(sa.text("INSERT INTO notes VALUES (1)"))

        async with async_sessionmaker(create_async_engine(engine.url, poolclass=sa.NullPool)).begin() as session:
            await session.execute(sa.text("CREATE TABLE notes (id integer)"))
            await queue.on(session).cancel("unknown")  # The first call checks the tables.
            await asyncio.gather(WAYS[way](queue.on(session), task_id), write())
            return await session.scalar(sa.text("SELECT count(*) FROM notes"))

    claim = queue.claim("w", ["part"])
    with engine.begin() as worker:
        queue.on(worker).renew(claim)
        future = rival.start(lambda: asyncio.run(cancel_beside_writes()))
        run_claimable(queue, fan_out("late"), queues=["branch"])
    assert (future.result(PATIENCE_SECONDS), queue.count_tasks(state="open")) == (5, 0)


@only_postgresql
def test_11_9_calls_that_cannot_be_locked_are_left_to_the_sweep_with_a_warning(queue, engine, plain_engine, caplog):
    task_id = started(queue, fan_out("part"))
    claim = queue.claim("w", ["part"])
    with engine.begin() as worker, plain_engine.begin() as connection:
        queue.on(worker).renew(claim)
        connection.exec_driver_sql("SET LOCAL lock_timeout = 20")
        assert queue.on(connection).cancel(task_id) is True
    assert (queue.task(task_id).state, queue.count_tasks(state="open")) == ("cancelled", 3)
    assert "its calls could not be cancelled" in caplog.text
    queue.reconcile()
    assert queue.count_tasks(state="open") == 0


@only_postgresql
@in_rounds
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("calls", ["plain", "with sessions"])
def test_11_9_a_busy_fan_out_is_cancelled_whole(open_queue, database_url, cancel, rounds, calls):
    queue = open_queue(principal="firm", clock=None, lease_seconds=60)
    sessions = sessionmaker(sa.create_engine(queue.engine.url, pool_size=16))
    app = App(session=sessions, url=database_url, principal="firm")
    app.queue("part", slots=16)
    is_busy = threading.Event()

    def part():
        is_busy.set()
        time.sleep(0.002)

    if calls == "with sessions":
        function = app.task(lambda session: part(), name="part", queue="part", session=True)
    else:
        function = app.task(lambda: part(), name="part", queue="part")
    messages = [function.message()] * 300
    with EmbeddedWorker(app):
        for _ in range(rounds):
            is_busy.clear()
            task_id = started(queue, lambda payload, task: task.call_all(messages))
            assert is_busy.wait(PATIENCE_SECONDS)
            assert cancel(task_id) is True
            assert queue.count_tasks(state="open") == 0
    sessions.kw["bind"].dispose()


@in_rounds
def test_5_16_a_cancel_by_tenant_meets_the_finish_of_a_keys_holder(queue, rival, cancel, rounds):
    def finish(claim):
        with suppress(Fenced):
            queue.finish(claim, 1)

    for _ in range(rounds):
        queue.send_all([Message("request", {}, **NAMES)] * 3)
        rival.at_once(partial(finish, queue.claim("w", ["request"])), partial(cancel, None, "tenant"))
        assert queue.count_tasks(state="open") == 0
