"""Section 6 of the contract: tasks that follow from others."""

from __future__ import annotations

import json
from typing import Any

import pytest

from recovery import Fenced, InvalidEnvelope, Message, Misconfigured, PayloadCollision
from tests.plugins.queues import AUTH, LEASE_SECONDS, also_async, envelope


@pytest.fixture
def mine(open_queue):
    """A queue whose principal is `coder`."""
    return open_queue(principal="coder")


@also_async
def test_6_1_children(queue, mine, clock, claimed, unchanged):
    """A child has the parent's hops plus 1, whatever the message says, and belongs to the same chain."""
    claim = claimed(hops=1)
    child = queue.task(mine.send("review", {"n": 2}, message_id="c", parent=claim).task_id)
    other = queue.task(queue.receive(envelope("d", hops=3), AUTH, parent=claim).task_id)
    assert (child.hops, child.parent, child.root, child.reply_to) == (2, claim.task_id, claim.task_id, "coder")
    assert (other.hops, other.state) == (2, "pending")
    with unchanged():
        assert mine.send("review", {"n": 2}, message_id="c", parent=claim).duplicate
        with pytest.raises(PayloadCollision):
            mine.send("review", {"n": 2}, message_id="c")
    below = mine.claim("w", ["review"])
    last = queue.task(mine.send("review", {}, parent=below).task_id)
    assert (last.hops, last.parent, last.root) == (3, child.task_id, claim.task_id)
    assert queue.task(mine.send("review", {}, parent=below).task_id).state == "pending"
    clock.advance(LEASE_SECONDS)
    with unchanged(), pytest.raises(Fenced):
        mine.send("review", {}, parent=claim)


def test_6_1_the_hops_of_a_chain(open_queue):
    """Agents that send each other work for ever are stopped by `max_hops`."""
    queue = open_queue(principal="a", max_hops=4)
    states = [queue.task(queue.send("q", {}).task_id).state]
    while claim := queue.claim("w", ["q"]):
        states.append(queue.task(queue.send("q", {}, parent=claim).task_id).state)
        queue.finish(claim, 1)
    assert states == ["pending"] * 4 + ["hop_limit"]


def test_6_2_the_size_of_a_chain(open_queue, claimed):
    """When a chain has as many tasks as it may have, each further one ends on receipt, but no retry."""
    queue = open_queue(principal="a", chain_tasks_max=4)
    claim = claimed()
    ids = [queue.send("q", {}, parent=claim).task_id for _ in range(5)]
    assert [queue.task(task_id).state for task_id in ids] == ["pending"] * 3 + ["hop_limit"] * 2
    assert queue.task(ids[-1]).reason == "chain budget reached"
    queue.cancel(ids[0])
    assert queue.task(queue.retry(ids[0]).task_id).state == "pending"


@also_async
def test_5_3_and_6_3_and_6_4_messages_that_follow(queue, mine, claimed, unchanged):
    """They are stored with the result, or not at all, and again they change nothing."""
    claim = claimed(reply_to="agent-b")
    then = [Message("review", {"n": 1}), Message("mail", {"n": 2}, reply_to="me", priority=5)]
    with unchanged():
        with pytest.raises(InvalidEnvelope, match="priority"):
            mine.finish(claim, "fine", then=[*then, Message("mail", {}, priority=99)])
        with pytest.raises(Misconfigured, match="principal"):
            queue.finish(claim, "fine", then=then)
        with pytest.raises(InvalidEnvelope, match="then"):
            mine.finish(claim, "fine", then=then * 51)
    mine.finish(claim, "fine", then=then)
    with unchanged():
        mine.finish(claim, "fine", then=then)
        for other in ([], then[:1], then[::-1]):
            with pytest.raises(Fenced):
                mine.finish(claim, "fine", then=other)
        with pytest.raises(Fenced):
            mine.finish(claim, "other", then=then)
    children = queue.tasks(root=claim.task_id, newest=False)[1:]
    assert [(task.message_id, task.sender, task.reply_to, task.priority) for task in children] == [
        (f"recovery:then:{claim.task_id}:0", "coder", "agent-b", 0),
        (f"recovery:then:{claim.task_id}:1", "coder", "me", 5),
    ]


def test_7_4_the_reply_of_a_child(queue, mine, claimed):
    """It names the root, so that whoever gets it knows to what it belongs."""
    claim = claimed()
    mine.finish(claim, 1, then=[Message("review", {})])
    child = mine.claim("w", ["review"])
    mine.finish(child, 2)
    payload = queue.explain(child.task_id).reply.payload
    assert payload in [queue.claim_reply("d").payload for _ in range(2)]
    assert json.loads(payload) == {
        "kind": "result",
        "result": 2,
        "root": claim.task_id,
        "status": "done",
        "task_id": child.task_id,
    }


@also_async
def test_4_5_checkpoint(queue, clock, claimed, unchanged):
    """What one attempt leaves, the next one finds, and so does a retry. A later one takes its place."""
    claim = claimed(max_attempts=2)
    assert claim.checkpoint is None
    queue.checkpoint(claim, "first")
    queue.checkpoint(claim, {"session": 7})
    with unchanged():
        wrong: list[Any] = ["x" * 65_536, {1: 2}, object()]
        for data in wrong:
            with pytest.raises(InvalidEnvelope, match="data"):
                queue.checkpoint(claim, data)
    clock.advance(LEASE_SECONDS)
    with unchanged(), pytest.raises(Fenced):
        queue.checkpoint(claim, "late")
    again = queue.claim("w", ("only m-1",))
    assert again.checkpoint == {"session": 7}
    queue.fail(again, "no")
    queue.retry(claim.task_id)
    assert queue.claim("w", ("only m-1",)).checkpoint == {"session": 7}


def test_8_7_a_chain_is_purged_as_a_whole(queue, mine, clock, claimed):
    """A root stays as long as anything below it is open or young."""
    claim = claimed(deadline=None)
    mine.finish(claim, 1, then=[Message("review", {}, expires_in=31_000_000)])
    clock.advance(2_592_000)
    assert queue.purge() == 0
    mine.finish(mine.claim("w", ["review"]), 2)
    clock.advance(2_592_000)
    assert (queue.purge(), queue.tasks()) == (2, [])


@also_async
def test_6_8_tokens(queue, clock, unchanged):
    """They say what a name may do, and end when they expire or are revoked."""
    token = queue.create_token("shop", sends_to=["default"], expires_in=60)
    worker = queue.create_token("builder", works_on=["code", "docs"], operates=True)
    access = queue.access(token)
    assert (access.name, access.sends_to, access.works_on, access.operates) == ("shop", ("default",), (), False)
    assert (queue.access(worker).works_on, queue.access(worker).operates) == (("code", "docs"), True)
    assert [queue.access(wrong) for wrong in ("", "shop", token[:-1], "\0", "\ud800")] == [None] * 5
    with unchanged():
        wrong: list[dict[str, Any]] = [{"name": "a/b"}, {"name": "x" * 61}, {"expires_in": 0}, {"sends_to": [""]}]
        for changes in wrong:
            with pytest.raises(InvalidEnvelope, match=next(iter(changes))):
                queue.create_token(**{"name": "shop", **changes})
    assert [each.name for each in queue.tokens()] == ["builder", "shop"]
    clock.advance(60)
    assert (queue.access(token), [each.name for each in queue.tokens()]) == (None, ["builder"])
    assert (queue.revoke_tokens("builder"), queue.revoke_tokens("builder")) == (1, 0)
    assert queue.access(worker) is None
