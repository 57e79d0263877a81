"""Many tasks in one worker (clauses 4.12 and 4.13)."""

import asyncio
import threading
import time

import pytest
import sqlalchemy as sa

from recovery import InvalidEnvelope, Message, handlers
from recovery.handlers import Finish
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.plugins.commands import PATIENCE_SECONDS, SHORT_LEASE_SECONDS, wait_for
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.queues import AUTH, LEASE_SECONDS, envelope
from tests.worker.running import running as running_worker


def fill(queue, count, **options):
    acks = queue.receive_all([envelope(f"m-{n}", payload={"n": n}, **options) for n in range(count)], AUTH)
    return [ack.task_id for ack in acks]


def drain(queue, handler, **options):
    outcomes = []
    Worker(queue, handler, report=outcomes.append, **options).run(drain=True)
    return {outcome.message_id: outcome.state for outcome in outcomes}


def test_4_12_threads_fill_the_slots_and_no_more(queue):
    """Four run at once, only four are claimed, and each sees its own claim."""
    fill(queue, 12)
    running = []
    barrier = threading.Barrier(4, lambda: running.append(queue.counts().open["running"]), PATIENCE_SECONDS)

    def handler(payload):
        barrier.wait()
        return handlers.claim.message_id

    drain(queue, handler, slots=4)
    assert running == [4, 4, 4]
    assert all(task.result == task.message_id for task in queue.tasks())


@only_sqlite
@pytest.mark.parametrize("slots", [1, 5])
@pytest.mark.parametrize("is_wrapped", [False, True])
def test_4_13_coroutines_share_one_loop(queue, slots, is_wrapped):
    """Also if a plain decorator hides that they are async."""
    fill(queue, 10)
    barrier, loops = asyncio.Barrier(slots), set()

    async def handler(payload):
        loops.add(asyncio.get_running_loop())
        await barrier.wait()
        return handlers.claim.message_id

    drain(queue, (lambda payload: handler(payload)) if is_wrapped else handler, slots=slots)
    assert len(loops) == 1
    assert all(task.result == task.message_id for task in queue.tasks())


def test_4_12_a_result_reaches_its_own_task(queue, engine):
    """Also if the task's row number has become another's, as it can after a failover that loses commits."""
    fill(queue, 2)

    def renumber():
        with engine.begin() as connection:
            for table in ("inbox", "tasks"):
                connection.exec_driver_sql(f"UPDATE {table} SET number = 10 + number")
                connection.exec_driver_sql(f"UPDATE {table} SET number = 13 - number")

    barrier = threading.Barrier(2, renumber, PATIENCE_SECONDS)

    def handler(payload):
        if barrier.wait():
            wait_for(lambda: queue.counts().ended["done"])
        return handlers.claim.message_id

    drain(queue, handler, slots=2)
    assert {task.message_id: task.result for task in queue.tasks()} == {"m-0": "m-0", "m-1": "m-1"}


def test_4_12_one_commit_for_each_task(own_queue, engine):
    """With one slot, the result and the next claim share it, and the handler runs in the caller's thread."""
    fill(own_queue, 5)
    commits = []
    sa.event.listen(engine, "commit", commits.append)
    drain(own_queue, lambda _: [len(commits), threading.get_ident()])
    results = [task.result for task in own_queue.tasks(newest=False)]
    assert results == [[results[0][0] + n, threading.get_ident()] for n in range(5)]


def test_4_13_a_blocked_loop_stops_no_renewal(queue, clock):
    (task_id,) = fill(queue, 1)

    async def handler(payload, claim):
        clock.advance(LEASE_SECONDS * 0.4)
        wait_for(lambda: queue.task(task_id).lease_until > claim.lease_until)

    assert drain(queue, handler, slots=2) == {"m-0": "done"}


def test_4_12_a_refused_result_fails_alone(open_queue, engine, backend):
    """Whether the library or the database refuses it."""
    queue = open_queue(principal="me")
    fill(queue, 6)
    trigger = """CREATE TRIGGER no BEFORE INSERT ON outbox WHEN new.result = '2' BEGIN SELECT RAISE(ABORT, 'no'); END"""
    with engine.begin() as connection:
        connection.exec_driver_sql(trigger if backend == "sqlite" else "ALTER TABLE outbox ADD CHECK (result <> '2')")

    async def handler(payload):
        return {4: object(), 5: Finish(5, [Message("next", {})])}.get(payload["n"], payload["n"])

    states = drain(queue, handler, slots=6)
    assert [states[f"m-{n}"] for n in range(6)] == ["done", "done", "failed", "done", "failed", "done"]
    assert len(queue.tasks(queue="next")) == 1


def test_4_12_a_handler_finishes_its_own_task(queue, engine):
    """It counts as done, whatever the handler does afterwards."""
    fill(queue, 2)

    def handler(payload, claim):
        with engine.begin() as connection:
            queue.on(connection).finish(claim, "mine")
        return 1 / payload["n"]

    assert drain(queue, handler, slots=2) == {"m-0": "done", "m-1": "done"}
    assert [task.result for task in queue.tasks()] == ["mine", "mine"]


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_4_25_a_handlers_finish_is_not_committed(queue, engine, commits, is_async):
    """After a rollback, the task ends as if the handler had not called `finish`."""
    fill(queue, 2)

    def handler(payload, claim):
        if payload["n"] == 0:
            with engine.connect() as connection, connection.begin() as transaction:
                queue.on(connection).finish(claim, "mine")
                (transaction.commit if commits else transaction.rollback)()
        return "returned"

    async def async_handler(payload, claim):
        return handler(payload, claim)

    assert drain(queue, async_handler if is_async else handler, slots=2) == {"m-0": "done", "m-1": "done"}
    first = queue.tasks(newest=False)[0]
    assert first.result == ("mine" if commits else "returned")


@only_sqlite
def test_5_1_a_result_that_cannot_be_stored_names_its_type(queue):
    fill(queue, 1)
    assert drain(queue, lambda payload: {"tags": [object()]}) == {"m-0": "failed"}
    assert "has the type object" in queue.tasks()[0].reason


@only_postgresql
def test_4_12_a_locked_row_holds_up_no_other(queue, engine, clock):
    """The other task is renewed and stored meanwhile, and the locked one afterwards."""
    fill(queue, 2)
    is_locked, ended = threading.Event(), []

    def handler(payload, claim):
        if payload["n"] == 0:
            queue.on(connection).checkpoint(claim, 1)
            is_locked.set()
            return
        is_locked.wait(PATIENCE_SECONDS)
        clock.advance(LEASE_SECONDS * 0.4)
        wait_for(lambda: queue.task(claim.task_id).lease_until > claim.lease_until)

    def report(outcome):
        ended.append((outcome.message_id, outcome.state))
        connection.commit()

    with engine.connect() as connection:
        connection.begin()
        Worker(queue, handler, slots=2, report=report).run(drain=True)
    assert ended == [("m-1", "done"), ("m-0", "done")]


def test_4_13_a_claim_is_usable_after_a_nap(queue, clock):
    fill(queue, 1)

    def handler(payload, claim):
        clock.advance(LEASE_SECONDS * 2)
        wait_for(lambda: claim.fence == 2)
        queue.checkpoint(claim, 1)

    assert [(outcome.state, outcome.attempt) for outcome in run_claimable(queue, handler)] == [("done", 1)]


def test_4_9_a_cancel_stops_only_its_own_handler(queue, clock):
    fill(queue, 2)
    was_cancelled = asyncio.Event()

    async def handler(payload, claim):
        if payload["n"]:
            await was_cancelled.wait()
            return handlers.should_stop()
        queue.cancel(claim.task_id)
        clock.advance(LEASE_SECONDS * 0.4)
        try:
            return await asyncio.sleep(PATIENCE_SECONDS)
        finally:
            was_cancelled.set()

    assert drain(queue, handler, slots=2) == {"m-0": "lost", "m-1": "done"}
    assert queue.tasks(state="done")[0].result is False


@only_sqlite
@pytest.mark.parametrize("kind", ["thread", "coroutine", "blocking coroutine"])
def test_4_13_timeouts(queue, clock, kind):
    fill(queue, 1, max_attempts=1)

    def function(payload):
        clock.advance(2)
        wait_for(handlers.should_stop)

    async def coroutine(payload):
        clock.advance(2)
        await asyncio.sleep(PATIENCE_SECONDS) if kind == "coroutine" else wait_for(lambda: False)

    drain(queue, function if kind == "thread" else coroutine, slots=2, timeout_seconds=2)
    assert queue.tasks()[0].reason == "timed out after 2 s"


@only_sqlite
@pytest.mark.parametrize("jump_seconds", [-3_600, 3_600])
def test_4_11_the_clock_is_set(open_queue, monkeypatch, jump_seconds):
    """Renewals go on, and no timeout fires."""
    queue, real_time = open_queue(clock=None, lease_seconds=SHORT_LEASE_SECONDS), time.time
    fill(queue, 1, deadline=None)

    def handler(payload, claim):
        monkeypatch.setattr(time, "time", lambda: real_time() + jump_seconds)
        wait_for(lambda: abs(queue.task(claim.task_id).lease_until - claim.lease_until) > 3_000)

    assert drain(queue, handler, timeout_seconds=600) == {"m-0": "done"}


@only_sqlite
@pytest.mark.parametrize(("lease_seconds", "is_logged"), [(1, False), (3, True)])
def test_4_11_only_a_noticeable_rest_is_logged(open_queue, monkeypatch, caplog, lease_seconds, is_logged):
    """With a lease as short as the demo's, a busy machine is enough to make a worker rest."""
    queue, real_time = open_queue(clock=None, lease_seconds=lease_seconds), time.time
    fill(queue, 1, deadline=None)

    def suspend_the_computer(payload):
        monkeypatch.setattr(time, "time", lambda: real_time() + 60)

    assert drain(queue, suspend_the_computer) == {"m-0": "done"}
    assert ("will not start any tasks" in caplog.text) == is_logged


def test_4_15_a_last_attempt_after_a_lost_machine_runs_alone(queue, clock):
    fill(queue, 3, max_attempts=2)
    queue.claim_batch("dead", 3)
    clock.advance(LEASE_SECONDS)
    queue.receive(envelope("fresh"), AUTH)
    drain(queue, lambda _: queue.counts().open["running"], slots=10)
    assert [task.result for task in queue.tasks()] == [1] * 4


@pytest.mark.parametrize(("verb", "arguments", "attempt"), [("fail", ["why"], 2), ("release", [], 1)])
def test_5_4_and_5_5_delay(queue, clock, verb, arguments, attempt):
    fill(queue, 1)
    claim = queue.claim("w")
    with pytest.raises(InvalidEnvelope, match="delay"):
        getattr(queue, verb)(claim, *arguments, delay=-1)
    getattr(queue, verb)(claim, *arguments, delay=30)
    clock.advance(29)
    assert queue.claim("w") is None
    clock.advance(1)
    assert queue.claim("w").attempt == attempt


@pytest.mark.slow
def test_4_12_hundreds_of_slots(open_queue):
    """On a server, two exchanges overlap. Still each task runs once, within the slots, and an isolated one alone."""
    queue = open_queue(clock=None, lease_seconds=600)
    (isolated, *_) = fill(queue, 600, deadline=None, max_attempts=2)
    open_queue(clock=None, lease_seconds=0.001).claim("dead")
    wait_for(lambda: queue.reconcile().tasks)
    running, calls = set(), []

    async def handler(payload):
        running.add(payload["n"])
        calls.append(len(running))
        await asyncio.sleep(payload["n"] % 5 / 200)
        running.remove(payload["n"])
        return len(running)

    assert list(drain(queue, handler, slots=100).values()) == ["done"] * 600
    assert len(calls) == 600
    assert max(calls) <= 100
    assert queue.task(isolated).result == 0


@only_postgresql
def test_4_12_one_slot_stores_a_locked_result_while_its_next_handler_runs(own_queue, engine):
    """That may take hours."""
    first, second = fill(own_queue, 2)

    def handler(payload, claim):
        if claim.task_id == second:
            connection.commit()
            return own_queue.wait(first, PATIENCE_SECONDS).state
        connection.begin()
        return own_queue.on(connection).checkpoint(claim, 1)

    with engine.connect() as connection:
        drain(own_queue, handler)
    assert (own_queue.task(second).result, own_queue.task(second).attempts) == ("done", 1)


@pytest.mark.parametrize("slots", [1, 2])
def test_4_8_a_task_that_is_claimed_during_a_stop_does_not_begin(queue, slots):
    (task_id,) = fill(queue, 1, max_attempts=1)
    calls = []
    worker = Worker(queue, lambda payload: calls.append(payload), slots=slots, on_claim=lambda _: worker.stop())
    worker.run()
    assert (calls, queue.task(task_id).state) == ([], "pending")
    assert queue.claim("next").attempt == 1


@pytest.mark.slow
def test_4_12_a_freed_slot_does_not_wait_for_a_poll(queue):
    """The key makes the tasks run in turn. With a poll after each, the last would begin after 20 seconds."""
    fill(queue, 21, key="k")
    has_reached_last = threading.Event()

    async def handler(payload):
        await asyncio.sleep(0.02)  # Meanwhile, the worker finds nothing to do.
        if payload["n"] == 20:
            has_reached_last.set()

    with running_worker(queue, handler, slots=2):
        assert has_reached_last.wait(10)


@pytest.mark.slow
def test_4_13_a_timeout_fires_after_an_idle_time(open_queue):
    queue = open_queue(principal="shop", clock=None, lease_seconds=600)
    task_id = queue.send("default", {}, delay=1, max_attempts=1).task_id

    async def handler(payload):
        await asyncio.sleep(10)  # Until it is cancelled.

    drain(queue, handler, slots=2, timeout_seconds=0.1)
    assert queue.task(task_id).reason == "timed out after 0.1 s"


@pytest.mark.slow
@only_postgresql
def test_4_12_a_renewal_that_skips_a_locked_row_is_tried_again(queue, engine, clock):
    locked_id, other_id = fill(queue, 2)
    both = threading.Barrier(2, timeout=PATIENCE_SECONDS)

    def renew_other_task():
        now = clock.advance(LEASE_SECONDS * 0.4)
        wait_for(lambda: queue.task(other_id).lease_until == now + LEASE_SECONDS)

    def handler(payload, claim):
        if claim.attempt > 1:
            return False
        both.wait()
        if claim.task_id == locked_id:
            with engine.begin() as connection:
                queue.on(connection).checkpoint(claim, 1)
                renew_other_task()
            renew_other_task()
            renew_other_task()
        both.wait()
        return queue.task(claim.task_id).lease_until > clock.now

    drain(queue, handler, slots=2)
    assert [(task.result, task.attempts) for task in queue.tasks()] == [(True, 1)] * 2
