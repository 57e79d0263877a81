"""Section 4 of the contract: when a claim is valid, and how long.

What a worker process does (4.8) is tested in tests/cli.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

import pytest

from recovery import Fenced, InvalidEnvelope
from tests.plugins.queues import LEASE_SECONDS, also_async


def finish_in_a_batch(queue, claim):
    """Finish one claim with `finish_batch`, and raise what its verdict says."""
    (verdict,) = queue.finish_batch([(claim, 1)])
    if verdict.error:
        raise verdict.error


METHODS = {
    "renew": lambda queue, claim: queue.renew(claim),
    "finish": lambda queue, claim: queue.finish(claim, 1),
    "finish_batch": finish_in_a_batch,
    "fail": lambda queue, claim: queue.fail(claim, "no"),
    "release": lambda queue, claim: queue.release(claim),
}
EVENTS = {
    "lease ended": lambda queue, clock, claim: clock.advance(LEASE_SECONDS),
    "deadline passed": lambda queue, clock, claim: clock.advance(5),
    "claimed again": lambda queue, clock, claim: (clock.advance(LEASE_SECONDS), queue.claim("w", ("only m-1",))),
    "cancelled": lambda queue, clock, claim: queue.cancel(claim.task_id),
    "failed": lambda queue, clock, claim: queue.fail(claim, "no", retryable=False),
    "given back": lambda queue, clock, claim: queue.release(claim),
    "done with another result": lambda queue, clock, claim: queue.finish(claim, 2),
}
FORGERIES: list[dict[str, Any]] = [
    {"owner": "v"}, {"owner": "W"}, {"owner": None}, {"fence": 2}, {"fence": 0},
    {"fence": "1"}, {"fence": None}, {"fence": 2**80}, {"task_id": "unknown"}, {"task_id": "a\0"}, {"task_id": None},
]  # fmt: skip
methods = pytest.mark.parametrize("method", METHODS)


@pytest.mark.slow
@methods
@pytest.mark.parametrize("event", EVENTS)
def test_4_1_an_invalid_claim_changes_nothing(queue, clock, claimed, unchanged, method, event):
    """Every method that takes a claim raises Fenced once it is invalid, even if nobody else has claimed the task."""
    claim = claimed(deadline=1005.0 if event == "deadline passed" else 2000.0)
    EVENTS[event](queue, clock, claim)
    with unchanged(may_stop=True), pytest.raises(Fenced) as caught:
        METHODS[method](queue, claim)
    assert (caught.value.identity, caught.value.fence) == (claim.task_id, 1)


@methods
def test_4_1_only_its_own_owner_and_fence(queue, claimed, unchanged, method):
    """A claim with another owner, fence or task id is refused, whatever type these have."""
    claim = claimed()
    with unchanged():
        for change in FORGERIES:
            with pytest.raises(Fenced):
                METHODS[method](queue, dataclasses.replace(claim, **change))
        for wrong in (None, "claim", claim.task_id, dataclasses.astuple(claim)):
            with pytest.raises(InvalidEnvelope):
                METHODS[method](queue, wrong)
    METHODS[method](queue, claim)


@methods
def test_4_1_valid_until_the_last_moment(queue, clock, claimed, method):
    """A claim is valid until just before its lease ends, and just before the deadline."""
    for number, deadline in enumerate([2000.0, clock.now + 2 * LEASE_SECONDS]):
        claim = claimed(f"m-{number}", deadline=deadline)
        clock.advance(LEASE_SECONDS - 0.001)
        METHODS[method](queue, claim)


@also_async
def test_4_2_renew(queue, clock, claimed, unchanged):
    """`renew` starts a new lease now; the fence, the attempt and everything else stay the same."""
    claim = claimed(payload={"a": 1})
    clock.advance(9)
    renewed = queue.renew(claim)
    assert renewed == dataclasses.replace(claim, lease_until=1019.0)
    assert queue.task(claim.task_id).lease_until == 1019.0
    clock.advance(9)
    with unchanged():
        assert queue.claim("v", ("only m-1",)) is None
    queue.finish(claim, 1)  # The first claim is as good as the renewed one: they have the same fence.


def test_4_2_a_lease_never_moves_the_deadline(queue, clock, claimed):
    """Renewing does not help against the deadline."""
    claim = claimed(deadline=1015.0)
    clock.advance(9)
    claim = queue.renew(claim)
    assert (claim.lease_until, claim.deadline) == (1019.0, 1015.0)
    clock.advance(6)
    with pytest.raises(Fenced):
        queue.renew(claim)


@also_async
def test_4_3_resume(queue, clock, claimed):
    """A claim is renewed after its lease has ended, with a higher fence and the same attempt. It may be repeated."""
    first = claimed(max_attempts=1)
    clock.advance(LEASE_SECONDS + 50)
    second = queue.resume(first)
    assert (second.fence, second.attempt, second.lease_until) == (2, 1, clock.now + LEASE_SECONDS)
    third = queue.resume(first)
    for invalid in (first, second):
        with pytest.raises(Fenced):
            queue.finish(invalid, 1)
    queue.finish(third, 1)
    steps = queue.explain(first.task_id).timeline
    assert [(step.to_state, step.fence, step.reason) for step in steps if step.subject == "task"] == [
        ("pending", 0, None),
        ("running", 1, None),
        ("pending", 1, "lease expired"),
        ("running", 2, "resumed"),
        ("running", 3, "resumed"),
        ("done", 3, None),
    ]


def test_4_3_resume_after_somebody_noticed(queue, clock, claimed):
    """The task was pending again, but nobody had claimed it. This may happen again and again."""
    claim = claimed(max_attempts=2)
    for _ in range(3):
        clock.advance(LEASE_SECONDS)
        assert queue.reconcile().tasks == 1
        claim = queue.resume(claim)
    assert claim.attempt == queue.task(claim.task_id).attempts == 1
    queue.finish(claim, 1)


TAKEN: dict[str, Callable[..., Any]] = {
    "claimed by another": lambda queue, clock, claim: (clock.advance(LEASE_SECONDS), queue.claim("v", ("only m-1",))),
    "claimed again": lambda queue, clock, claim: (clock.advance(LEASE_SECONDS), queue.claim("w", ("only m-1",))),
    "failed attempt": lambda queue, clock, claim: queue.fail(claim, "no"),
    "released": lambda queue, clock, claim: queue.release(claim),
    "released and claimed again": lambda queue, clock, claim: (queue.release(claim), queue.claim("w", ("only m-1",))),
    "done": lambda queue, clock, claim: queue.finish(claim, 1),
    "cancelled": lambda queue, clock, claim: queue.cancel(claim.task_id),
    "deadline passed": lambda queue, clock, claim: clock.advance(1000),
    "restored": lambda queue, clock, claim: queue.restored(),
    "other owner": lambda queue, clock, claim: None,
}


@pytest.mark.parametrize("event", TAKEN)
def test_4_4_when_a_claim_cannot_be_resumed(queue, clock, claimed, unchanged, event):
    """It raises Fenced, and nothing is changed."""
    claim = claimed()
    TAKEN[event](queue, clock, claim)
    if event == "other owner":
        claim = dataclasses.replace(claim, owner="v")
    with unchanged(), pytest.raises(Fenced):
        queue.resume(claim)


def test_4_4_the_last_attempt(queue, clock, claimed, unchanged):
    """It can be resumed until somebody has stored that the task has failed."""
    claim = claimed(max_attempts=1)
    clock.advance(LEASE_SECONDS)
    claim = queue.resume(claim)
    clock.advance(LEASE_SECONDS)
    queue.reconcile()
    with unchanged(), pytest.raises(Fenced, match="failed"):
        queue.resume(claim)
