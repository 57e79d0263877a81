"""Many retries in one transaction."""

from recovery import NotFound, WrongState
from tests.plugins.queues import AUTH, envelope


def failed(queue, count):
    queue.receive_all([envelope(f"m-{count}-{number}", queue=f"q{count}") for number in range(count)], AUTH)
    claims = queue.claim_batch("w", count, [f"q{count}"])
    for number, claim in enumerate(claims):
        queue.checkpoint(claim, number)
        queue.fail(claim, "no", retryable=False)
    return [claim.task_id for claim in claims]


def test_5_9_each_task_of_a_batch_has_its_own_answer(queue):
    """A refusal stops no other task. Two ids of the same work create one retry, with its own checkpoint."""
    first, second = failed(queue, 2)
    again = queue.retry(second).task_id
    queue.cancel(again)
    done = queue.receive(envelope("done"), AUTH).task_id
    queue.finish(queue.claim("w"), 1)
    unknown, refused, *acks = queue.retry_batch(["unknown", done, first, second, again, first], "me", "fixed")
    assert (type(unknown), type(refused)) == (NotFound, WrongState)
    assert [ack.duplicate for ack in acks] == [False, False, True, True]
    assert [queue.task(ack.task_id).retry_of for ack in acks] == [first, again, again, first]
    claims = queue.claim_batch("w", 10, ["q2"])
    assert [(claim.task_id, claim.checkpoint) for claim in claims] == [(acks[0].task_id, 0), (acks[1].task_id, 1)]
    assert queue.retry_batch([]) == []


def test_5_9_a_larger_batch_needs_no_more_statements(statements, queue):
    counts = []
    for task_ids in [failed(queue, 2), failed(queue, 12)]:
        statements.clear()
        queue.retry_batch(task_ids)
        counts.append(len(statements))
    assert counts[0] >= counts[1] > 0
