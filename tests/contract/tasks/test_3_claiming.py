"""Section 3 of the contract: the states of a task, and who gets which task when."""

from __future__ import annotations

from typing import Any

import pytest
import sqlalchemy as sa

from recovery import Claim, Fenced, InvalidEnvelope
from tests.plugins.queues import AUTH, LEASE_SECONDS, also_async, envelope


def send(queue, message_id="m-1", /, **changes):
    """Store a message and return its task id."""
    return queue.receive(envelope(message_id, **changes), AUTH).task_id


def task_ids(claims):
    """The task of each claim."""
    return [claim.task_id for claim in claims]


def lose_the_lease(queue, clock, claim):
    """Let the lease end, and let a claim notice it."""
    clock.advance(LEASE_SECONDS)
    queue.claim("other", ("nothing here",))


def pass_the_deadline(queue, clock, claim):
    """Let the deadline pass, and let a claim notice it."""
    clock.advance(1000)
    queue.claim("other", ("nothing here",))


ENDINGS = {
    "finish": (lambda queue, clock, claim: queue.finish(claim, 1), "done", None),
    "cancel": (lambda queue, clock, claim: queue.cancel(claim.task_id), "cancelled", "cancelled by scheduler"),
    "fail": (lambda queue, clock, claim: queue.fail(claim, "no"), "pending", None),
    "release": (lambda queue, clock, claim: queue.release(claim), "pending", None),
    "lease ended": (lose_the_lease, "pending", None),
    "deadline passed": (pass_the_deadline, "expired", "deadline reached"),
}


@pytest.mark.parametrize("name", ENDINGS)
def test_3_1_what_follows_running(queue, clock, claimed, name):
    """Each event gives a running task the state and the reason of the table."""
    act, state, reason = ENDINGS[name]
    claim = claimed()
    assert queue.task(claim.task_id).state == "running"
    act(queue, clock, claim)
    task = queue.task(claim.task_id)
    assert (task.state, task.reason) == (state, reason)
    assert [reply.status for reply in queue.replies()] == ([] if state == "pending" else [state])


@pytest.mark.parametrize(
    ("name", "reason"),
    [("fail", "no"), ("release", "attempts exhausted"), ("lease ended", "attempts exhausted")],
)
def test_3_1_the_last_attempt(queue, clock, claimed, name, reason):
    """What would make a task pending makes it failed if no attempts are left."""
    claim = claimed(max_attempts=1)
    ENDINGS[name][0](queue, clock, claim)
    task = queue.task(claim.task_id)
    assert (task.state, task.reason, task.ended_at) == ("failed", reason, clock.now)


@pytest.mark.parametrize("name", ["cancel", "deadline passed"])
def test_3_1_what_follows_pending(queue, clock, name):
    """A task that nobody has claimed is cancelled, or expires."""
    task_id = send(queue)
    act, state, reason = ENDINGS[name]
    act(queue, clock, Claim(task_id, "w", 1, 1, {}, 0.0, 0.0))
    assert (queue.task(task_id).state, queue.task(task_id).reason) == (state, reason)


@pytest.mark.parametrize("ending", ["finish", "cancel", "lease ended", "deadline passed"])
def test_3_1_ended_is_for_good(queue, clock, claimed, unchanged, ending):
    """Nothing changes a task that has ended, neither its old claim nor time."""
    claim = claimed(max_attempts=1)
    ENDINGS[ending][0](queue, clock, claim)
    clock.advance(5000)
    with unchanged(may_stop=True):
        assert queue.cancel(claim.task_id) is False
        assert queue.claim("w", ("default", "only m-1")) is None
        assert queue.reconcile().tasks == 0
        for call in (lambda: queue.renew(claim), lambda: queue.fail(claim, "x"), lambda: queue.release(claim)):
            with pytest.raises(Fenced):
                call()


@also_async
def test_3_2_claim_and_3_5_its_fields(queue, clock):
    """A claim tells all that a worker needs; without a claimable task there is none."""
    assert queue.claim("w") is None
    task_id = send(queue, payload={"a": [1]}, deadline=1500.5)
    clock.advance(1)
    claim = queue.claim("w")
    assert claim == Claim(task_id, "w", 1, 1, {"a": [1]}, 1011.0, 1500.5, "agent-a", "m-1", "default")
    assert (type(claim.lease_until), type(claim.deadline)) == (float, float)
    assert queue.claim("v") is None
    task = queue.task(task_id)
    assert (task.state, task.owner, task.fence, task.attempts, task.lease_until) == ("running", "w", 1, 1, 1011.0)


def test_3_2_queues_of_a_claim(queue, unchanged):
    """A claim names 1 to 32 queues in a tuple or list, and gets no task of another queue."""
    send(queue, "other", queue="mail", priority=9)
    with unchanged():
        assert queue.claim("w") is None
        assert queue.claim_batch("w", 9, ("Mail", "mail ")) == []
        refused: list[Any] = ["mail", (), [], None, {"mail"}, 5, tuple(map(str, range(33)))]
        for wrong in refused:
            with pytest.raises(InvalidEnvelope, match="queues"):
                queue.claim("w", wrong)
    assert queue.claim("w", ["mail", "mail", *map(str, range(30))]).task_id


@also_async
def test_3_3_order(queue, clock):
    """Over all named queues: priority, then `available_at`, then the order of receipt."""
    again = send(queue, "again", priority=5)
    queue.fail(queue.claim("w"), "later")  # claimable at 1002
    low = [send(queue, f"low-{name}", queue=name) for name in ("b", "a")]
    clock.advance(1)
    five = [send(queue, f"five-{name}", queue=name, priority=5) for name in ("a", "default", "b", "a-")]
    clock.advance(2)
    after = send(queue, "after", priority=5, queue="a")
    nine = send(queue, "nine", priority=9, queue="b")
    expected = [nine, *five[:3], again, after, *low]
    queues = ("a", "b", "default")
    assert task_ids(queue.claim_batch("w", 4, queues)) == expected[:4]
    assert [queue.claim("w", queues).task_id for _ in range(2)] == expected[4:6]
    assert task_ids(queue.claim_batch("w", 99, queues[::-1])) == expected[6:]


@pytest.mark.slow
def test_3_3_all_priorities(queue):
    """Ten priorities, from 9 down to 0; what is not claimable yet stands in nobody's way."""
    sent = {priority: send(queue, f"m-{priority}", priority=priority) for priority in (3, 0, 9, 7, 1, 4, 8, 2, 6, 5)}
    assert task_ids(queue.claim_batch("w", 10)) == [sent[priority] for priority in range(9, -1, -1)]
    for number in range(50):
        send(queue, f"waiting-{number}", priority=9)
    for claim in queue.claim_batch("w", 50):
        queue.fail(claim, "later")
    low = send(queue, "low")
    assert queue.claim("w").task_id == low


@also_async
def test_3_4_attempts_and_fences(queue, clock):
    """Each claim has a new lease, the next attempt and the next fence, whatever ended the claim before."""
    task_id = send(queue, max_attempts=10)
    between = [
        lambda claim: queue.fail(claim, "no"),
        lambda claim: clock.advance(LEASE_SECONDS),
        lambda claim: queue.fail(queue.renew(claim), "no"),
    ]
    for number, end in enumerate(between, start=1):
        claim = queue.claim("w")
        assert (claim.task_id, claim.fence, claim.attempt) == (task_id, number, number)
        assert claim.lease_until == clock.now + LEASE_SECONDS
        end(claim)
        clock.advance(2)
    assert queue.claim("w").fence == 4


def test_3_6_claim_updates_overdue_tasks(queue, clock):
    """Before it chooses, a claim takes back lost tasks and ends expired ones, of every queue."""
    lost = send(queue, "lost")
    spent = send(queue, "spent", queue="mail", max_attempts=1)
    both = send(queue, "both", queue="mail", deadline=1005.0)
    late = send(queue, "late", queue="other", deadline=1005.0)
    assert len(queue.claim_batch("w", 9, ("default", "mail"))) == 3
    clock.advance(LEASE_SECONDS)
    assert (queue.claim("v").task_id, queue.claim("v")) == (lost, None)
    assert [queue.task(task_id).state for task_id in (spent, both, late)] == ["failed", "expired", "expired"]


def test_3_6_claim_updates_at_most_100(queue, clock):
    """A claim does not pay for a long outage: it updates up to 100 tasks, and the next ones go on."""
    queue.receive_all([envelope(f"m-{number}", deadline=1005.0) for number in range(250)], AUTH)
    good = send(queue, "good")
    clock.advance(5)
    assert queue.claim("w").task_id == good
    assert queue.counts().ended["expired"] == 100
    queue.claim("w")
    assert queue.counts().ended["expired"] == 200


@also_async
def test_3_6_claim_works_while_an_update_fails(queue, clock, refuse):
    """A task that cannot be updated does not stop the others from being claimed."""
    damaged = send(queue, "damaged", deadline=1005.0, priority=7)
    good = send(queue, "good")
    refuse("UPDATE", "tasks", "NEW.priority = 7")
    clock.advance(5)
    assert (queue.claim("w").task_id, queue.claim("w")) == (good, None)
    assert queue.task(damaged).state == "pending"


@pytest.mark.slow
@also_async
def test_3_6_reconcile(queue, clock, refuse):
    """`reconcile` updates every overdue task and reply by itself, and names those that fail."""
    acks = queue.receive_all([envelope(f"m-{number}", deadline=1005.0) for number in range(120)], AUTH)
    lost = [send(queue, f"lost-{number}") for number in range(3)]
    damaged = send(queue, "damaged", priority=7)
    claims = queue.claim_batch("w", 4 + len(acks))
    assert set(task_ids(claims)) >= {damaged, *lost}
    refuse("UPDATE", "tasks", "NEW.priority = 7")
    clock.advance(LEASE_SECONDS)
    done = queue.reconcile()
    assert (done.tasks, done.replies) == (123, 0)
    assert [(row.subject, row.identity) for row in done.unsettled] == [("task", damaged)]
    assert {queue.task(task_id).state for task_id in lost} == {"pending"}
    for _ in range(2):
        assert queue.claim_reply("d")
    clock.advance(LEASE_SECONDS)
    assert queue.reconcile().replies == 2


@also_async
def test_3_7_batches(queue, clock, unchanged):
    """`claim_batch` returns at most `limit` claims; `finish_batch` gives each its own verdict."""
    sent = [send(queue, f"m-{number}") for number in range(5)]
    claims = queue.claim_batch("w", 4)
    assert task_ids(claims) == sent[:4]
    queue.cancel(sent[1])
    verdicts = queue.finish_batch([(claims[0], 1), (claims[1], 1), (claims[2], float("nan")), (claims[3], None)])
    assert [verdict.identity for verdict in verdicts] == sent[:4]
    assert [verdict.ok for verdict in verdicts] == [True, False, False, True]
    assert [type(verdict.error) for verdict in verdicts[1:3]] == [Fenced, InvalidEnvelope]
    states = [queue.task(task_id).state for task_id in sent]
    assert states == ["done", "cancelled", "running", "done", "pending"]
    with unchanged():
        again = queue.finish_batch([(claims[0], 1), (claims[0], 2), (claims[3], None)])
    assert [verdict.ok for verdict in again] == [True, False, True]


def test_3_7_limits(queue, claimed, unchanged):
    """A limit that is no number from 1 to 10,000, and more than 10,000 items, are refused."""
    claim = claimed()
    with unchanged():
        for limit in (0, -1, 10_001, True, 1.0, None):
            with pytest.raises(InvalidEnvelope, match="limit"):
                queue.claim_batch("w", limit)
        with pytest.raises(InvalidEnvelope):
            queue.finish_batch([(claim, 1)] * 10_001)


def test_3_7_a_crash_costs_each_task_an_attempt(queue, clock):
    """The tasks of a batch whose worker died are claimed again, with the next attempt."""
    queue.receive_all([envelope(f"m-{number}", max_attempts=2) for number in range(3)], AUTH)
    queue.claim_batch("dead", 3)
    clock.advance(LEASE_SECONDS)
    assert [claim.attempt for claim in queue.claim_batch("w", 9)] == [2, 2, 2]
    clock.advance(LEASE_SECONDS)
    assert queue.claim("w") is None
    assert queue.counts().ended["failed"] == 3


def test_3_7_has_open(queue, claimed):
    """A worker that is to stop when all is done can ask whether anything is open."""
    assert queue.has_open() is False
    claim = claimed()
    assert (queue.has_open(), queue.has_open(["default", "only m-1"])) == (False, True)
    queue.finish(claim, 1)
    assert queue.has_open(("only m-1",)) is False


@also_async
def test_3_8_a_payload_that_cannot_be_read(queue, engine):
    """The damaged task has failed, and the healthy ones are claimed. Reading the damaged one raises nothing."""
    broken, *healthy = [send(queue, f"m-{number}") for number in range(3)]
    with engine.begin() as connection:
        connection.execute(sa.text("UPDATE inbox SET payload = '{\"n\": ' WHERE message_id = 'm-0'"))
    assert task_ids([queue.claim("w"), queue.claim("w")]) == healthy
    assert queue.claim("w") is None
    task = queue.task(broken)
    assert (task.state, task.reason, task.attempts, task.payload) == ("failed", "payload cannot be read", 0, None)
    assert queue.explain(broken).task == task


@also_async
def test_3_9_a_paused_queue(queue, claimed):
    """No task of it is claimed until it goes on; running tasks and other queues are not touched."""
    running = claimed()
    task_id = send(queue, "code", queue="code")
    send(queue, "mail", queue="mail")
    queue.pause("code", by="me", why="the key is wrong")
    queue.pause("only m-1")
    assert queue.claim("w", ("code", "mail")).queue == "mail"
    assert queue.claim("w", ("code",)) is None
    assert "paused by me: the key is wrong" in queue.explain(task_id).next
    queue.finish(running, 1)
    assert (queue.unpause("code", by="me"), queue.unpause("code")) == (True, False)
    assert queue.claim("w", ("code",)).task_id == task_id


def test_3_2_a_deadline_passes_during_a_claim(own_queue, engine, clock):
    """A batch takes one statement for each priority, and the process may stand still between them."""
    late = own_queue.receive(envelope("late", priority=5, deadline=1_001.0), AUTH).task_id
    own_queue.receive(envelope("in time"), AUTH)
    sa.event.listen(engine, "after_cursor_execute", lambda *_: clock.advance(2), once=True)
    assert [claim.message_id for claim in own_queue.claim_batch("w", 10)] == ["in time"]
    assert own_queue.task(late).attempts == 0
