"""Two claims, or a claim and a resume, want the last place or start of a limited queue."""

import contextlib

import pytest

from recovery import Busy, Message
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import LEASE_SECONDS

ROUNDS = [5, pytest.param(100, marks=pytest.mark.release(part="soaks"))]


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("limits", [{"running": 1}, {"rate": "1/minute"}], ids=str)
def test_17_2_a_claim_counts_the_one_that_it_has_waited_for(queue, other, race, limits, commit):
    queue.limit("default", **limits)
    queue.send_all([Message("default", {})] * 3)
    _, second = race(lambda methods: methods.claim("a"), lambda: other.claim("b"), commit=commit)
    second = second or other.claim("b")  # On a slow machine, it may have given up its wait.
    assert (second is None) == commit


@pytest.mark.parametrize("rounds", ROUNDS)
def test_17_3_a_resume_or_a_claim_gets_the_last_place(queue, other, rival, clock, rounds):
    def resume(claim):
        with contextlib.suppress(Busy):
            return queue.resume(claim)

    queue.limit("default", running=1)
    for _ in range(rounds):
        task_ids = [ack.task_id for ack in queue.send_all([Message("default", {})] * 2)]
        late = queue.claim("a")
        clock.advance(LEASE_SECONDS)
        queue.reconcile()
        assert rival.at_once(lambda late=late: resume(late), lambda: other.claim("b")).count(None) == 1
        assert all(map(queue.cancel, task_ids))


@only_postgresql
def test_17_2_a_claim_does_not_lock_the_limits_of_an_empty_queue(queue):
    queue.limit("default", rate="600/minute")
    with queue.engine.begin() as claiming, queue.engine.begin() as other:
        assert queue.on(claiming).claim("a") is None
        assert other.execute(queue.settings.tables.limits.select().with_for_update(skip_locked=True)).first()
