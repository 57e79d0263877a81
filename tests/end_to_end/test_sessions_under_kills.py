"""Functions with `session=True` change their rows and send exactly once, through kills and cancels (clause 4.26)."""

import os
import random
import signal
from contextlib import suppress

import pytest
import sqlalchemy as sa

from recovery import Message, Queue
from recovery.testing import sent
from tests.plugins.commands import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.long_module]
TASKS_PER_KILL = 15
SHOP = """
import asyncio, os, random, time
import recovery, sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

URL = os.environ["SHOP_URL"].replace("postgresql://", "postgresql+psycopg://")
ADD = sa.text("UPDATE orders SET points = points + 1 WHERE id = :id")
plain = recovery.App(session=sessionmaker(sa.create_engine(URL)), principal="shop")
async_engine = create_async_engine(URL.replace("sqlite:", "sqlite+aiosqlite:"))
coroutines = recovery.App(session=async_sessionmaker(async_engine), principal="shop")

@plain.task(session=True, backoff=0)
def reward(session, order_id: int):
    while os.path.exists(f"hold-{order_id}"):
        time.sleep(0.01)  # Keep running until the test has cancelled this task.
    plain.get_queue().send("receipts", {"order_id": order_id})
    session.execute(ADD, {"id": order_id})
    time.sleep(random.uniform(0, 0.02))
    return os.getpid()

receipt = coroutines.task(lambda order_id: None, name="receipt", queue="receipts")

@coroutines.task(session=True, backoff=0, name="reward")
async def reward_async(session, order_id: int):
    while os.path.exists(f"hold-{order_id}"):
        await asyncio.sleep(0.01)  # Keep running until the test has cancelled this task.
    receipt.send(order_id)
    await session.execute(ADD, {"id": order_id})
    await asyncio.sleep(random.uniform(0, 0.02))
    return os.getpid()
"""


def order(number):
    return Message("default", {"recovery:function": "reward", "order_id": number}, max_attempts=10)


def cancel_while_it_runs(queue, folder, number):
    """Cancel a task that is kept running. The test's random cancels can all miss, because its tasks are so short."""
    hold = folder / f"hold-{number}"
    hold.touch()
    [ack] = queue.send_all([order(number)])
    wait_for(lambda: queue.task(ack.task_id).state == "running")
    queue.cancel(ack.task_id)
    hold.unlink()
    return ack.task_id


@pytest.mark.parametrize(("app", "slots"), [("plain", 1), ("plain", 3), ("coroutines", 3)])
@pytest.mark.parametrize("kills", [3, pytest.param(20, marks=pytest.mark.release(part="soaks"))])
def test_4_26_each_row_is_changed_once_if_its_task_is_done(command, app, slots, kills):
    """The tasks come in portions, so that each kill meets a process at work."""
    (command.folder / "shop.py").write_text(SHOP)
    chance = random.Random(4)
    tasks = kills * TASKS_PER_KILL
    with Queue.open(command.url, principal="shop") as queue:
        with queue.engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE orders (id integer PRIMARY KEY, points integer)")
            connection.execute(sa.text("INSERT INTO orders VALUES (:id, 0)"), [{"id": n} for n in range(tasks + 1)])
        options = ("--queue", "default", "--slots", slots, "--lease-seconds", 5)
        command.start("work", "--app", f"shop:{app}", *options, SHOP_URL=command.url)
        ids, killed = [cancel_while_it_runs(queue, command.folder, 0)], set()
        for start in range(1, tasks, TASKS_PER_KILL):
            ids += [ack.task_id for ack in queue.send_all(map(order, range(start, start + TASKS_PER_KILL)))]
            process_id = queue.wait(ids[start], 120).result
            for task in queue.tasks(state="running")[: chance.random() < 0.5]:
                queue.cancel(task.task_id)
            with suppress(ProcessLookupError):
                os.kill(process_id, signal.SIGKILL)
                killed.add(process_id)
        wait_for(lambda: not queue.has_open())
        with queue.engine.connect() as connection:
            points = connection.exec_driver_sql("SELECT points FROM orders ORDER BY id").scalars().all()
        states = [queue.task(task_id).state for task_id in ids]
        receipts = sorted(task.payload["order_id"] for task in sent(queue, "receipts"))
    assert receipts == [order_id for order_id, state in enumerate(states) if state == "done"]
    assert points == [int(state == "done") for state in states]
    assert (len(killed), set(states)) == (kills, {"done", "cancelled"})
