"""`cancel` finds the caller's own open tasks by their queue and key (clause 12.12)."""

import pytest

from recovery import App, InvalidEnvelope, Misconfigured
from recovery.testing import run_claimable
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.queues import AUTH, AUTH_B, also_async, envelope


def states(queue):
    return [task.state for task in queue.tasks(newest=False)]


def send(queue, name, auth=AUTH, /, **options):
    return queue.receive(envelope(name, sender=auth.principal, **{"key": "k", **options}), auth).task_id


@also_async
def test_12_12_cancel_by_key_cancels_only_the_callers_tasks_with_that_key(queue):
    running = send(queue, "running")
    send(queue, "blocked")
    send(queue, "of another sender", AUTH_B)
    send(queue, "last")
    send(queue, "another key", key="other")
    send(queue, "another queue", queue="other")
    queue.claim("w")
    assert queue.cancel(queue="default", key="k", by=AUTH, why="not needed") is True
    assert states(queue) == ["cancelled", "cancelled", "blocked", "cancelled", "pending", "pending"]
    change = queue.explain(running).timeline[-2]
    assert (change.to_state, change.owner, change.reason) == ("cancelled", "agent-a", "not needed")
    assert len(queue.replies()) == 3
    assert queue.cancel(queue="default", key="k", by=AUTH) is False
    assert queue.cancel(queue="default", key="unknown", by=AUTH) is False


def test_12_12_another_senders_holder_keeps_its_key(queue):
    send(queue, "holder", AUTH_B)
    send(queue, "blocked")
    claim = queue.claim("w")
    assert queue.cancel(queue="default", key="k", by=AUTH)
    queue.finish(claim, 1)
    assert states(queue) == ["done", "cancelled"]


def test_12_12_a_key_can_be_used_again_and_finds_a_retry(open_queue, clock):
    queue = open_queue(principal="shop")
    first = queue.send("builds", {}, key="build-7", expires_in=60).task_id
    clock.advance(60)
    assert queue.cancel(queue="builds", key="build-7") is False
    queue.retry(first)
    assert queue.cancel(queue="builds", key="build-7", by="ann")
    assert not queue.send("builds", {}, key="build-7").duplicate
    assert states(queue) == ["expired", "cancelled", "pending"]


def test_12_12_and_11_9_the_calls_of_a_workflow_are_cancelled_too(open_queue):
    queue = open_queue(principal="shop")
    app = App()
    app.task(lambda task: task.ask("ann", "Sure?"), name="order", steps=True)
    queue.send(app.tasks["order"].using(key="k").message())
    run_claimable(queue, app)
    assert queue.cancel(queue="default", key="k")
    assert states(queue) == ["cancelled", "cancelled"]


def test_12_12_and_9_4_a_rollback_undoes_it(open_queue, plain_engine, unchanged):
    queue = open_queue(principal="shop")
    queue.send("default", {}, key="k")
    with unchanged(), plain_engine.connect() as connection, connection.begin() as transaction:
        queue.on(connection).send("default", {}, key="k")
        assert queue.on(connection).cancel(queue="default", key="k")
        assert states(queue.on(connection)) == ["cancelled", "cancelled"]
        transaction.rollback()


@pytest.mark.parametrize(
    "arguments",
    [
        {"key": "k"},
        {"queue": "default"},
        {"queue": "default", "key": 7},
        {"queue": "default", "key": "k", "chain": True},
        {"queue": "default", "key": "k", "task_id": "m"},
    ],
)
def test_12_12_an_unclear_selection_is_refused(queue, unchanged, arguments):
    send(queue, "m")
    with unchanged(), pytest.raises(InvalidEnvelope, match="key"):
        queue.cancel(by=AUTH, **arguments)
    with unchanged(), pytest.raises(Misconfigured, match="principal"):
        queue.cancel(queue="default", key="k")


def test_12_12_and_6_10_even_an_operators_token_cancels_only_its_own_tasks(queue, remote):  # noqa: F811
    own = remote.send("default", {}, key="a/b").task_id
    send(queue, "of another sender", key="a/b")
    assert remote.cancel(queue="default", key="a/b", why="not needed") is True
    assert remote.cancel(queue="default", key="a/b") is False
    assert states(queue) == ["cancelled", "pending"]
    assert queue.task(own).reason == "not needed"
