"""Senders and workers want the same key (section 12)."""

import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise

import pytest
import sqlalchemy as sa

from recovery import Fenced, Message
from recovery.handlers import Finish
from recovery.worker import Worker
from recovery.worker.execution.completer import LOCKED_SECONDS
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import AUTH, envelope
from tests.plugins.races import PATIENCE_SECONDS, outcome


def send(queue, name="new", key="k", **options):
    return queue.receive(envelope(name, key=key, **options), AUTH).task_id


def states(queue):
    return [task.state for task in queue.tasks(newest=False)]


def wait_for_waiter(connection):
    """Return once another connection has waited for this one for longer than a brief try."""
    long_waits = (
        "SELECT count(*) FROM pg_locks WHERE waitstart < clock_timestamp() - interval '0.2 s'"
        " AND pg_backend_pid() = ANY(pg_blocking_pids(pid))"
    )
    until = time.monotonic() + PATIENCE_SECONDS
    while not connection.exec_driver_sql(long_waits).scalar():
        assert time.monotonic() < until
        time.sleep(0.01)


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


@pytest.mark.parametrize("rounds", [10, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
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


@only_postgresql
@pytest.mark.parametrize(("action", "slots"), [("send", 1), ("cancel", 1), ("cancel", 2), ("cancel the last", 1)])
def test_12_7_locked_keys_leave_the_slots_free(queue, open_queue, engine, action, slots):
    """Also if there are more of them than slots and than a batch has, and if only a blocked task is locked."""
    keys = [f"k-{number}" for number in range(3 * slots + 1)]
    lines = {key: [send(queue, f"{key}-{place}", key, payload={"place": place}) for place in range(3)] for key in keys}
    free = send(queue, "free", None)

    def handler(payload, claim):
        replaces = action == "cancel the last" and payload.get("place") == 0
        return Finish(1, [Message("default", {}, key=claim.key, if_open="replace")] * replaces)

    worker = Worker(open_queue(principal="agent-a", busy_seconds=600), handler, slots=slots)
    with ThreadPoolExecutor(1) as pool:
        with engine.begin() as connection:
            own = queue.on(connection)
            for key, line in lines.items():
                send(own, key, key) if action == "send" else own.cancel(line[1 if action == "cancel" else 2])
            draining = pool.submit(worker.run, drain=True)
            assert queue.wait(free, PATIENCE_SECONDS).state == "done"
            assert {queue.task(line[0]).state for line in lines.values()} == {"running"}
        draining.result(PATIENCE_SECONDS)
    assert {(task.state, task.attempts) for task in queue.tasks()} <= {("done", 1), ("cancelled", 0)}


@only_postgresql
def test_12_7_one_locked_key_is_released_while_another_stays_locked(queue, open_queue, engine):
    """The result whose key is free is stored in a batch with the locked one, and is reported once."""
    holders = {key: send(queue, f"first of {key}", key) for key in "abc"}
    free = send(queue, "free", None)
    worker = Worker(open_queue(principal="agent-a", busy_seconds=600), lambda payload: 1)
    with ThreadPoolExecutor(1) as pool:
        with engine.begin() as slow:
            send(queue.on(slow), "second of c", "c")
            with engine.begin() as quick:
                send(queue.on(quick), "second of a", "a")
                send(queue.on(quick), "second of b", "b")
                draining = pool.submit(worker.run, drain=True)
                assert queue.wait(free, PATIENCE_SECONDS).state == "done"
            assert queue.wait(holders["b"], PATIENCE_SECONDS).state == "done"
        draining.result(PATIENCE_SECONDS)
    assert states(queue) == ["done"] * 7


@only_postgresql
def test_12_7_two_holders_send_to_each_others_key(queue, open_queue, engine, rival):
    """Each in a transaction of its own, which nobody would repeat after a deadlock."""
    sender = open_queue(principal="agent-a", max_hops=99)

    def finish(claim):
        with engine.begin() as connection:
            sender.on(connection).finish(claim, 1, [Message("default", {}, key="a" if claim.key == "b" else "b")])

    send(queue, "a", "a"), send(queue, "b", "b")
    for _ in range(15):
        rival.at_once(*(partial(finish, claim) for claim in queue.claim_batch("w", 2)))
    assert states(queue) == ["done"] * 30 + ["pending"] * 2


@pytest.mark.parametrize("rounds", [5, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
def test_12_11_a_task_is_claimed_or_replaced_and_never_both(open_queue, other, rival, clock, rounds):
    queue = open_queue(principal="agent-a")

    def debounce():
        return queue.send("default", {}, key="k", if_open="debounce", delay=1).task_id

    for _ in range(rounds):
        first = debounce()
        clock.advance(1)
        last, claim = rival.at_once(debounce, lambda: other.claim("w"))
        expected = ["running", "blocked"] if claim else ["cancelled", "pending"]
        assert [queue.task(task_id).state for task_id in (first, last)] == expected
        assert all(map(queue.cancel, [first, last] if claim else [last]))
        clock.advance(10)  # A task that is cancelled while it runs keeps its key until its lease expires.
        assert other.claim("w") is None


def test_12_10_of_two_unique_messages_at_once_one_is_skipped(queue, other, race):
    first, second = (envelope(name, key="k", if_open="unique") for name in "ab")
    race(lambda methods: methods.receive(first, AUTH), lambda: other.receive(second, AUTH))
    assert [task.state for task in queue.tasks(newest=False)] == ["pending", "cancelled"]


@only_postgresql
def test_12_11_an_open_send_does_not_hide_a_task_that_has_reached_its_longest_wait(queue, other, engine, clock):
    first = send(queue, "first", if_open="debounce", delay=5)
    clock.advance(51)
    with engine.begin() as connection:
        send(queue.on(connection), if_open="debounce", delay=5)
        assert other.claim("w").task_id == first


@only_postgresql
@pytest.mark.parametrize("rounds", [1, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
def test_12_7_the_end_of_a_task_waits_in_line_with_the_senders(queue, other, engine, rounds):
    """Senders that overlap never leave the key free, so a worker that only tried it briefly would never get it."""
    for number in range(rounds):
        send(queue, f"holder {number}")
        with ThreadPoolExecutor(1) as pool:
            with engine.begin() as connection:
                send(queue.on(connection), f"next {number}")
                draining = pool.submit(Worker(other, lambda payload: 1).run, drain=True)
                wait_for_waiter(connection)
            draining.result(PATIENCE_SECONDS)
    assert {(task.state, task.attempts) for task in queue.tasks(limit=200)} == {("done", 1)}


@only_postgresql
@pytest.mark.parametrize("rounds", [1, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
def test_12_7_the_end_of_a_task_waits_in_line_for_the_keys_of_then(queue, open_queue, engine, rounds):
    other = open_queue(principal="shop")
    queue.receive(envelope("holder", key="k", queue="index"), AUTH)
    for number in range(rounds):
        task_id = send(queue, f"parent {number}", key=None)
        worker = Worker(other, lambda payload: Finish(1, then=[Message("index", {}, key="k")]))
        with ThreadPoolExecutor(1) as pool:
            with engine.begin() as connection:
                queue.on(connection).receive(envelope(f"next {number}", key="k", queue="index"), AUTH)
                draining = pool.submit(worker.run, drain=True)
                wait_for_waiter(connection)
            draining.result(PATIENCE_SECONDS)
        assert queue.task(task_id).state == "done"


@only_postgresql
def test_12_7_an_ending_that_waits_in_line_leaves_its_other_keys_free(queue, open_queue, engine):
    queue.receive(envelope("holder", key="k", queue="index"), AUTH)
    send(queue, "parent", key="customer")
    worker = Worker(open_queue(principal="shop"), lambda payload: Finish(1, then=[Message("index", {}, key="k")]))
    with ThreadPoolExecutor(1) as pool:
        with engine.begin() as batch:
            queue.on(batch).receive(envelope("next", key="k", queue="index"), AUTH)
            draining = pool.submit(worker.run, drain=True)
            wait_for_waiter(batch)
            with engine.begin() as request:
                request.exec_driver_sql("SET LOCAL lock_timeout = '1s'")
                task_id = send(queue.on(request), "order", key="customer")
        draining.result(PATIENCE_SECONDS)
    assert queue.task(task_id).state == "done"


@only_postgresql
def test_12_7_each_locked_ending_gets_its_turn_in_line(queue, other, engine, monkeypatch):
    """The worker waits for the key that it has found locked first, and then for the other one."""
    monkeypatch.setattr("recovery.repositories.sql.messages.keys.IN_LINE_MS", 500)
    for key in "ab":
        send(queue, key, key)
    with ThreadPoolExecutor(1) as pool:
        with engine.begin() as first, engine.begin() as second:
            send(queue.on(first), "next a", "a")
            send(queue.on(second), "next b", "b")
            draining = pool.submit(Worker(other, lambda payload: 1).run, drain=True)
            for connection in (first, second, first):
                wait_for_waiter(connection)
        draining.result(PATIENCE_SECONDS)
    assert states(queue) == ["done"] * 4


@only_postgresql
def test_12_7_an_open_send_does_not_keep_a_lost_task_from_its_next_attempt(queue, other, engine, clock, holder):
    clock.advance(queue.settings.lease_seconds)
    with engine.begin() as connection:
        send(queue.on(connection))
        assert other.claim("w").task_id == holder.task_id


@only_postgresql
def test_12_7_the_sweep_waits_in_line_to_end_a_late_holder(queue, other, engine, clock):
    send(queue, "expires", deadline=1001)
    clock.advance(1)
    with ThreadPoolExecutor(1) as pool:
        with engine.begin() as connection:
            send(queue.on(connection))
            sweeping = pool.submit(other.runtime.sweep)
            wait_for_waiter(connection)
        sweeping.result(PATIENCE_SECONDS)
    assert states(queue) == ["expired", "pending"]


def test_4_4_the_sweep_leaves_a_holder_with_an_expired_lease_to_its_worker(queue, other, clock):
    send(queue, max_attempts=1)
    claim = queue.claim("w")
    clock.advance(queue.settings.lease_seconds)
    other.runtime.sweep()
    queue.finish(queue.resume(claim), 1)
    assert states(queue) == ["done"]


@only_postgresql
def test_12_7_locked_results_leave_time_for_renewals_while_more_of_them_arrive(queue, open_queue, engine, monkeypatch):
    """Each try locks the task's row, and a renewal skips locked rows."""
    for key in "abcdefghijkl":
        send(queue, key, key)
    free = send(queue, "free", None)
    worker = Worker(open_queue(principal="agent-a", busy_seconds=600), lambda payload: 1, slots=2)
    exchange = worker.queue.runtime.exchange
    tries = defaultdict(list)

    def record(request):
        began_at = time.monotonic()
        answer = exchange(request)
        for update in request.updates:
            if update.action == "finish" and not request.waits_for_keys:
                tries[update.claim.task_id].append((began_at, time.monotonic()))
        return answer

    monkeypatch.setattr(worker.queue.runtime, "exchange", record)
    with ThreadPoolExecutor(1) as pool:
        with engine.begin() as connection:
            for key in "abcdefghijkl":
                send(queue.on(connection), f"second of {key}", key)
            draining = pool.submit(worker.run, drain=True)
            queue.wait(free, PATIENCE_SECONDS)
            wait_for(lambda: max(map(len, list(tries.values()))) > 2)
        draining.result(PATIENCE_SECONDS)
    pauses = [later[0] - earlier[1] for times in tries.values() for earlier, later in pairwise(times[1:])]
    assert min(pauses) >= LOCKED_SECONDS


@only_postgresql
def test_12_7_many_locked_keys_cost_one_wait(queue, engine, clock, request):
    """A claim passes over the expired holders whose keys a batch has locked, and ends the other one."""
    keys = [f"tenant-{number}" for number in range(40)]
    for key in (*keys, "unlocked"):
        send(queue, key, key, deadline=1001)
    successor = send(queue, "successor", "unlocked")
    clock.advance(1)
    timeouts = []
    listener = (sa.Engine, "rollback_savepoint", lambda *_: timeouts.append(None))
    sa.event.listen(*listener)
    request.addfinalizer(partial(sa.event.remove, *listener))
    with engine.begin() as connection:
        queue.on(connection).receive_all([envelope(f"second of {key}", key=key) for key in keys], AUTH)
        assert queue.claim("w").task_id == successor
    assert len(timeouts) == 1


def cancel_by_key(queue):
    return queue.cancel(queue="default", key="k", by=AUTH)


def test_12_12_a_cancel_by_key_sees_the_task_that_got_the_key_meanwhile(queue, other, race, holder):
    send(queue, "next")
    send(queue, "last")
    assert race(lambda methods: methods.finish(holder, 1), partial(cancel_by_key, other)) == (None, True)
    assert states(queue) == ["done", "cancelled", "cancelled"]


def test_12_12_a_cancel_by_key_sees_a_send_that_it_waited_for(queue, other, race, holder):
    race(send, partial(cancel_by_key, other))
    assert states(queue) == ["cancelled", "cancelled"]


def test_12_12_a_finish_and_a_send_see_the_cancel_that_they_waited_for(queue, other, race, holder):
    assert race(cancel_by_key, lambda: other.finish(holder, 1)) == (True, Fenced)
    send(queue, "next")
    race(cancel_by_key, lambda: send(other))
    assert states(queue) == ["cancelled", "cancelled", "pending"]


@pytest.mark.parametrize("rounds", [5, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
def test_12_12_a_cancel_by_key_leaves_nothing_open_while_a_worker_passes_the_key_on(queue, other, rival, rounds):
    def work():
        while claim := other.claim("w"):
            outcome(partial(other.finish, claim, 1))

    for number in range(rounds):
        for name in "abcd":
            send(queue, f"{name}{number}")
        assert rival.at_once(lambda: (cancel_by_key(queue), queue.has_open())[1], work) == (False, None)
