"""An event comes while its wait begins, or expires."""

import pytest

from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.plugins.steps import started

ROUNDS = [5, pytest.param(100, marks=pytest.mark.release(part="soaks"))]


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


def waits(payload, task):
    return task.wait_for(payload.get("name", "paid"), sender="shop", expires_in=60)


def test_18_2_and_18_6_a_retry_sees_the_event_that_it_has_waited_for(queue, other, race):
    task_id = started(queue, waits)
    queue.cancel(task_id)
    _, retry = race(lambda methods: methods.emit("paid", to="request"), lambda: other.retry(task_id))
    assert queue.task(retry.task_id).state == "pending"


def test_18_2_an_event_sees_the_wait_that_it_has_waited_for(queue, open_queue, race):
    task_id, other = started(queue, waits), open_queue(principal="shop")
    queue.cancel(task_id)
    retry, _ = race(lambda methods: methods.retry(task_id), lambda: other.emit("paid", to="request"))
    assert queue.task(retry.task_id).state == "pending"


@pytest.mark.parametrize("rounds", ROUNDS)
def test_18_2_no_wake_up_is_lost(queue, rival, rounds):
    worker = Worker(queue, waits, queues=["request"])
    for name in map(str, range(rounds)):
        task_id = queue.send("request", {"name": name}).task_id
        rival.at_once(worker.step, lambda name=name: queue.emit(name, {"name": name}, to="request"))
        worker.step()
        assert queue.task(task_id).result == {"name": name}


@pytest.mark.parametrize("rounds", ROUNDS)
def test_18_3_arrival_or_expiry_wins_and_never_both(queue, rival, clock, rounds):
    for name in map(str, range(rounds)):
        task_id = queue.send("request", {"name": name}).task_id
        run_claimable(queue, waits, queues=["request"])
        rival.at_once(lambda name=name: queue.emit(name, to="request"), lambda: (clock.advance(60), queue.reconcile()))
        run_claimable(queue, waits, queues=["request"])
        story = queue.explain(task_id)
        assert (story.task.state, story.steps[0].state) in [("done", "done"), ("failed", "expired")]
