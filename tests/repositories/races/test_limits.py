"""Two claims, or a claim and a resume, want the last place or start of a limited queue."""

import contextlib
import time
from unittest import mock

import pytest
import sqlalchemy as sa

from recovery import Busy, Message, Queue
from recovery.model.exchange import LOCKED, Action, Exchange, Update
from recovery.worker import Worker
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import LEASE_SECONDS

ROUNDS = [5, pytest.param(100, marks=pytest.mark.release(part="soaks"))]


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("limits", [{"running": 1}, {"rate": "1/minute"}, {"per_tenant": 1}], ids=str)
def test_17_2_a_claim_counts_the_one_that_it_has_waited_for(queue, other, race, limits, commit):
    queue.limit("default", **limits)
    queue.send_all([Message("default", {}, tenant="a")] * 3)
    _, second = race(lambda methods: methods.claim("a"), lambda: other.claim("b"), commit=commit)
    second = second or other.claim("b")  # On a slow machine, it may have given up its wait.
    assert (second is None) == commit


@only_postgresql
@pytest.mark.parametrize(("tenants", "waits"), [("ab", True), ("aa", False)])
def test_17_10_an_idle_worker_waits_for_the_limits_only_if_a_place_is_left(queue, other, rival, engine, tenants, waits):
    queue.limit("default", per_tenant=1)
    queue.send_all([Message("default", {}, tenant=tenant) for tenant in tenants])
    with mock.patch("recovery.repositories.sql.limits.start_limits.WAIT_MS", 30_000):
        with engine.begin() as connection:
            queue.on(connection).claim("a")
            stepped = rival.start(Worker(other, lambda payload: None).step)
            assert stepped.done() != waits
        assert stepped.result(30) == waits


@pytest.mark.parametrize("rounds", ROUNDS)
@pytest.mark.parametrize("limit", ["running", "per_tenant"])
def test_17_3_a_resume_or_a_claim_gets_the_last_place(queue, other, rival, clock, rounds, limit):
    def resume(claim):
        with contextlib.suppress(Busy):
            return queue.resume(claim)

    queue.limit("default", **{limit: 1})
    for _ in range(rounds):
        task_ids = [ack.task_id for ack in queue.send_all([Message("default", {}, tenant="a")] * 2)]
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


@only_postgresql
def test_17_2_the_claim_of_an_isolated_task_begins_after_its_wait_for_the_limit(engine):
    """Otherwise the wait would shorten its lease, and its history would show it beside the task that it waited for."""
    waits_ended_at = []

    def wait_at_the_limits_lock(_connection, _cursor, statement, *_):
        if statement.startswith("SELECT task_limits.queue") and "FOR NO KEY UPDATE" in statement:
            time.sleep(0.05)
            waits_ended_at.append(time.time())

    with Queue(engine, principal="shop", lease_seconds=60) as queue:
        queue.limit("default", running=1)
        task_id = queue.send("default", {}, max_attempts=2).task_id
        queue.claim("dies")
        with engine.begin() as connection:
            connection.exec_driver_sql("UPDATE tasks SET lease_until = claimed_at")
        queue.reconcile()
        sa.event.listen(engine, "before_cursor_execute", wait_at_the_limits_lock)
        Worker(queue, lambda _, claim: claim.lease_until - 60).run(drain=True)
        assert queue.task(task_id).result >= waits_ended_at[0] - 0.001


@pytest.mark.parametrize("commit", [True, False])
def test_17_12_a_claim_obeys_the_pause_that_it_has_waited_for(queue, other, race, commit):
    queue.limit("default", per_tenant=1)
    queue.send("default", {}, tenant="a")
    _, claim = race(lambda methods: methods.pause("default", tenant="a"), lambda: other.claim("b"), commit=commit)
    assert ((claim or other.claim("b")) is None) == commit


@pytest.mark.parametrize("rounds", ROUNDS)
def test_17_12_a_handlers_pause_and_its_free_place_appear_together(queue, other, rival, clock, rounds):
    queue.limit("default", per_tenant=1)
    queue.send_all([Message("default", {}, tenant="a", max_attempts=1)] * 2)
    for _ in range(rounds):
        update = Update(queue.claim("a"), Action.RELEASE, began=False, delay=1, tenant_hold=1)

        def release(update=update):
            while queue.runtime.exchange(Exchange("a", [update])).updated[0].state == LOCKED:
                pass

        assert rival.at_once(release, lambda: other.claim("b")) == (None, None)
        clock.advance(1)


@pytest.mark.parametrize("rounds", ROUNDS)
def test_17_1_concurrent_calls_add_up(queue, other, race, rounds):
    for number in range(rounds):
        name = f"q{number}"
        race(lambda methods, name=name: methods.limit(name, running=2), lambda name=name: other.limit(name, rate="1/s"))
    assert {(status.limit.running, status.limit.rate) for status in queue.queues()} == {(2, "1/second")}


def test_17_12_a_limit_keeps_the_pause_that_it_has_waited_for(queue, other, race):
    race(lambda methods: methods.pause("default", tenant="a"), lambda: other.limit("default"))
    queue.send("default", {}, tenant="a")
    assert queue.claim("w") is None
