"""A worker with free slots works, or says why it does not (clauses 4.15 and 4.24)."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from recovery import App
from recovery.worker import Worker
from tests.plugins.commands import PATIENCE_SECONDS, wait_for
from tests.plugins.databases import only_sqlite


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop", lease_seconds=600)


@pytest.fixture
def app():
    """Its videos take until the end of `running`."""
    made = App()
    made.may_end = threading.Event()
    made.handler("video", slots=2)(lambda payload: 1 / payload.get("n", 1) and made.may_end.wait(PATIENCE_SECONDS))
    made.handler("mail", slots=2)(lambda payload: "sent")
    return made


@contextmanager
def running(queue, app, **options):
    """Run a worker that has begun a video."""
    worker = Worker(queue, app, owner="busy", grace_seconds=PATIENCE_SECONDS, **options)
    task_id = queue.send("video", {}).task_id
    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(worker.run)
        try:
            wait_for(lambda: queue.task(task_id).state == "running")
            yield worker
        finally:
            worker.stop()
            app.may_end.set()
            ended.result(PATIENCE_SECONDS)


def says(queue, text, name="mail"):
    pauses = (pause for worker in queue.workers() for pause in worker.pauses)
    return any(text in pause.reason for pause in pauses if pause.queue == name)


@pytest.fixture
def lose_a_claim(open_queue, engine, clock):
    """Leaves a task whose last attempt must run alone."""
    dying = open_queue(principal="shop", lease_seconds=1)

    def lose(name):
        with engine.begin() as connection:
            task_id = dying.on(connection).send(name, {}, max_attempts=2).task_id
            dying.on(connection).claim("dead", [name])
        clock.advance(1)
        dying.reconcile()
        return task_id

    return lose


@pytest.mark.slow
def test_4_15_a_worker_makes_room_only_while_the_task_needs_it(queue, lose_a_claim, app, clock):
    with running(queue, app) as worker:
        lost = lose_a_claim("mail")
        clock.advance(10)
        wait_for(lambda: says(queue, "makes room"))
        mail = queue.send("mail", {}).task_id
        (concern,) = (one for one in queue.overview().attention if one.kind == "workers_paused")
        assert "must run alone" in concern.sentence
        assert "must run alone" in queue.explain(mail).next
        assert queue.claim("other", ["mail"]).task_id == lost
        clock.advance(1)
        assert queue.wait(mail, PATIENCE_SECONDS).state == "done"
        wait_for(lambda: not says(queue, ""))
        worker.stop()
        wait_for(lambda: says(queue, "is stopping"))


def test_4_24_a_task_that_runs_alone(queue, lose_a_claim, app):
    lose_a_claim("video")
    worker = Worker(queue, app)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(worker.run, drain=True)
        try:
            wait_for(lambda: says(queue, "runs a task alone"))
        finally:
            app.may_end.set()


@only_sqlite
def test_4_24_after_a_suspension(queue, app, clock):
    with running(queue, app):
        clock.advance(300)
        wait_for(lambda: says(queue, "was suspended"))


@only_sqlite
def test_4_24_a_thread_that_outlives_its_timeout(queue, app, clock):
    with running(queue, app, timeout_seconds=5, on_stuck=lambda *_: None):
        clock.advance(5)
        wait_for(lambda: says(queue, "outlived its timeout"))


@only_sqlite
def test_4_24_one_task_at_a_time_after_a_pause(queue, app):
    queue.send("video", {"n": 0}, max_attempts=1)
    queue.send("video", {}, delay=100)
    worker = Worker(queue, app, pause_after=1)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(worker.run)
        try:
            wait_for(lambda: says(queue, "one task at a time", "video"))
        finally:
            worker.stop()
            app.may_end.set()
