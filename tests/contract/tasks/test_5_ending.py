"""Section 5 of the contract: the ways in which a task ends, or is given back."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from recovery import AuthContext, Fenced, InvalidEnvelope, NotFound, StatementFailed, Unauthorized, WrongState
from tests.plugins.queues import AUTH, BACKOFF_SECONDS, also_async, envelope

RESULTS: list[Any] = [None, 0, 1.5, "", "é\0", [], {"b": 1, "a": [True]}, "x" * 100_000]


@also_async
def test_5_1_finish_stores_state_result_and_reply(queue, clock, claimed):
    """Any JSON value can be a result, also None; the reply has it too."""
    for number, result in enumerate(RESULTS):
        claim = claimed(f"m-{number}")
        queue.finish(claim, result)
        task = queue.task(claim.task_id)
        assert (task.state, task.result, task.reason, task.ended_at) == ("done", result, None, clock.now)
    assert [json.loads(reply.payload)["result"] for reply in queue.replies()] == RESULTS


def test_5_1_all_or_nothing(queue, claimed, refuse, unchanged):
    """If the reply cannot be stored, the task does not end either, in whatever way it was to end."""
    claim = claimed()
    refuse("INSERT", "outbox", "1 = 1")
    for end in (
        lambda: queue.finish(claim, 1),
        lambda: queue.finish_batch([(claim, 1)]),
        lambda: queue.fail(claim, "no", retryable=False),
        lambda: queue.cancel(claim.task_id),
    ):
        with unchanged(), pytest.raises(StatementFailed):
            end()


def test_5_1_a_bad_result_leaves_the_claim_valid(queue, claimed, unchanged):
    """A result that is not JSON is refused, and the worker may finish with another one."""
    claim = claimed()
    with unchanged():
        for result in (float("nan"), 10**400, object(), "\ud800", (1,), {1: 2}):
            with pytest.raises(InvalidEnvelope, match="result"):
                queue.finish(claim, {"deep": [result]})
    queue.finish(claim, "fine")


@also_async
def test_5_2_finish_again_is_harmless(queue, clock, claimed, unchanged):
    """The same claim with the same result again changes nothing and raises nothing, however late."""
    claim = claimed()
    queue.finish(claim, {"a": 1, "b": [None]})
    clock.advance(5000)
    with unchanged():
        queue.finish(claim, {"b": [None], "a": 1})
        for other in ({"a": 1.0, "b": [None]}, {"a": 1}, None):
            with pytest.raises(Fenced):
                queue.finish(claim, other)


def test_5_2_only_for_the_claim_that_finished(queue, clock, claimed, unchanged):
    """An earlier claim, or one of another task, does not pass for the one that finished."""
    first = claimed()
    queue.fail(first, "no")
    clock.advance(BACKOFF_SECONDS)
    second = queue.claim("w", ("only m-1",))
    queue.finish(second, 1)
    with unchanged(), pytest.raises(Fenced):
        queue.finish(first, 1)


@also_async
def test_5_4_fail_tries_again_after_the_backoff(queue, clock, claimed):
    """A failed attempt is followed by another one after the backoff, until none is left."""
    claim = claimed(max_attempts=2)
    assert queue.fail(claim, "first") == "pending"
    task = queue.task(claim.task_id)
    assert (task.state, task.last_error, task.available_at) == ("pending", "first", 1000 + BACKOFF_SECONDS)
    clock.advance(BACKOFF_SECONDS - 0.001)
    assert queue.claim("w", ("only m-1",)) is None
    clock.advance(0.001)
    assert queue.fail(queue.claim("w", ("only m-1",)), "second") == "failed"
    assert queue.task(claim.task_id).reason == "second"


def test_5_4_not_retryable(queue, claimed):
    """`retryable=False` ends the task, whatever attempts are left."""
    claim = claimed()
    assert queue.fail(claim, "never", retryable=False) == "failed"
    assert (queue.task(claim.task_id).state, queue.task(claim.task_id).reason) == ("failed", "never")


def test_5_4_no_time_for_another_attempt(queue, claimed):
    """If the backoff would not end before the deadline, the task has failed, with the reason of the attempt."""
    assert queue.fail(claimed("in time", deadline=1000 + BACKOFF_SECONDS + 0.1), "no") == "pending"
    late = claimed("late", deadline=1000 + BACKOFF_SECONDS)
    assert queue.fail(late, "no") == "failed"
    assert queue.task(late.task_id).reason.startswith("no; the next attempt would start after the deadline")


@also_async
def test_5_5_release(queue, claimed):
    """A released task is claimable at once, and the attempt does not count, however often."""
    claim = claimed(max_attempts=2)
    for number in range(2, 6):
        assert queue.release(claim) == "pending"
        claim = queue.claim("v", ("only m-1",))
        assert (claim.fence, claim.attempt) == (number, 1)


@also_async
def test_5_5_a_handler_that_must_not_run_twice(queue, claimed):
    """A released task that may run only once has failed, unless its handler never began."""
    claim = claimed(max_attempts=1)
    assert queue.release(claim, began=False) == "pending"
    assert queue.release(queue.claim("w", ("only m-1",))) == "failed"
    assert queue.task(claim.task_id).reason == "attempts exhausted"


def test_6_5_who_acts(queue, open_queue):
    """Whoever acts is recorded: a name that is given, else the principal of the queue."""
    mine = open_queue(principal="me")
    first, second = (queue.receive(envelope(name), AUTH).task_id for name in ("m-1", "m-2"))
    mine.cancel(first)
    mine.cancel(second, by="you", why="enough")
    queue.retry(first)
    mine.retry(second)

    def who(task_id):
        return [step.owner for step in queue.explain(task_id).timeline if step.to_state in ("cancelled", "retried")]

    assert [who(first), who(second)] == [["me", None], ["you", "me"]]
    for method in (queue.cancel, queue.retry, queue.replay):
        with pytest.raises(InvalidEnvelope, match="by"):
            method(first, by="")


@also_async
def test_6_6_a_gateway_acts_for_others(open_queue, queue, unchanged):
    """The sender may act on its task, and so may an operator. The recipient may wait and replay, a stranger nothing."""
    mine = open_queue(operators={"boss"})
    task_id = queue.receive(envelope(reply_to="agent-b", max_attempts=1), AUTH).task_id
    queue.fail(queue.claim("w"), "no")
    queue.settle(queue.claim_reply("d"), delivered=False, permanent=True)
    sender, recipient, boss, stranger = map(AuthContext, ("agent-a", "agent-b", "boss", "stranger"))
    calls = {
        "wait": lambda by: mine.wait(task_id, 0, by=by),
        "replay": lambda by: mine.replay(f"reply:{task_id}", by=by),
        "retry": lambda by: mine.retry(task_id, by=by),
        "cancel": lambda by: mine.cancel(task_id, by=by),
    }
    with unchanged():
        for call in calls.values():
            with pytest.raises(Unauthorized):
                call(stranger)
        for name in ("retry", "cancel"):
            with pytest.raises(Unauthorized):
                calls[name](recipient)
        with pytest.raises(Unauthorized):
            mine.cancel("unknown", by=stranger)
        assert [calls["wait"](by).state for by in (sender, recipient, boss)] == ["failed"] * 3
    calls["replay"](recipient)
    calls["retry"](sender)
    assert calls["cancel"](boss)
    assert queue.explain(queue.tasks(limit=1)[0].task_id).timeline[-2].owner == "boss"


@also_async
def test_5_6_cancel(queue, clock, claimed, unchanged):
    """`cancel` says whether it ended the task; it is too late for one that ended or whose deadline has passed."""
    waiting = queue.receive(envelope("waiting"), AUTH).task_id
    running = claimed()
    assert [queue.cancel(waiting), queue.cancel(running.task_id)] == [True, True]
    with unchanged():
        for task_id in (waiting, running.task_id, "unknown", "", "a\0", "\ud800", "x" * 1000, None, 7):
            assert queue.cancel(task_id) is False
    late = claimed("late", deadline=1005.0)
    clock.advance(5)
    assert queue.cancel(late.task_id) is False
    assert (queue.task(late.task_id).state, queue.task(late.task_id).reason) == ("expired", "deadline reached")


class Unprintable(Exception):
    """An error whose text cannot be had."""

    def __str__(self) -> str:
        raise RuntimeError("no text")


REASONS = [
    ("é" * 5000, "é" * 1024),
    ("x" + "🙂" * 5000, "x" + "🙂" * 511),
    ("a\0b", "a\\x00b"),
    ("a\ud800b", "a\\ud800b"),
    (ValueError("no"), "no"),
    (None, "None"),
    (Unprintable(), "<unprintable Unprintable>"),
]


@pytest.mark.parametrize(("reason", "stored"), REASONS, ids=lambda value: repr(value)[:12])
def test_5_7_a_reason_is_never_refused(queue, claimed, reason, stored):
    """A reason is cut to 2 KiB at a whole character, and what cannot be stored is escaped."""
    claim = claimed()
    queue.fail(claim, reason, retryable=False)
    assert queue.task(claim.task_id).reason == stored
    queue.settle(queue.claim_reply("d"), delivered=False, error=reason, permanent=True)
    assert queue.replies()[0].last_error == (stored if reason is not None else "no reason given")


def end_as(queue, state, message_id="m-1"):
    """A task that has ended in this state."""
    task_id = queue.receive(envelope(message_id, max_attempts=1, priority=4, payload={"n": 7}), AUTH).task_id
    if state == "cancelled":
        queue.cancel(task_id)
    elif state == "done":
        queue.finish(queue.claim("w"), 1)
    elif state == "failed":
        queue.fail(queue.claim("w"), "no")
    return task_id


@also_async
def test_5_9_wait_follows_the_retries(queue):
    """It returns the latest retry as soon as that has ended."""
    first = end_as(queue, "failed")
    assert queue.wait(first, 0).state == "failed"
    second = queue.retry(first).task_id
    with pytest.raises(TimeoutError):
        queue.wait(first, 0)
    queue.finish(queue.claim("w"), 5)
    task = queue.wait(first, 0)
    assert (task.task_id, task.state, task.result) == (second, "done", 5)


@also_async
@pytest.mark.parametrize("state", ["failed", "cancelled"])
def test_5_8_retry_does_the_work_again(queue, state):
    """A new task has everything of the old one, and can be claimed at once. The two are linked."""
    old = end_as(queue, state)
    ack = queue.retry(old, by="me", why="the key was wrong", expires_in=50)
    assert (ack.ack, ack.duplicate) == ("stored", False)
    claim = queue.claim("w2")
    assert (claim.task_id, claim.payload, claim.deadline) == (ack.task_id, {"n": 7}, 1050.0)
    new, before = queue.task(ack.task_id), queue.task(old)
    assert (new.retry_of, before.retried_as, before.state) == (old, ack.task_id, state)
    assert (new.message_id, new.priority, new.max_attempts) == (before.message_id, 4, 1)
    assert queue.tasks(message_id=before.message_id) == [new, before]
    assert queue.tasks(message_id=old[:4]) == []
    last = queue.explain(old).timeline[-2]
    assert (last.from_state, last.to_state, last.owner, last.reason) == (state, "retried", "me", "the key was wrong")


def test_5_8_what_cannot_be_retried(queue, unchanged):
    """A task that is done or unknown, and a deadline that is out of bounds."""
    done = end_as(queue, "done")
    failed = end_as(queue, "failed", "m-2")
    with unchanged():
        with pytest.raises(WrongState):
            queue.retry(done)
        with pytest.raises(NotFound):
            queue.retry("0" * 64)
        for expires_in in (0, 31_622_401, "x"):
            with pytest.raises(InvalidEnvelope, match="expires_in"):
                queue.retry(failed, expires_in=expires_in)


def test_5_9_the_latest_retry_counts(queue):
    """`retry` and `cancel` act on the latest retry, also when they get the first task."""
    first = end_as(queue, "failed")
    second = queue.retry(first).task_id
    assert (queue.retry(first).task_id, queue.retry(second).duplicate) == (second, True)
    assert queue.cancel(first, by="me", why="enough")
    assert queue.task(second).reason == "enough"
    third = queue.retry(first).task_id
    assert third not in (first, second)
    queue.finish(queue.claim("w"), 1)
    with pytest.raises(WrongState):
        queue.retry(first)
    assert not queue.cancel(first)


def test_5_9_one_of_two_retries_wins(queue):
    """Two callers retry at the same time: there is one new task."""
    failed = end_as(queue, "failed")
    with ThreadPoolExecutor(8) as pool:
        acks = list(pool.map(lambda _: queue.retry(failed), range(8)))
    assert len({ack.task_id for ack in acks}) == 1
    assert [ack.duplicate for ack in acks].count(False) == 1
