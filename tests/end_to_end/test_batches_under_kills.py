"""A function with `batch=` has each effect once, through kills, restarts, cancels and bad items (clause 4.42)."""

import os
import random
import signal
import time
from contextlib import suppress

import pytest

from recovery import Message, Queue
from tests.end_to_end.workers import start_quietly
from tests.plugins.commands import wait_for

pytestmark = pytest.mark.slow
SHOP = """
import os, time
import recovery, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

engine = recovery.open_engine(os.environ["SHOP_URL"])
app = recovery.App(session=sessionmaker(engine), principal="shop")

@app.task(session=True, batch=100, backoff=0, permanent=ValueError)
def reward(session, order_ids: list[int]):
    time.sleep(0.005)
    session.execute(sa.text("INSERT INTO points VALUES (:id)"), [{"id": order_id} for order_id in order_ids])
    if any(order_id % 100 == 37 for order_id in order_ids):
        raise ValueError
    return [[order_id, os.getpid()] for order_id in order_ids]
"""
PORTION = 1_000


def order(number):
    return Message("default", {"recovery:function": "reward", "order_ids": [number]}, max_attempts=10)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("count", [3_000, pytest.param(20_000, marks=pytest.mark.release(part="soaks"))])
def test_4_42_only_bad_items_fail_and_each_good_one_has_one_effect(command, count):
    """The tasks come in portions, so that each kill and each restart meets two processes at work."""
    (command.folder / "shop.py").write_text(SHOP)
    chance = random.Random(4)
    arguments = ("work", "--app", "shop:app", "--concurrency", 2, "--lease-seconds", 5)
    with Queue.open(command.url, principal="shop") as queue:
        with queue.engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE points (order_id integer)")
        worker = start_quietly(command, arguments)
        task_ids = []
        cancelled = set()
        for start in range(0, count, PORTION):
            task_ids += [ack.task_id for ack in queue.send_all(map(order, range(start, start + PORTION)))]
            ((_, process_id),) = queue.result(task_ids[start], 120)
            for task in queue.tasks(state="running", limit=5) + queue.tasks(state="pending", limit=5):
                if queue.cancel(task.task_id):
                    cancelled.add(task.task_id)
            time.sleep(chance.uniform(0, 0.05))
            if start // PORTION % 3 == 1:
                worker.terminate()
                worker.wait(60)
                worker = start_quietly(command, arguments)
            else:
                with suppress(ProcessLookupError):
                    os.kill(process_id, signal.SIGKILL)
        wait_for(lambda: not queue.has_open())
        with queue.engine.connect() as connection:
            points = connection.exec_driver_sql("SELECT order_id FROM points ORDER BY order_id").scalars().all()
        failed = {task.task_id for task in queue.tasks(state="failed", limit=1000)}
        done_count = queue.counts().ended["done"]
    is_good = [number % 100 != 37 for number in range(count)]
    assert cancelled
    assert points == [number for number in range(count) if is_good[number] and task_ids[number] not in cancelled]
    assert failed == {task_ids[number] for number in range(count) if not is_good[number]} - cancelled
    assert done_count == len(points)
