"""Two connections want the same row: the first gets it, and the second changes nothing."""

from __future__ import annotations

import contextlib
import time

import pytest

from recovery import Fenced, PayloadCollision, Receiver
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import AUTH, LEASE_SECONDS, envelope
from tests.plugins.races import PATIENCE_SECONDS


def send(queue, message_id="m-1", /, **changes):
    """Store a message and return its task id."""
    return queue.receive(envelope(message_id, **changes), AUTH).task_id


@pytest.fixture
def claim(queue):
    """A claim on a task of which other attempts are left."""
    send(queue)
    return queue.claim("first")


@pytest.fixture
def delivery(queue, claim):
    """A delivery of the reply of that task."""
    queue.finish(claim, 1)
    return queue.claim_reply("first")


def test_two_claims(queue, other, race):
    """A task that another transaction is claiming is passed over, and never claimed twice."""
    task_ids = [send(queue, f"m-{number}") for number in range(3)]
    first, second = race(lambda methods: methods.claim("first"), lambda: other.claim_batch("second", 9))
    assert first.task_id == task_ids[0]
    assert [claim.task_id for claim in second] == task_ids[1:]
    assert [queue.task(task_id).owner for task_id in task_ids] == ["first", "second", "second"]


@only_postgresql
def test_claims_do_not_wait(backend, queue, other, engine, clock, rival):
    """While a transaction has locked a claimable task, an overdue one and a reply, others claim what comes next."""
    for message_id in ("ended", "ended too"):
        queue.cancel(send(queue, message_id))
    send(queue, "overdue")
    overdue = queue.claim("lost")
    first, second = send(queue, "first"), send(queue, "second")
    clock.advance(LEASE_SECONDS)

    def without_waiting(call):
        future = rival.start(call)
        assert future.done(), "the call waits for a lock"
        return future.result()

    with engine.begin() as connection:
        methods = queue.on(connection)
        assert methods.cancel(overdue.task_id)
        assert (methods.claim("w").task_id, methods.claim_reply("d").fence) == (first, 1)
        assert without_waiting(lambda: other.claim("v")).task_id == second
        assert without_waiting(lambda: other.claim_reply("e")).fence == 1


def test_a_claim_that_is_rolled_back(queue, other, race):
    """A claim that was never committed costs no attempt, and its fence is given to the next one."""
    task_id = send(queue)
    race(lambda methods: methods.claim("first"), lambda: None, commit=False)
    claim = other.claim("second")
    assert (claim.task_id, claim.fence, claim.attempt) == (task_id, 1, 1)


ENDS = {
    "finish": (lambda queue, claim: queue.finish(claim, "other"), None, "done"),
    "fail": (lambda queue, claim: queue.fail(claim, "no"), "pending", "pending"),
    "release": (lambda queue, claim: queue.release(claim), "pending", "pending"),
    "cancel": (lambda queue, claim: queue.cancel(claim.task_id), True, "cancelled"),
}
SECONDS = {
    "finish": (lambda queue, claim: queue.finish(claim, 1), Fenced),
    "finish_and_claim": (lambda queue, claim: queue.finish_and_claim(claim, 1), Fenced),
    "finish_batch": (lambda queue, claim: [type(one.error) for one in queue.finish_batch([(claim, 1)])], [Fenced]),
    "renew": (lambda queue, claim: queue.renew(claim), Fenced),
    "resume": (lambda queue, claim: queue.resume(claim), Fenced),
    "fail": (lambda queue, claim: queue.fail(claim, "late", retryable=False), Fenced),
    "release": (lambda queue, claim: queue.release(claim), Fenced),
}


@pytest.mark.parametrize("first", ENDS)
@pytest.mark.parametrize("second", SECONDS)
def test_two_ends_of_one_claim(queue, other, claim, race, first, second):
    """The first one ends the claim; the second waits, and is refused."""
    (end, answer, state), (call, refusal) = ENDS[first], SECONDS[second]
    assert race(lambda methods: end(methods, claim), lambda: call(other, claim)) == (answer, refusal)
    assert queue.task(claim.task_id).state == state
    assert len(queue.replies()) == (state != "pending")


@pytest.mark.parametrize("first", ["finish", "cancel"])
def test_a_cancel_that_comes_too_late(queue, other, claim, race, first):
    """A cancel that waited for a task that ended meanwhile says that it did nothing."""
    end, _, state = ENDS[first]
    _, cancelled = race(lambda methods: end(methods, claim), lambda: other.cancel(claim.task_id))
    assert (cancelled, queue.task(claim.task_id).state) == (False, state)


def test_the_second_wins_if_the_first_rolls_back(queue, other, claim, race):
    """What waited for a transaction that was rolled back finds the task as it was."""
    _, answer = race(lambda methods: methods.cancel(claim.task_id), lambda: other.finish(claim, 1), commit=False)
    assert (answer, queue.task(claim.task_id).state) == (None, "done")


def test_finish_again_while_the_first_is_not_committed(queue, other, claim, race):
    """The same result from the same claim is harmless, also while the first COMMIT is on its way (5.2)."""
    assert race(lambda methods: methods.finish(claim, 1), lambda: other.finish(claim, 1)) == (None, None)
    assert len(queue.replies()) == 1


def test_resume_against_a_claim(queue, other, clock, claim, race):
    """After the lease, the task belongs to whoever comes first: the old worker, or the next one."""
    clock.advance(LEASE_SECONDS)
    resumed, second = race(lambda methods: methods.resume(claim), lambda: other.claim("second"))
    assert (resumed.fence, second) == (2, None)
    clock.advance(LEASE_SECONDS)
    second, late = race(lambda methods: methods.claim("second"), lambda: other.resume(resumed))
    assert (second.fence, late) == (3, Fenced)


def test_purge_against_a_retry(queue, other, clock, race):
    """A task that is being retried is not deleted. One that was deleted cannot be retried."""
    task_id = send(queue)
    queue.cancel(task_id)
    clock.advance(2_592_000)
    retried, deleted = race(lambda methods: methods.retry(task_id), other.purge)
    assert (retried.duplicate, deleted, queue.task(task_id).state) == (False, 0, "cancelled")


def test_a_late_worker_against_the_next_claim(queue, other, clock, claim, race):
    """After the lease, the task belongs to whoever claims it next; the late worker changes nothing."""
    clock.advance(LEASE_SECONDS)
    second, late = race(lambda methods: methods.claim("second"), lambda: other.finish(claim, 1))
    assert (second.task_id, second.fence, late) == (claim.task_id, 2, Fenced)
    assert (queue.task(claim.task_id).owner, queue.replies()) == ("second", [])


@pytest.mark.parametrize("method", ["claim", "reconcile"])
@pytest.mark.parametrize("end", ["finish", "renew"])
def test_just_in_time(queue, other, clock, claim, race, end, method):
    """Whoever finds an expired lease looks again after the lock: its owner may have been in time."""
    clock.advance(LEASE_SECONDS - 1)

    def in_time(methods):
        answer = methods.finish(claim, 1) if end == "finish" else methods.renew(claim)
        clock.advance(1)
        return answer

    _, answer = race(in_time, lambda: other.claim("second") if method == "claim" else other.reconcile().tasks)
    assert not answer
    task = queue.task(claim.task_id)
    assert (task.state, task.owner, task.fence) == ("done" if end == "finish" else "running", "first", 1)
    assert other.claim("second") is None


def test_an_overdue_task_that_is_locked_stops_nobody(queue, other, clock, claim, race):
    """While one overdue task is locked, all others are claimed as usual."""
    task_id = send(queue, "next")
    clock.advance(LEASE_SECONDS)
    _, second = race(lambda methods: methods.cancel(claim.task_id), lambda: other.claim("second"))
    assert second.task_id == task_id


WAITING = {
    "renew": lambda queue, claim: queue.renew(claim),
    "finish": lambda queue, claim: queue.finish(claim, 1),
    "fail": lambda queue, claim: queue.fail(claim, "no"),
    "release": lambda queue, claim: queue.release(claim),
}
WAITING_REPLIES = {
    "renew_reply": lambda queue, delivery: queue.renew_reply(delivery),
    "settle": lambda queue, delivery: queue.settle(delivery, delivered=True),
}


@pytest.mark.parametrize("method", [*WAITING, *WAITING_REPLIES])
def test_4_1_the_time_after_the_wait_decides(open_queue, engine, rival, method):
    """A lease that ends while its owner waits for a lock has ended. This needs the database's own clock."""
    queue = open_queue(clock=None, **{"delivery_lease_seconds" if method in WAITING_REPLIES else "lease_seconds": 0.5})
    send(queue, deadline=4e9)
    held = queue.claim("first")
    call = {**WAITING, **WAITING_REPLIES}[method]
    if method in WAITING_REPLIES:
        queue.finish(held, 1)
        held = queue.claim_reply("first")
    with engine.connect() as connection, connection.begin() as transaction:
        for table in ("tasks", "outbox"):
            connection.exec_driver_sql(f"UPDATE {table} SET number = number")
        future = rival.start(lambda: call(queue, held))
        while time.time() <= held.lease_until:
            time.sleep(0.01)
        transaction.rollback()
    assert future.result(PATIENCE_SECONDS) is Fenced


@pytest.mark.parametrize("method", ["receive", "receive_all"])
@pytest.mark.parametrize("commit", [True, False])
def test_two_receives_of_one_message(queue, other, race, method, commit):
    """The second waits for the first: it is a duplicate if that one commits, else it is stored itself."""

    def receive(methods):
        if method == "receive":
            return methods.receive(envelope(), AUTH)
        return methods.receive_all([envelope("before"), envelope()], AUTH)[1]

    first, second = race(receive, lambda: receive(other), commit=commit)
    assert (second.task_id, second.duplicate) == (first.task_id, commit)
    assert queue.counts().received == (1 if method == "receive" else 2)


def test_two_receives_with_different_content(queue, other, race):
    """The second is a collision, and what is stored is what was acknowledged."""
    _, second = race(
        lambda methods: methods.receive(envelope(), AUTH), lambda: other.receive(envelope(payload={"n": 2}), AUTH)
    )
    assert (second, queue.claim("w").payload) == (PayloadCollision, {"n": 1})


def test_batches_in_opposite_orders(queue, other, rival):
    """Two batches with the same messages or claims, one backwards: both succeed, and each item counts once."""
    messages = [envelope(f"m-{number}") for number in range(30)]
    one, two = rival.at_once(lambda: queue.receive_all(messages, AUTH), lambda: other.receive_all(messages[::-1], AUTH))
    assert [first.duplicate + second.duplicate for first, second in zip(one, two[::-1], strict=True)] == [1] * 30
    items = [(claim, claim.task_id) for claim in queue.claim_batch("w", 30)]
    one, two = rival.at_once(lambda: queue.finish_batch(items), lambda: other.finish_batch(items[::-1]))
    assert all(verdict.ok for verdict in [*one, *two])
    assert (queue.counts().ended["done"], queue.counts().delivery["pending"]) == (30, 30)


def test_two_deliveries(queue, other, clock, delivery, race):
    """A reply is claimed once; of two outcomes of one delivery, the first counts."""
    assert other.claim_reply("second") is None
    first, second = race(
        lambda methods: methods.settle(delivery, delivered=False, error="no"),
        lambda: other.settle(delivery, delivered=True),
    )
    assert (first, second) == ("pending", Fenced)
    clock.advance(LEASE_SECONDS)
    first, second = race(lambda methods: methods.claim_reply("first"), lambda: other.claim_reply("second"))
    assert (first.fence, second, queue.replies()[0].owner) == (2, None, "first")


def test_a_late_dispatcher_against_the_next(queue, other, clock, delivery, race):
    """After its lease, a dispatcher cannot store an outcome any more."""
    clock.advance(LEASE_SECONDS)
    second, late = race(lambda methods: methods.claim_reply("second"), lambda: other.settle(delivery, delivered=True))
    assert (second.fence, late, queue.replies()[0].state) == (2, Fenced, "sending")


@pytest.mark.parametrize(
    ("payload", "fails", "duplicate", "applied"),
    [
        ("{}", False, True, ["first"]),
        ('{"a":1}', False, PayloadCollision, ["first"]),
        ("{}", True, False, ["first", "second"]),
    ],
    ids=["same reply", "other content", "first fails"],
)
def test_two_receivers(database_url, receiver, rival, payload, fails, duplicate, applied):
    """While one call applies the effect of a reply, another call with the same reply waits for the outcome."""
    calls, started = [], []
    with Receiver.open(database_url) as other:

        def apply(connection, reply_id, text):
            calls.append("first")
            started.append(rival.start(lambda: other.accept("reply:1", payload, lambda *_: calls.append("second"))))
            if fails:
                raise KeyError

        with contextlib.suppress(KeyError):
            receiver.accept("reply:1", "{}", apply)
        answer = started[0].result(PATIENCE_SECONDS)
    assert (getattr(answer, "duplicate", answer), calls) == (duplicate, applied)
    assert receiver.effect_count() == 1
