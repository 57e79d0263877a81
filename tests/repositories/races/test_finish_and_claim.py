"""`finish_and_claim` claims while it holds the locks of a finish (5.14).

The calls run in the caller's transaction, where nothing is repeated, so a deadlock would show as `Busy`.
"""

from functools import partial

import pytest

from recovery import Fenced, Message, TaskRepository
from tests.plugins.queues import LEASE_SECONDS
from tests.plugins.races import outcome
from tests.plugins.seeds import in_rounds
from tests.plugins.steps import started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def call(queue, plain_engine):
    """Calls a method of the repository in a transaction of its own, and returns its outcome."""

    def run(method, *arguments):
        with plain_engine.begin() as connection:
            return outcome(partial(method, TaskRepository(connection, queue.settings), *arguments))

    return run


@pytest.fixture
def finishing(call):
    """Returns a function that finishes the claim, and claims from the named queues or else from the claim's own."""
    return lambda claim, *queues: partial(call, TaskRepository.finish_and_claim, claim, 1, queues or [claim.queue])


def splits(payload, task):
    return task.call_all([Message("part", {}, max_attempts=1)] * 2)


def test_5_14_it_claims_the_task_of_a_send_whose_key_it_waited_for(queue, race, finishing):
    queue.send("default", {}, key="k")
    ack, claim = race(lambda methods: methods.send("default", {}, key="k"), finishing(queue.claim("w")))
    assert claim.task_id == ack.task_id


def test_5_14_it_waits_for_a_cancel_that_is_rolled_back(queue, race, finishing):
    first, second = queue.send_all([Message("default", {})] * 2)
    _, claim = race(lambda methods: methods.cancel(first.task_id), finishing(queue.claim("w")), commit=False)
    assert (queue.task(first.task_id).state, claim.task_id) == ("done", second.task_id)


@in_rounds
@pytest.mark.parametrize("keys", [(None, None), ("a", "b")], ids=["no keys", "keys"])
def test_5_14_two_loops_claim_each_task_once_and_in_order(queue, rival, finishing, keys, rounds):
    queue.send_all([Message("default", {"round": number}, key=key) for number in range(rounds + 1) for key in keys])
    claims = queue.claim_batch("w", 2)
    for number in range(1, rounds + 1):
        claims = rival.at_once(*map(finishing, claims))
        assert [(claim.payload["round"], claim.attempt) for claim in claims] == [(number, 1)] * 2
    assert queue.counts().ended["done"] == 2 * rounds


@in_rounds
def test_5_14_the_place_that_it_frees_under_a_limit_is_taken_once(queue, other, rival, finishing, rounds):
    queue.limit("default", running=1)
    queue.send_all([Message("default", {})] * (rounds + 2))
    claim = queue.claim("w")
    for _ in range(rounds):
        (claim,) = filter(None, rival.at_once(finishing(claim), partial(other.claim, "v")))
        assert queue.count_tasks(state="running") == 1


@in_rounds
def test_5_14_two_loops_share_the_one_start_of_a_rate(queue, rival, finishing, clock, rounds):
    queue.limit("limited", rate="1/minute")
    for _ in range(rounds):
        queue.send_all([Message("default", {}), Message("limited", {})] * 2)
        calls = [finishing(claim, "limited") for claim in queue.claim_batch("w", 2)]
        (claim,) = filter(None, rival.at_once(*calls))
        queue.finish(claim, 1)
        clock.advance(120)


@in_rounds
def test_5_14_the_last_of_two_calls_claims_their_workflow(queue, rival, finishing, rounds):
    for _ in range(rounds):
        task_id = started(queue, splits)
        calls = [finishing(claim, "request") for claim in queue.claim_batch("w", 2, ["part"])]
        assert [claim.task_id for claim in rival.at_once(*calls) if claim] == [task_id]


@in_rounds
def test_5_14_a_cancelled_workflow_leaves_no_call_open(queue, rival, call, finishing, rounds):
    """The cancel locks the calls before their workflow, and the loop has locked the workflow when it claims a call."""
    for _ in range(rounds):
        task_id = started(queue, splits)
        rival.at_once(finishing(queue.claim("w", ["part"])), partial(call, TaskRepository.cancel, task_id))
        assert not queue.has_open(["request", "part"])


@in_rounds
@pytest.mark.parametrize("key", [None, "k"])
def test_5_14_it_claims_only_if_it_beats_the_cancel(queue, rival, call, finishing, key, rounds):
    for _ in range(rounds):
        first, second = (ack.task_id for ack in queue.send_all([Message("default", {}, key=key)] * 2))
        claim, is_cancelled = rival.at_once(finishing(queue.claim("w")), partial(call, TaskRepository.cancel, first))
        assert (claim is Fenced) == is_cancelled
        expected = ["cancelled", "pending"] if is_cancelled else ["done", "running"]
        assert [queue.task(task_id).state for task_id in (first, second)] == expected
        queue.cancel(second) if is_cancelled else queue.finish(claim, 1)


@in_rounds
def test_5_14_an_expired_lease_is_taken_over_or_resumed(queue, rival, call, finishing, clock, rounds):
    for _ in range(rounds):
        queue.send_all([Message("default", {})] * 2)
        late = queue.claim("late")
        clock.advance(LEASE_SECONDS - 1)
        own = queue.claim("w")
        clock.advance(1)
        outcomes = rival.at_once(finishing(own), partial(call, TaskRepository.resume, late))
        (winner,) = (claim for claim in outcomes if claim not in (None, Fenced))
        queue.finish(winner, 1)
        assert not queue.has_open()


@in_rounds
def test_5_14_two_loops_end_the_expired_calls_of_each_others_workflow(queue, rival, finishing, clock, rounds):
    """Each has locked one workflow when its claim has to wake the other."""
    for _ in range(rounds):
        task_ids = [started(queue, splits) for _ in range(2)]
        claims = queue.claim_batch("w", 4, ["part"])
        clock.advance(LEASE_SECONDS - 1)
        calls = [finishing(queue.renew(claim)) for claim in claims[::2]]
        clock.advance(1)
        assert rival.at_once(*calls) == (None, None)
        assert queue.claim("w", ["part"]) is None  # A claim may leave an expired lease to the next one.
        assert [queue.task(task_id).state for task_id in task_ids] == ["pending"] * 2
        assert all(map(queue.cancel, task_ids))
