"""Section 1 of the contract: time, transactions, and the same methods for asyncio."""

from __future__ import annotations

import asyncio
import concurrent.futures
import dataclasses
import inspect
import threading
import time

import pytest

from recovery import AsyncQueue, AsyncReceiver, Fenced, ManualClock, PayloadCollision, Queue, Receipt, Receiver
from tests.plugins.queues import AUTH, SETTINGS, also_async, envelope

PATIENCE_SECONDS = 30


def test_1_2_times_come_from_one_clock(backend, open_queue, monkeypatch):
    """Without a ManualClock, PostgreSQL's clock counts, and on SQLite the host's."""
    queue = open_queue(clock=None)
    now = time.time()
    monkeypatch.setattr(time, "time", lambda: 5000.0)
    task = queue.task(queue.receive(envelope(deadline=4e9), AUTH).task_id)
    claim = queue.claim("w")
    expected = 5000.0 if backend == "sqlite" else now
    assert expected <= task.received_at < expected + PATIENCE_SECONDS
    assert expected <= claim.lease_until - SETTINGS["lease_seconds"] < expected + PATIENCE_SECONDS


@also_async
def test_1_3_boundaries(queue, clock):
    """At the very second, a lease has ended, a deadline has passed, and a waiting task is claimable."""
    for message_id in ("lost", "waiting"):
        queue.receive(envelope(message_id, queue=message_id), AUTH)
    late = queue.receive(envelope("late", deadline=1010.0), AUTH)
    lost = queue.claim("w", ("lost",))
    clock.advance(8)
    waiting = queue.claim("w", ("waiting",))
    queue.fail(waiting, "again at 1010")
    clock.advance(1.999)
    assert [queue.claim("v", (name,)) for name in ("lost", "waiting")] == [None, None]
    assert queue.task(late.task_id).state == "pending"
    clock.advance(0.001)
    assert clock.now == pytest.approx(1010)
    clock.advance(1010 - clock.now if clock.now < 1010 else 0)
    assert [queue.claim("v", (name,)).task_id for name in ("lost", "waiting")] == [lost.task_id, waiting.task_id]
    assert queue.task(late.task_id).state == "expired"


def test_1_4_a_receiver_is_called_outside_any_transaction(queue, open_queue, claimed):
    """While a receiver works, others see that the reply is being sent, and may write."""
    queue.finish(claimed(), 1)
    other = open_queue(busy_seconds=0.5)

    class Inner:
        """A receiver that uses the same database."""

        def accept(self, reply_id, payload):
            assert [reply.state for reply in other.replies()] == ["sending"]
            other.receive(envelope("meanwhile"), AUTH)
            return Receipt("stored", reply_id, duplicate=False)

    assert queue.dispatch_once(Inner()).state == "sent"


@pytest.mark.slow
def test_1_4_threads_that_share_a_commit(queue):
    """Many threads send and finish at once: each gets the answer to its own call, whatever happens to the others."""
    queue.receive_all([envelope(f"taken-{number}") for number in range(0, 200, 10)], AUTH)

    def send(number):
        name = "taken" if number % 10 == 0 else "m"
        try:
            ack = queue.receive(envelope(f"{name}-{number}", payload={"n": number}), AUTH)
        except PayloadCollision as error:
            return str(error).count(f"taken-{number}'")
        return queue.task(ack.task_id).payload["n"]

    def finish(item):
        number, claim = item
        if number % 10 == 0:
            claim = dataclasses.replace(claim, fence=7)
        try:
            queue.finish(claim, number)
        except Fenced as error:
            return error.identity == claim.task_id
        return queue.task(claim.task_id).result

    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        assert list(pool.map(send, range(200))) == [1 if number % 10 == 0 else number for number in range(200)]
        claims = queue.claim_batch("w", 200)
        answers = list(pool.map(finish, enumerate(claims)))
    assert answers == [True if number % 10 == 0 else number for number in range(200)]
    assert queue.counts().ended["done"] == 180


@pytest.mark.parametrize(("plain", "asynchronous"), [(Queue, AsyncQueue), (Receiver, AsyncReceiver)])
def test_1_5_asyncio_has_the_same_methods(plain, asynchronous):
    """Each public method is a coroutine function with the same parameters."""
    methods = {name: method for name, method in inspect.getmembers(plain, callable) if not name.startswith("_")}
    for name in methods.keys() - {"on", "open", "session"}:
        twin = getattr(asynchronous, name)
        assert inspect.iscoroutinefunction(twin), name
        assert list(inspect.signature(twin).parameters) == list(inspect.signature(methods[name]).parameters), name


class StoppingClock(ManualClock):
    """A clock that holds up whoever reads it, until `go_on` is set."""

    def __init__(self):
        super().__init__(1000.0)
        self.reached, self.go_on = threading.Event(), threading.Event()
        self.go_on.set()

    @property
    def now(self):
        """The time, when it may be told."""
        self.reached.set()
        assert self.go_on.wait(PATIENCE_SECONDS)
        return super().now


def test_1_5_a_cancelled_call_waits_for_its_transaction(database_url):
    """Who cancels a call gets CancelledError when its transaction has ended, and never while it goes on."""
    clock = StoppingClock()

    async def scenario():
        async with AsyncQueue.open(database_url, **SETTINGS, clock=clock) as queue:
            ack = await queue.receive(envelope(), AUTH)
            clock.reached.clear()
            clock.go_on.clear()
            call = asyncio.create_task(queue.cancel(ack.task_id))
            assert await asyncio.to_thread(clock.reached.wait, PATIENCE_SECONDS)
            call.cancel()
            done, _ = await asyncio.wait([call], timeout=0.05)
            assert not done
            clock.go_on.set()
            with pytest.raises(asyncio.CancelledError):
                await call
            task = await queue.task(ack.task_id)
            return task and task.state

    assert asyncio.run(scenario()) == "cancelled"
