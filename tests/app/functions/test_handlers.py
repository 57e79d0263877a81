"""A handler for each queue, and whose fault a failure is (clauses 4.16 to 4.18)."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import pydantic
import pytest

from recovery import App, AsyncQueue, Message, Misconfigured
from recovery.handlers import Finish, Later, Permanent
from recovery.testing import run_claimable, sent, temporary_queue
from recovery.worker import Worker
from tests.plugins.databases import only_sqlite


class Mail(pydantic.BaseModel):
    address: str
    copies: int = 1


@dataclass
class Order:
    number: int


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def app():
    return App()


@pytest.mark.slow
def test_4_18_payloads_are_validated(app):
    """A wrong one fails at once with the field's name, and without its value."""

    @app.handler("orders")
    def order(order: Order):
        return Finish(order, [Message("mail", {"address": "a", "copies": copies}) for copies in (2, "c4n4ry")])

    @app.handler("mail")
    async def mail(mail: Mail):
        return mail.copies

    with temporary_queue() as queue:
        queue.send("orders", Order(7))
        run_claimable(queue, app)
        first, good, bad = sent(queue)
    assert (first.result, good.result, bad.state, bad.attempts) == ({"number": 7}, 2, "failed", 1)
    assert "copies" in bad.reason
    assert "c4n4ry" not in bad.reason


def test_4_18_a_full_queue_holds_up_no_other(queue, app):
    is_through = asyncio.Event()

    @app.handler("slow")
    async def slow(payload):
        await is_through.wait()

    @app.handler("fast")
    async def fast(payload):
        if payload["n"] == 2:
            is_through.set()

    for name in ("slow", "fast"):
        for n in range(3):
            queue.send(name, {"n": n})
    outcomes = run_claimable(queue, app)
    assert ([outcome.queue for outcome in outcomes[:2]], len(outcomes)) == (["fast", "fast"], 6)


@only_sqlite
@pytest.mark.parametrize("slots", [1, 2])
def test_hooks_and_backoff(queue, app, clock, slots):
    """A hook that fails changes nothing."""
    events = []
    app.on_start(lambda: events.append("start"))
    app.on_stop(lambda: events.append("stop"))
    app.on_failure(lambda error, claim: [][0])
    app.handler("mail", backoff=77, slots=slots)(lambda payload: 1 / 0)

    @app.on_failure
    async def note(error, claim):
        events.append((type(error), claim.message_id))

    queue.send("mail", {}, message_id="m")
    run_claimable(queue, app)
    run_claimable(queue, app, hooks=False)
    assert events == ["start", (ZeroDivisionError, "m"), "stop"]
    assert sent(queue)[0].available_at == clock.now + 77


def test_4_16_later_costs_no_attempt_until_the_deadline(queue):
    calls = []

    def handler(payload, claim):
        calls.append(claim.attempt)
        raise Later(3, "rate limited")

    queue.send("default", {}, max_attempts=1, expires_in=10)
    Worker(queue, handler).run(drain=True)
    (task,) = sent(queue)
    assert (calls, task.state, task.last_error) == ([1] * 4, "expired", "rate limited")


@pytest.mark.parametrize(
    ("error", "pause_after", "calls", "paused"),
    [(ValueError, 5, 5, ["bad"]), (ValueError, 0, 8, []), (Permanent, 5, 8, [])],
)
def test_4_17_a_pause_holds_for_one_queue(queue, error, pause_after, calls, paused):
    def handler(payload, claim):
        if claim.queue == "bad":
            raise error
        worker.stop()
        return [pause.queue for pause in queue.workers()[0].pauses]

    for name in ["bad"] * 8 + ["good"]:
        queue.send(name, {}, max_attempts=1)
    worker = Worker(queue, handler, queues=["bad", "good"], pause_after=pause_after)
    worker.run()
    assert (sum(task.attempts for task in sent(queue, "bad")), sent(queue, "good")[0].result) == (calls, paused)


def test_a_worker_inside_an_event_loop(database_url, app):
    """Its handlers run in that loop. At the end of the block, what still runs is released."""
    loops = asyncio.Queue()

    @app.handler("mail")
    async def mail(payload):
        loops.put_nowait(asyncio.get_running_loop())
        await asyncio.Event().wait()

    async def main():
        async with AsyncQueue.open(database_url, principal="shop") as queue:
            async with Worker(queue, app, grace_seconds=0):
                await queue.send("mail", {})
                assert await loops.get() is asyncio.get_running_loop()
            return await queue.tasks()

    assert [(task.state, task.attempts) for task in asyncio.run(main())] == [("pending", 0)]


@only_sqlite
def test_mistakes_are_refused_before_any_claim(queue, app):
    with pytest.raises(Misconfigured, match="no handler"):
        Worker(queue, app)
    with pytest.raises(Misconfigured, match="slots must be from 1 to 10000"):
        app.handler("mail", slots=0)(lambda _: None)
    app.handler("mail")(lambda _: None)
    with pytest.raises(Misconfigured, match="already has a handler"):
        app.handler("mail")(lambda _: None)
    with pytest.raises(Misconfigured, match="no handler for 'post'"):
        Worker(queue, app, queues=["post"])
    app.on_start(lambda: 1 / 0)
    with pytest.raises(Misconfigured, match="on_start hook raised ZeroDivisionError"):
        run_claimable(queue, app)


def test_run_claimable_runs_the_next_task_of_a_key(open_queue):
    """With a manual clock, no notice tells a worker with free slots that the key has passed."""
    queue, app = open_queue(principal="shop"), App()
    app.handler("billing", slots=4)(lambda payload: None)
    for _ in range(3):
        queue.send("billing", {}, key="customer-7")
    assert [outcome.state for outcome in run_claimable(queue, app)] == ["done"] * 3
