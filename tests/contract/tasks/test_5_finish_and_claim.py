"""`finish_and_claim` does both in one transaction, or neither."""

import pytest

from recovery import Busy, CommitUnknown, Fenced, InvalidEnvelope, Queue, TaskRepository
from tests.plugins.queues import AUTH, LEASE_SECONDS, SETTINGS, envelope
from tests.storage.commit_faults import at_commit, lose_answer

pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning")


@pytest.fixture
def first(queue):
    """The claim on the first of the tasks a, b and c."""
    queue.receive_all([envelope(name) for name in "abc"], AUTH)
    return queue.claim("w")


def states(queue):
    return [task.state for task in queue.tasks(newest=False)]


def test_5_14_it_finishes_and_claims_from_the_named_queues(queue, first):
    second = queue.finish_and_claim(first, 1)
    assert (second.message_id, second.owner, queue.task(first.task_id).result) == ("b", "w", 1)
    assert queue.finish_and_claim(second, 2, ["empty"]) is None
    assert states(queue) == ["done", "done", "pending"]
    assert len(queue.replies()) == 2


def test_5_14_a_repeat_needs_the_same_result_and_claims_another_task(queue, first, unchanged):
    queue.finish_and_claim(first, 1)
    with unchanged(), pytest.raises(Fenced, match="the task is done"):
        queue.finish_and_claim(first, 2)
    assert queue.finish_and_claim(first, 1).message_id == "c"


def test_5_14_a_call_that_raises_changes_nothing_although_the_caller_commits(queue, first, engine, clock, unchanged):
    with unchanged(), engine.begin() as connection:
        tasks = TaskRepository(connection, queue.settings)
        with pytest.raises(InvalidEnvelope, match="queues"):
            tasks.finish_and_claim(first, 1, "not a list")
        with pytest.raises(InvalidEnvelope, match="result"):
            tasks.finish_and_claim(first, object())
        clock.advance(LEASE_SECONDS)
        for queues in (["default"], "not a list"):
            with pytest.raises(Fenced):
                tasks.finish_and_claim(first, 1, queues)


def test_5_14_it_may_be_repeated_after_busy(open_queue, first, engine, unchanged):
    queue = open_queue(busy_seconds=0.1)
    with unchanged(), engine.begin() as connection:
        queue.on(connection).renew(first)
        with pytest.raises(Busy):
            queue.finish_and_claim(first, 1)
    assert queue.finish_and_claim(first, 1).message_id == "b"


def test_5_14_a_lost_answer_strands_the_new_claim_until_its_lease_expires(first, engine, clock):
    with Queue(engine, **SETTINGS, clock=clock) as queue:
        at_commit(engine, "after", lose_answer)
        with pytest.raises(CommitUnknown):
            queue.finish_and_claim(first, 1)
        queue.finish(first, 1)
        assert states(queue) == ["done", "running", "pending"]
        clock.advance(LEASE_SECONDS)
        assert {claim.message_id: claim.attempt for claim in queue.claim_batch("w", 3)} == {"b": 2, "c": 1}
