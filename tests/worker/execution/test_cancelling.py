"""A cancellation or a deadline reaches a running handler promptly (clauses 4.9, 4.14 and 4.28)."""

import asyncio
import threading
import time
from pathlib import Path

import pytest
import sqlalchemy as sa

from recovery import App, Queue
from recovery.handlers import raise_if_interrupted, should_stop
from recovery.worker import Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.queues import SETTINGS
from tests.worker.running import running

SHOP = """
import ctypes, os, time, recovery
from pathlib import Path
from recovery.handlers import should_stop

app = recovery.App()
app.task(os.getpid, name="process")

def hold_the_gil(milliseconds):
    if os.name == "nt":
        ctypes.PyDLL("kernel32").Sleep(milliseconds)
    else:
        ctypes.PyDLL(None).usleep(milliseconds * 1000)

@app.task
def stubborn():
    Path("started").touch()
    while not should_stop():
        time.sleep(0.02)
    recovery.progress("cleaning up")
    for _ in range(4):  # This is longer than a handler may take after a timeout.
        hold_the_gil(800)
        time.sleep(0.3)  # The worker's own threads run here.
    Path("ignored").touch()
    time.sleep(600)  # Until its process is replaced.
"""


@pytest.fixture
def clock():
    """These tests need the real time."""


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop", lease_seconds=600)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["cancel", "deadline"])
@pytest.mark.parametrize(("is_async", "has_token"), [(False, False), (True, False), (True, True)])
def test_4_9_a_handler_is_interrupted_long_before_its_renewal(shop, request, end, is_async, has_token):
    began = threading.Event()
    outcomes = []

    def in_thread(payload):
        began.set()
        while True:
            raise_if_interrupted()
            time.sleep(0.02)

    async def in_loop(payload):
        began.set()
        await asyncio.sleep(600)  # Until it is cancelled.

    app = App()
    app.handler("default", slots=2)(in_loop if is_async else in_thread)
    with running(request.getfixturevalue("remote") if has_token else shop, app, report=outcomes.append):
        task_id = shop.send("default", {}, expires_in=2 if end == "deadline" else 600).task_id
        wait_for(began.is_set)
        ended_at = time.time() if end == "cancel" and shop.cancel(task_id) else shop.task(task_id).deadline
        wait_for(lambda: outcomes)
        assert time.time() - ended_at < 10
    assert outcomes[0].kind == "lost"


@pytest.mark.slow
def test_4_9_a_handler_that_has_failed_its_own_task_may_clean_up(shop):
    app = App()
    was_told_to_stop = []

    @app.task(claim=True)
    def export(claim):
        shop.fail(claim, "no space left", retryable=False)
        time.sleep(2.5)  # This spans a check for cancellations.
        was_told_to_stop.append(should_stop())

    shop.send(export.message())
    Worker(shop, app).run(drain=True)
    assert was_told_to_stop == [False]


@pytest.mark.slow
def test_4_9_quick_tasks_are_not_asked_about(engine):
    statements = []
    sa.event.listen(engine, "before_cursor_execute", lambda *_: statements.append(threading.current_thread().name))
    with Queue(engine, **SETTINGS | {"lease_seconds": 600}, principal="shop") as queue:
        for _ in range(15):
            queue.send("default", {})
        Worker(queue, lambda _: time.sleep(0.1)).run(drain=True)  # The tasks span several checks.
    assert statements
    assert "recovery-renew" not in statements


@on_sqlite
@pytest.mark.slow
def test_4_14_a_thread_that_ignores_a_cancel_has_until_its_renewal(command):
    Path(command.folder, "shop.py").write_text(SHOP)
    with Queue.open(command.url, principal="shop") as queue:

        def process_id():
            return queue.result(queue.send("default", {"recovery:function": "process"}).task_id, 60)

        command.start("work", "--app", "shop:app", "--slots", 2, "--lease-seconds", 30, "--grace", 0)
        first = process_id()
        task_id = queue.send("default", {"recovery:function": "stubborn"}).task_id
        wait_for(Path(command.folder, "started").exists)
        queue.cancel(task_id)
        wait_for(Path(command.folder, "ignored").exists)
        assert process_id() == first
        wait_for(lambda: process_id() != first)


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_4_28_no_hook_is_told_that_a_cancelled_task_has_failed_for_good(shop, way, is_cancelled):
    finals = []
    way.app.on_failure(lambda _, claim: finals.append(claim.is_final))

    @way.task(max_attempts=1, claim=True)
    def build(claim):
        if is_cancelled:
            shop.cancel(claim.task_id)
        raise LookupError("the row is gone")

    task_id = shop.send(build.message()).task_id
    Worker(shop, way.app).run(drain=True)
    assert (shop.task(task_id).state, finals) == (("cancelled", []) if is_cancelled else ("failed", [True]))
