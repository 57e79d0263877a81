"""Those who wait are woken (9.12). The slow polls are turned off here, so nothing else can end a wait."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from recovery import AsyncQueue, Receiver
from recovery.worker.dispatcher import Dispatcher
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.processes import exit_code, fork

PATIENCE_SECONDS = 20
LISTENERS = "FROM pg_stat_activity WHERE datname = current_database() AND query ~ '^(LISTEN|SELECT min)'"


@pytest.fixture
def queue(open_queue, monkeypatch):
    """A queue with the real clock. A new listener does not look for itself at first, and nobody polls."""
    monkeypatch.setattr("recovery.storage.backends.postgresql.notify.BURST_SECONDS", 0.0)
    monkeypatch.setattr("recovery.queue.queue.POLL_SECONDS", (600, 600))
    monkeypatch.setattr("recovery.worker.dispatcher.PAUSE_SECONDS", 600)
    return open_queue(clock=None, principal="agent-a", backoff=0.1, lease_seconds=60)


def settle(queue):
    """Return when the watcher has looked at all that happened so far."""
    queue.send("other", {})
    woken = threading.Event()
    with queue.runtime.watch_tasks(["other"], woken.set):
        assert woken.wait(PATIENCE_SECONDS)


def claim_after(queue, change):
    """Make a change while a worker is idle, and return what it claims when it is woken."""
    woken = threading.Semaphore(0)
    with queue.runtime.watch_tasks(["idle", "mail"], woken.release):
        settle(queue)
        change()
        while woken.acquire(timeout=PATIENCE_SECONDS):
            if claim := queue.claim("w", ["mail"]):
                return claim
    pytest.fail("The worker was not woken.")


@pytest.mark.slow
def test_9_12_every_way_to_become_claimable_wakes_a_worker(queue, engine):
    """Sent, released, after a backoff, retried, after a delay, unpaused, and sent in the caller's transaction."""

    def send_in_transaction():
        with engine.begin() as connection:
            queue.on(connection).send("mail", {"n": 4})

    claim = claim_after(queue, lambda: queue.send("mail", {"n": 1}))
    claim = claim_after(queue, lambda: queue.release(claim))
    claim = claim_after(queue, lambda: queue.fail(claim, "no"))
    queue.fail(claim, "no", retryable=False)
    assert claim_after(queue, lambda: queue.retry(claim.task_id)).payload == {"n": 1}
    queue.send("mail", {}, delay=600, priority=9)
    assert claim_after(queue, lambda: queue.send("mail", {"n": 2}, delay=0.1, priority=4)).payload == {"n": 2}
    queue.pause("mail")
    queue.send("mail", {"n": 3})
    assert claim_after(queue, lambda: queue.unpause("mail")).payload == {"n": 3}
    assert claim_after(queue, send_in_transaction).payload == {"n": 4}


def test_9_12_other_queues_wake_nobody(queue):
    """An idle worker stays asleep beside a busy queue."""
    woken = threading.Event()
    with queue.runtime.watch_tasks(["mail"], woken.set):
        settle(queue)
        settle(queue)
    assert not woken.is_set()


@pytest.mark.parametrize("kind", ["sync", "async"])
def test_9_12_wait_is_woken_by_the_end_of_a_retry(queue, database_url, kind):
    """It returns long before its next poll."""

    async def wait():
        async with AsyncQueue.open(database_url) as other:
            return await other.wait(task_id, 2 * PATIENCE_SECONDS)

    task_id = queue.send("mail", {}).task_id
    queue.cancel(task_id)
    queue.retry(task_id)
    with ThreadPoolExecutor() as threads:
        call = (queue.wait, task_id, 2 * PATIENCE_SECONDS) if kind == "sync" else (asyncio.run, wait())
        waiting = threads.submit(*call)
        wait_for(lambda: any(thread.name == "recovery-watch" for thread in threading.enumerate()))
        settle(queue)
        queue.finish(queue.claim("w", ["mail"]), 7)
        assert waiting.result(PATIENCE_SECONDS).result == 7


def test_9_12_a_dispatcher_is_woken(queue, database_url):
    """By each new reply, and by `stop`."""
    delivered = threading.Semaphore(0)
    with Receiver.open(database_url) as receiver, ThreadPoolExecutor() as threads:
        dispatcher = Dispatcher(queue, receiver, report=lambda _: delivered.release())
        threads.submit(dispatcher.run)
        try:
            for _ in range(2):
                settle(queue)
                queue.cancel(queue.send("mail", {}).task_id)
                assert delivered.acquire(timeout=PATIENCE_SECONDS)
        finally:
            dispatcher.stop()


@pytest.mark.slow
def test_9_12_parent_and_child_are_woken_after_a_fork(queue):
    """Each has a connection of its own."""

    def work():
        claim_after(queue, lambda: queue.send("mail", {}))

    with queue.runtime.watch_tasks(["idle"], lambda: None):
        settle(queue)
        assert exit_code(fork(work)) == 0
        work()


@pytest.mark.slow
@only_postgresql
def test_9_12_one_connection_listens_and_may_be_cut(queue, open_queue, database_url):
    """Queues of one process share it. It comes back, and goes when they are closed."""
    with psycopg.connect(database_url, autocommit=True) as admin:

        def listeners():
            return admin.execute(f"SELECT pid {LISTENERS}").fetchall()

        def cut_and_send():
            admin.execute(f"SELECT pg_terminate_backend(pid) {LISTENERS}")
            queue.send("mail", {})

        with ExitStack() as stack:
            for _ in range(3):
                stack.enter_context(open_queue(clock=None).runtime.watch_tasks(["idle"], lambda: None))
            settle(queue)
            readings = []  # A poll on a pooled connection can look like a listener, also just after the wait.
            wait_for(lambda: readings.append(listeners()) or len(readings[-1]) == 1)
            (first,) = readings[-1]
            claim_after(queue, cut_and_send)
            wait_for(lambda: set(listeners()) - {first})
            claim_after(queue, lambda: queue.send("mail", {}))
        queue.close()
        wait_for(lambda: not listeners())


@pytest.mark.slow
@only_postgresql
def test_9_12_notices_are_few(queue, engine, database_url, monkeypatch):
    """One for a transaction, none for a claim, and none in a burst, during which workers are still woken."""
    for name in ("BURST_SECONDS", "WINDOW_SECONDS"):
        monkeypatch.setattr(f"recovery.storage.backends.postgresql.notify.{name}", 600)
    for name in ("_committed", "_uncommitted"):
        monkeypatch.setattr(f"recovery.storage.backends.postgresql.notify.{name}._windows", {})
    with psycopg.connect(database_url, autocommit=True) as listener:
        notices = []
        listener.add_notify_handler(notices.append)
        listener.execute("LISTEN recovery")
        with engine.begin() as connection:
            for _ in range(12):
                queue.on(connection).send("mail", {})
        for _ in range(20):
            queue.send("mail", {})
        assert len(queue.claim_batch("w", 100, ["mail"])) == 32
        listener.execute("NOTIFY recovery")  # It arrives after all others.
        assert len(notices) == 1 + 10 + 1
    claim_after(queue, lambda: queue.send("mail", {}))
