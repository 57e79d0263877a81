"""Senders and workers want the same key (section 12)."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from recovery.worker import Worker
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import AUTH, envelope
from tests.races.conftest import PATIENCE_SECONDS


def send(queue, name="new", key="k", **options):
    return queue.receive(envelope(name, key=key, **options), AUTH).task_id


def states(queue):
    return [task.state for task in queue.tasks(newest=False)]


@pytest.fixture
def holder(queue):
    send(queue, "holder")
    return queue.claim("w")


def test_12_1_two_senders_find_a_free_key(queue, other, race):
    race(send, lambda: send(other, "second"))
    assert states(queue) == ["pending", "blocked"]


def test_12_2_the_end_of_the_holder_sees_a_send_that_it_waited_for(queue, other, race, holder):
    race(send, lambda: other.finish(holder, 1))
    assert states(queue) == ["done", "pending"]


def test_12_2_a_send_sees_the_end_that_it_waited_for(queue, other, race, holder):
    race(lambda methods: methods.finish(holder, 1), lambda: send(other))
    assert states(queue) == ["done", "pending"]


def test_12_3_the_key_passes_over_a_task_that_is_being_cancelled(queue, other, race, holder):
    first, _ = send(queue, "first"), send(queue, "second")
    race(lambda methods: methods.cancel(first), lambda: other.finish(holder, 1))
    assert states(queue) == ["done", "cancelled", "pending"]


@pytest.mark.parametrize("rounds", [10, pytest.param(100, marks=pytest.mark.proof)])
def test_12_2_send_against_the_end_of_the_holder(queue, other, rival, holder, rounds):
    """Whichever comes first, the new task gets the key."""
    for number in range(rounds):
        calls = [partial(queue.finish, holder, 1), partial(send, other, f"m-{number}", if_open="replace")]
        rival.at_once(*calls[:: 1 if number % 2 else -1])
        (holder,) = queue.claim_batch("w", 9)
        assert holder.message_id == f"m-{number}"


@only_postgresql
def test_12_7_an_open_send_holds_up_only_its_key(queue, other, engine, clock):
    """A worker stores its other results meanwhile, and a claim passes over a holder that has expired."""
    send(queue, "expires", key="late", deadline=1001)
    clock.advance(1)
    send(queue, "holder")
    free = send(queue, "free", key="free")
    worker = Worker(other, lambda payload: 1, slots=2)
    with ThreadPoolExecutor(1) as pool:
        with engine.begin() as connection:
            send(queue.on(connection))
            send(queue.on(connection), "after the late one", key="late")
            draining = pool.submit(worker.run, drain=True)
            assert queue.wait(free, PATIENCE_SECONDS).state == "done"
            assert states(queue) == ["pending", "running", "done"]
        draining.result(PATIENCE_SECONDS)
    assert states(queue) == ["expired", *["done"] * 4]
