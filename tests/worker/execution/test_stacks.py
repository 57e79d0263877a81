"""An attempt that times out or is cancelled records where its handler was (8.20)."""

import asyncio
import sqlite3
import threading
import time
from contextlib import closing

import pytest

import recovery
from recovery import App, Queue, handlers
from recovery.worker import Worker
from tests.plugins.commands import wait_for

started, released = threading.Event(), threading.Event()


def checks(_payload):
    started.set()
    while not released.wait(0.01):
        handlers.raise_if_interrupted()


def is_stuck(_payload):
    started.set()
    released.wait()


async def awaits(_payload):
    started.set()
    await fetch_rates()


async def fetch_rates():
    await asyncio.sleep(600)


@pytest.fixture
def queue(database_url):
    started.clear()
    released.clear()
    with Queue.open(database_url, principal="me", lease_seconds=1) as opened:
        yield opened


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 2])
@pytest.mark.parametrize("end", ["timeout", "cancel"])
@pytest.mark.parametrize(("handler", "place"), [(checks, "checks"), (is_stuck, "is_stuck"), (awaits, "fetch_rates")])
def test_8_20_an_interrupted_attempt_keeps_its_stack(queue, handler, place, end, slots):
    task_id = queue.send("default", {}, max_attempts=1).task_id
    worker = Worker(queue, handler, slots=slots, timeout_seconds=0.2 if end == "timeout" else None)
    thread = threading.Thread(target=worker.run, kwargs={"drain": True})
    thread.start()
    try:
        wait_for(started.is_set)
        if end == "cancel":
            queue.cancel(task_id)
        wait_for(lambda: queue.explain(task_id).tracebacks)
    finally:
        released.set()
        thread.join()
    story = queue.explain(task_id)
    (traceback,) = story.tracebacks
    assert f"in {place}" in traceback.text
    assert "recovery/worker" not in traceback.text
    if end == "cancel":
        assert story.task.state == "cancelled"


def test_8_20_a_long_traceback_keeps_its_end(queue):
    def ping(depth):
        return pong(depth - 1) if depth else time.sleep("never")

    def pong(depth):
        return ping(depth)

    task_id = queue.send("default", {}, max_attempts=1).task_id
    Worker(queue, lambda _: ping(200)).run(drain=True)
    (traceback,) = queue.explain(task_id).tracebacks
    assert (len(traceback.text), traceback.text[0], traceback.text[-10:]) == (8_000, "…", "TypeError\n")


def test_8_20_a_module_whose_path_begins_like_ours_is_in_the_traceback(queue):
    names = {}
    source = "def export(payload):\n    raise KeyError"
    exec(compile(source, f"{recovery.__path__[0]}_tasks.py", "exec"), names)
    task_id = queue.send("default", {}, max_attempts=1).task_id
    Worker(queue, names["export"]).run(drain=True)
    (traceback,) = queue.explain(task_id).tracebacks
    assert "recovery_tasks.py" in traceback.text


@pytest.mark.slow
def test_4_13_an_interruption_does_not_hit_the_clean_up_after_a_handler(open_queue, tmp_path):
    """The timeout's signal arrives during a C call, which then raises before Python can handle the signal."""
    queue = open_queue(principal="shop", clock=None)
    app = App()
    holder = sqlite3.connect(tmp_path / "other.db")
    waiter = sqlite3.connect(tmp_path / "other.db", timeout=1.5)

    @app.task(timeout_seconds=0.1, permanent=sqlite3.OperationalError)
    def write():
        waiter.execute("BEGIN IMMEDIATE")

    task_id = queue.send(write.message()).task_id
    with closing(holder), closing(waiter):
        holder.execute("BEGIN IMMEDIATE")
        Worker(queue, app).step()
    assert queue.task(task_id).state == "failed"
