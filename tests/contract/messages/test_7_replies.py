"""Section 7 of the contract: replies, their delivery, and the receiver."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import threading
import time

import pytest
import sqlalchemy as sa

from recovery import (
    AsyncQueue,
    AsyncReceiver,
    Busy,
    Delivery,
    Dispatched,
    Fenced,
    InvalidEnvelope,
    Misconfigured,
    NotFound,
    PayloadCollision,
    Receipt,
    Receiver,
    RecoveryError,
    Unauthorized,
    Unavailable,
    WrongState,
)
from recovery.storage.log import warn_once
from recovery.testing import run_claimable
from tests.plugins.commands import wait_for
from tests.plugins.queues import AUTH, BACKOFF_SECONDS, LEASE_SECONDS, SETTINGS, also_async, envelope

TASK_ID = "bd09939f3bdb800b2ac17a92671ec9f53bb9a79f3c6ce81f465ea21257f41836"
"""The task of message `demo-1` of agent-a."""


class Answers:
    """A receiver that returns, or raises, what the test says."""

    def __init__(self, answer):
        self.answer, self.calls = answer, []

    def accept(self, reply_id, payload):
        """Note the call, and answer."""
        self.calls.append((reply_id, payload))
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer(reply_id) if callable(self.answer) else self.answer


def confirm(reply_id):
    """What a receiver returns that has stored the reply."""
    return Receipt("stored", reply_id, duplicate=False)


@also_async
def test_7_1_one_reply_that_never_changes(queue, clock, claimed):
    """An ended task has one reply; its id and its bytes are fixed for ever."""
    claim = claimed("demo-1")
    assert queue.replies() == []
    queue.finish(claim, {"b": "é", "a": [1.0, None]})
    (reply,) = queue.replies()
    payload = f'{{"kind":"result","result":{{"b":"é","a":[1.0,null]}},"status":"done","task_id":"{TASK_ID}"}}'
    assert (reply.reply_id, reply.task_id, reply.status) == (f"reply:{TASK_ID}", TASK_ID, "done")
    assert (reply.payload, reply.state, reply.attempts, reply.created_at) == (payload, "pending", 0, clock.now)
    for number in (1, 2):
        delivery = queue.claim_reply("d")
        assert (delivery.payload, delivery.fence, delivery.attempt) == (payload, number, number)
        clock.advance(LEASE_SECONDS)


def test_7_1_a_reason_in_place_of_a_result(queue, claimed):
    """For a task that is not done, the reply has the reason."""
    queue.fail(claimed("demo-1"), 'it "broke"', retryable=False)
    payload = f'{{"kind":"result","result":"it \\"broke\\"","status":"failed","task_id":"{TASK_ID}"}}'
    assert [reply.payload for reply in queue.replies()] == [payload]


@also_async
def test_7_4_the_reply_of_a_retry(queue):
    """It names the first task, however often that was retried, because the sender knows no other."""
    first = queue.receive(envelope(), AUTH).task_id
    task_id = first
    for _ in range(2):
        queue.cancel(task_id)
        task_id = queue.retry(task_id).task_id
    queue.finish(queue.claim("w"), 5)
    payload = f'{{"kind":"result","result":5,"retry_of":"{first}","status":"done","task_id":"{task_id}"}}'
    assert queue.replies()[-1].payload == queue.explain(task_id).reply.payload == payload
    assert [queue.claim_reply("d").payload for _ in range(3)][-1] == payload


@also_async
def test_7_7_claim_reply(queue, clock):
    """The reply that became claimable first is delivered first, each with its own lease, fence and attempt."""
    assert queue.claim_reply("d") is None
    ids = [f"reply:{queue.receive(envelope(f'm-{number}'), AUTH).task_id}" for number in range(3)]
    for reply_id in (ids[2], ids[0], ids[1]):
        queue.cancel(reply_id.removeprefix("reply:"))
        clock.advance(1)
    first = queue.claim_reply("d")
    assert first == Delivery(ids[2], "d", 1, 1, first.payload, clock.now + LEASE_SECONDS, "agent-a")
    queue.settle(first, delivered=False)
    clock.advance(BACKOFF_SECONDS)
    assert [queue.claim_reply("d").reply_id for _ in range(3)] == [ids[0], ids[1], ids[2]]
    assert queue.claim_reply("d") is None
    assert [reply.state for reply in queue.replies()] == ["sending"] * 3


METHODS = {
    "renew_reply": lambda queue, delivery: queue.renew_reply(delivery),
    "settle": lambda queue, delivery: queue.settle(delivery, delivered=True),
    "settle as failed": lambda queue, delivery: queue.settle(delivery, delivered=False),
}
EVENTS = {
    "lease ended": lambda queue, clock, delivery: clock.advance(LEASE_SECONDS),
    "claimed again": lambda queue, clock, delivery: (clock.advance(LEASE_SECONDS), queue.claim_reply("d")),
    "sent": lambda queue, clock, delivery: queue.settle(delivery, delivered=True),
    "failed": lambda queue, clock, delivery: queue.settle(delivery, delivered=False),
    "dead": lambda queue, clock, delivery: queue.settle(delivery, delivered=False, permanent=True),
}
methods = pytest.mark.parametrize("method", METHODS)


@pytest.mark.slow
@methods
@pytest.mark.parametrize("event", EVENTS)
def test_7_7_an_invalid_delivery_changes_nothing(queue, clock, delivering, unchanged, method, event):
    """What 4.1 says of claims holds for deliveries."""
    delivery = delivering()
    EVENTS[event](queue, clock, delivery)
    with unchanged(), pytest.raises(Fenced) as caught:
        METHODS[method](queue, delivery)
    assert (caught.value.identity, caught.value.fence) == (delivery.reply_id, 1)


@methods
def test_7_7_only_its_own_owner_and_fence(queue, clock, delivering, unchanged, method):
    """A delivery with another owner, fence or reply id is refused; the right one is valid to the last moment."""
    delivery = delivering()
    with unchanged():
        for change in ({"owner": "e"}, {"fence": 2}, {"reply_id": "reply:x"}, {"reply_id": None}):
            with pytest.raises(Fenced):
                METHODS[method](queue, dataclasses.replace(delivery, **change))
        with pytest.raises(InvalidEnvelope):
            METHODS[method](queue, None)
    clock.advance(LEASE_SECONDS - 0.001)
    METHODS[method](queue, delivery)


@also_async
def test_7_7_renew_reply(queue, clock, delivering):
    """`renew_reply` starts a new lease now and changes nothing else."""
    delivery = delivering()
    clock.advance(9)
    assert queue.renew_reply(delivery) == dataclasses.replace(delivery, lease_until=1019.0)
    clock.advance(9)
    assert queue.claim_reply("e") is None


@also_async
def test_7_9_dispatch_once(queue, receiver, clock, claimed):
    """One call delivers one reply: the receiver gets its id and payload, and the outcome is stored."""
    assert queue.dispatch_once(receiver) is None
    queue.finish(claimed(), 1)
    (reply,) = queue.replies()
    answers = Answers(confirm)
    assert queue.dispatch_once(answers, "d") == Dispatched(reply.reply_id, "sent", duplicate=False)
    assert answers.calls == [(reply.reply_id, reply.payload)]
    (reply,) = queue.replies()
    assert (reply.state, reply.owner, reply.settled_at) == ("sent", "d", clock.now)
    queue.finish(claimed("m-2"), 2)
    assert queue.dispatch_once(receiver).state == "sent"
    assert receiver.effect_count() == 1


def test_7_9_an_answer_that_was_lost(queue, receiver, clock, delivering):
    """If the receiver stored the reply but its answer was lost, the next attempt is a duplicate: one effect."""
    delivery = delivering()
    receiver.accept(delivery.reply_id, delivery.payload)
    queue.settle(delivery, delivered=False, error="timeout")
    clock.advance(BACKOFF_SECONDS)
    assert queue.dispatch_once(receiver) == Dispatched(delivery.reply_id, "sent", duplicate=True)
    assert receiver.effect_count() == 1


def test_7_9_asynchronous_receivers(database_url, queue, clock, delivering):
    """An AsyncQueue awaits an asynchronous receiver; a Queue refuses one before it claims anything."""
    delivery = delivering()
    queue.settle(delivery, delivered=False)
    clock.advance(BACKOFF_SECONDS)

    async def deliver():
        async with (
            AsyncQueue.open(database_url, **SETTINGS, clock=clock) as sender,
            AsyncReceiver.open(database_url, clock=clock) as receiver,
        ):
            with pytest.raises(Misconfigured):
                queue.dispatch_once(receiver)
            return await sender.dispatch_once(receiver), await receiver.effect_count()

    assert asyncio.run(deliver()) == (Dispatched(delivery.reply_id, "sent", duplicate=False), 1)


@also_async
def test_7_2_no_reply(queue):
    """With `reply_to=None` there is nothing to deliver, but the result is there."""
    task_id = queue.receive(envelope(reply_to=None), AUTH).task_id
    queue.finish(queue.claim("w"), {"sum": 5})
    assert (queue.replies(), queue.claim_reply("d"), sum(queue.counts().delivery.values())) == ([], None, 0)
    assert (queue.task(task_id).result, queue.wait(task_id, 0).result) == ({"sum": 5}, {"sum": 5})
    assert queue.explain(task_id).delivery == "no reply wanted"


def test_7_3_whom_a_reply_may_go_to(queue, open_queue, unchanged):
    """A gateway lets a sender name itself, nobody, or a principal in `allowed_sources`. `send` may name any."""
    for number, name in enumerate(("agent-a", "agent-b", None)):
        assert queue.receive(envelope(f"m-{number}", reply_to=name), AUTH).ack == "stored"
    with unchanged(), pytest.raises(Unauthorized, match="reply_to"):
        queue.receive(envelope(reply_to="stranger"), AUTH)
    mine = open_queue(principal="me")
    assert mine.task(mine.send("mail", {}, reply_to="stranger").task_id).reply_to == "stranger"


def end_for(queue, *recipients):
    """End a task for each recipient."""
    for number, name in enumerate(recipients):
        queue.cancel(queue.receive(envelope(f"{number} for {name}", reply_to=name), AUTH).task_id)


@also_async
def test_7_8_each_gets_its_own_replies(queue, open_queue):
    """A dispatcher takes only the replies of the recipients that it names; by default, those of its principal."""
    end_for(queue, "agent-a", "agent-b", "agent-b", "agent-a")
    assert queue.claim_reply("d", ["agent-c"]) is None
    assert [queue.claim_reply("d", ["agent-c", "agent-b"]).recipient for _ in range(2)] == ["agent-b", "agent-b"]
    assert queue.claim_reply("d", ["agent-c", "agent-b"]) is None
    assert open_queue(principal="agent-b").claim_reply("d") is None
    assert open_queue(principal="agent-a").claim_reply("d").recipient == "agent-a"
    assert queue.dispatch_once(Answers(confirm), "d", ["agent-b"]) is None
    assert queue.dispatch_once(Answers(confirm), "d").state == "sent"
    for wrong in ("agent-a", [], [""]):
        with pytest.raises(InvalidEnvelope, match="recipients"):
            queue.claim_reply("d", wrong)


@pytest.mark.slow
def test_7_10_three_days_of_failures(open_queue, clock):
    """Without `delivery_attempts`, a reply is dead when an attempt fails 3 days after the first began, not before."""
    queue = open_queue(delivery_attempts=None)
    end_for(queue, "agent-a")
    for _ in range(50):
        assert queue.settle(queue.claim_reply("d"), delivered=False, reached=False) == "pending"
        clock.advance(86_400)
        queue.settle(queue.claim_reply("d"), delivered=False, reached=False)
        clock.advance(1)
    assert queue.replies()[0].attempts == 0
    first = clock.now
    for _ in range(20):
        assert queue.settle(queue.claim_reply("d"), delivered=False, error="no") == "pending"
        clock.advance(BACKOFF_SECONDS)
    clock.advance(first + 3 * 86_400 - clock.now - 1)
    assert queue.settle(queue.claim_reply("d"), delivered=False, error="no") == "pending"
    clock.advance(BACKOFF_SECONDS)
    assert queue.settle(queue.claim_reply("d"), delivered=False, error="no") == "dead"


@also_async
def test_7_12_replay(queue, clock, delivering, unchanged):
    """A dead reply is delivered again, with the same id and payload and new attempts."""
    delivery = delivering()
    with unchanged(), pytest.raises(WrongState):
        queue.replay(delivery.reply_id)
    queue.settle(delivery, delivered=False, error="no disk", permanent=True)
    clock.advance(5)
    queue.replay(delivery.reply_id, by="me", why="there is room now")
    again = queue.claim_reply("d")
    assert (again.reply_id, again.payload, again.attempt, again.fence) == (delivery.reply_id, delivery.payload, 1, 2)
    queue.settle(again, delivered=True)
    steps = queue.explain(queue.replies()[0].task_id).timeline
    assert [(step.at, step.from_state, step.to_state, step.owner, step.reason) for step in steps[3:]] == [
        (1000.0, "pending", "sending", "d", None),
        (1000.0, "sending", "dead", "d", "no disk"),
        (1005.0, "dead", "pending", "me", "there is room now"),
        (1005.0, "pending", "sending", "d", None),
        (1005.0, "sending", "sent", "d", None),
    ]
    with unchanged():
        with pytest.raises(WrongState):
            queue.replay(delivery.reply_id)
        with pytest.raises(NotFound):
            queue.replay("reply:unknown")


def test_7_12_too_late_to_replay(open_queue, clock, unchanged):
    """The receiver may have deleted its receipt, and would store the reply twice."""
    queue = open_queue(retention_seconds=259_200)
    end_for(queue, "agent-a")
    clock.advance(100)
    queue.settle(queue.claim_reply("d"), delivered=False, permanent=True)
    clock.advance(259_200 - 100)
    with unchanged(), pytest.raises(WrongState, match="too old"):
        queue.replay(queue.replies()[0].reply_id)


def test_7_10_dead_after_the_last_attempt(queue, clock, delivering):
    """The attempt number `delivery_attempts` is the last; a lease that ended counts as an attempt."""
    delivery = delivering()
    assert queue.settle(delivery, delivered=False, error="no") == "pending"
    clock.advance(BACKOFF_SECONDS)
    queue.claim_reply("d")
    clock.advance(LEASE_SECONDS)
    assert queue.settle(queue.claim_reply("d"), delivered=False, error="still no") == "dead"
    (reply,) = queue.replies()
    assert (reply.state, reply.attempts, reply.last_error) == ("dead", 3, "still no")
    clock.advance(5000)
    assert queue.claim_reply("d") is None


ANSWERS = {
    "stored": (confirm, "sent", None),
    "stored before": (lambda reply_id: Receipt("stored", reply_id, duplicate=True), "sent", None),
    "collision": (PayloadCollision("reply:x"), "dead", "different content"),
    "invalid": (InvalidEnvelope("the payload is too large"), "dead", "too large"),
    "unauthorized": (Unauthorized(), "dead", ""),
    "timeout": (TimeoutError("no answer"), "pending", "no answer"),
    "another error": (ValueError("what?"), "pending", "what?"),
    "another id": (Receipt("stored", "reply:other", duplicate=False), "pending", ""),
    "another ack": (lambda reply_id: Receipt("maybe", reply_id, duplicate=False), "pending", ""),
    "a dict": (lambda reply_id: {"ack": "stored", "reply_id": reply_id, "duplicate": False}, "pending", ""),
    "nothing": (None, "pending", ""),
}


@pytest.mark.parametrize(("answer", "state", "error"), ANSWERS.values(), ids=ANSWERS.keys())
def test_7_14_what_accept_does(queue, clock, delivering, answer, state, error):
    """Only the expected receipt confirms; a refusal is final; everything else is tried again after the backoff."""
    queue.settle(delivering(), delivered=False)
    clock.advance(BACKOFF_SECONDS)
    assert queue.dispatch_once(Answers(answer)).state == state
    (reply,) = queue.replies()
    assert (reply.state, reply.attempts) == (state, 2)
    if error is None:
        return
    assert error in reply.last_error
    if state == "pending":
        assert reply.available_at == clock.now + BACKOFF_SECONDS
        assert queue.claim_reply("d") is None
        clock.advance(BACKOFF_SECONDS)
        assert queue.dispatch_once(Answers(answer)).state == "dead"


@also_async
@pytest.mark.parametrize("error", [Unavailable(), Busy(), ConnectionRefusedError("nobody listens")])
def test_7_14_a_receiver_that_is_away(queue, clock, delivering, error):
    """The reply is tried again every second, for as long as it takes, and no attempt is counted."""
    queue.settle(delivering(), delivered=False)
    clock.advance(BACKOFF_SECONDS)
    for _ in range(10):
        assert queue.dispatch_once(Answers(error)).state == "pending"
        assert queue.dispatch_once(Answers(error)) is None
        clock.advance(1)
    assert queue.replies()[0].attempts == 1
    assert queue.dispatch_once(Answers(confirm)).state == "sent"
    assert len([step for step in queue.explain("m-1").timeline if step.to_state == "sending"]) == 2


@also_async
def test_7_14_a_lease_that_ended(queue, clock, delivering):
    """An attempt whose lease ended is tried again; after the last one, the reply is dead."""
    delivery = delivering()
    for _ in range(2):
        clock.advance(LEASE_SECONDS)
        delivery = queue.claim_reply("d")
        assert delivery.reply_id
        assert queue.replies()[0].last_error == "delivery lease expired; outcome unknown"
    clock.advance(LEASE_SECONDS)
    assert queue.claim_reply("d") is None
    (reply,) = queue.replies()
    assert (reply.state, reply.last_error) == ("dead", "delivery lease expired; outcome unknown")


def insert_order(connection, reply_id, payload):
    """An effect of the caller's own."""
    connection.execute(sa.text("INSERT INTO orders VALUES (:id)"), {"id": reply_id})


@pytest.fixture
def orders(engine):
    """A table of the caller's own; returns its rows."""
    with engine.begin() as connection:
        connection.execute(sa.text("CREATE TABLE orders (id TEXT)"))

    def rows():
        with engine.connect() as connection:
            return connection.execute(sa.text("SELECT id FROM orders")).scalars().all()

    return rows


def test_7_13_the_effect_belongs_to_the_receipt(receiver, orders):
    """Receipt and effect are stored together, once; if `apply` raises, neither is."""

    def fail(connection, reply_id, payload):
        insert_order(connection, reply_id, payload)
        raise KeyError("out of stock")

    with pytest.raises(KeyError, match="out of stock"):
        receiver.accept("reply:1", "{}", fail)
    assert (receiver.effect_count(), orders()) == (0, [])
    assert receiver.accept("reply:1", "{}", insert_order) == Receipt("stored", "reply:1", duplicate=False)
    assert receiver.accept("reply:1", "{}", fail) == Receipt("stored", "reply:1", duplicate=True)
    assert (receiver.effect_count(), orders()) == (1, ["reply:1"])


@pytest.mark.parametrize("statement", ["COMMIT", "ROLLBACK", "SELECT no_such_column"])
def test_7_13_an_effect_that_breaks_the_transaction(receiver, orders, statement):
    """If `apply` ends the transaction, or hides an error of the database, no receipt is returned that is not stored."""

    def meddle(connection, reply_id, payload):
        insert_order(connection, reply_id, payload)
        with contextlib.suppress(sa.exc.DBAPIError):
            connection.exec_driver_sql(statement)

    try:
        receipt = receiver.accept("reply:1", "{}", meddle)
    except RecoveryError:
        assert receiver.effect_count() == len(orders())
    else:
        assert (receipt.duplicate, receiver.effect_count(), orders()) == (False, 1, ["reply:1"])


def test_7_13_other_content_is_a_collision(receiver, orders, unchanged):
    """The same id with another payload is refused, and the first receipt stays."""
    receiver.accept("reply:1", '{"a":1}')
    for other in ('{"a":1.0}', '{"a": 1}', "", '{"a":1}\n'):
        with unchanged(), pytest.raises(PayloadCollision, match="different content"):
            receiver.accept("reply:1", other, insert_order)


def test_7_13_one_effect_for_every_call(database_url, orders):
    """`apply` can be given once, when the receiver is opened."""
    with Receiver.open(database_url, apply=insert_order) as receiver:
        for number in (1, 2, 2):
            receiver.accept(f"reply:{number}", "{}")
    assert orders() == ["reply:1", "reply:2"]

    async def not_plain(*_):
        pass

    with pytest.raises(Misconfigured, match="apply"):
        Receiver.open(database_url, apply=not_plain)


def test_7_13_refused_arguments(receiver, unchanged):
    """An id that is no text key, and a payload that is no text, are refused."""
    with unchanged():
        for reply_id, payload in (("", "{}"), (None, "{}"), ("a\0", "{}"), ("reply:1", None), ("reply:1", b"{}")):
            with pytest.raises(InvalidEnvelope):
                receiver.accept(reply_id, payload)


@also_async
def test_7_5_and_7_6_wait(queue, claimed, unchanged):
    """It returns a task that has ended, and changes nothing. It raises when the time is up, or for an unknown id."""
    claim = claimed()
    with unchanged():
        with pytest.raises(TimeoutError):
            queue.wait(claim.task_id, 0.2)
        with pytest.raises(NotFound):
            queue.wait("unknown", 5)
        for wrong in (-1, None, float("nan")):
            with pytest.raises(InvalidEnvelope, match="timeout_seconds"):
                queue.wait(claim.task_id, wrong)
    queue.finish(claim, 5)
    with unchanged():
        assert queue.wait(claim.task_id, 0) == queue.task(claim.task_id)


def test_7_6_a_handler_that_waits_for_long_is_told_of_its_slot(queue, monkeypatch, caplog):
    monkeypatch.setattr("recovery.queue.queue.LONG_WAIT_SECONDS", 0.0)
    warn_once.cache_clear()
    other = queue.receive(envelope("other", queue="unserved"), AUTH).task_id

    def wait(_payload):
        with contextlib.suppress(TimeoutError):
            queue.wait(other, 0.2)

    wait(None)
    assert caplog.text == ""
    queue.receive(envelope(), AUTH)
    run_claimable(queue, wait)
    assert caplog.text.count("keeps its slot") == 1


@also_async
def test_7_5_wait_does_not_wait_for_a_passed_deadline(queue, clock, claimed, unchanged):
    """The task is expired, even if nobody has stored that yet."""
    claim = claimed()
    clock.advance(1000)
    with unchanged():
        task = queue.wait(claim.task_id, 5)
    assert (task.state, task.reason, task.ended_at) == ("expired", "deadline reached", 2000.0)


@pytest.mark.slow
@also_async
def test_7_5_wait_returns_soon(queue, open_queue, claimed):
    """Whoever waits has the task within a second of its end (and here, later on a busy machine)."""
    claim = claimed()
    ended_at = []

    def finish():
        open_queue().finish(claim, 5)
        ended_at.append(time.monotonic())

    timer = threading.Timer(0.7, finish)
    timer.start()
    assert queue.wait(claim.task_id, 60).result == 5
    timer.join()
    assert time.monotonic() - ended_at[0] < 20


@pytest.mark.slow
def test_7_5_many_can_wait(database_url, clock):
    """Coroutines that wait hold no thread and no connection: 200 of them do not keep one from working."""

    async def run():
        async with AsyncQueue.open(database_url, **SETTINGS, clock=clock) as queue:
            acks = [await queue.receive(envelope(f"m-{number}"), AUTH) for number in range(200)]
            sa.event.listen(queue.engine, "checkout", lambda *_: in_use.append(queue.engine.pool.checkedout()))
            waiting = [asyncio.create_task(queue.wait(ack.task_id, 60)) for ack in acks]
            await asyncio.to_thread(wait_for, lambda: len(in_use) >= len(waiting))  # As many looks as coroutines.
            claims = await queue.claim_batch("w", 200)
            await queue.finish_batch([(claim, 1) for claim in claims])
            return [task.state for task in await asyncio.gather(*waiting)]

    in_use = []
    assert asyncio.run(run()) == ["done"] * 200
    assert max(in_use) <= 6
