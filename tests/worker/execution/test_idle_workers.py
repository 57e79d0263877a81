"""What a send costs in a fleet of idle workers, and how many connections these keep (9.12, 9.23)."""

import multiprocessing
import threading
from contextlib import ExitStack
from functools import partial

import psycopg
import pytest
import sqlalchemy as sa

from recovery import Message, Queue
from recovery.model.exchange import Demand, Exchange
from recovery.worker import Worker
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.processes import exit_code, fork
from tests.plugins.queues import LEASE_SECONDS

QUEUES = [f"queue {number}" for number in range(10)]
WORKERS = 6


def ask_all_queues(queue):
    """Make the exchange of an idle worker that has ten queues."""
    return queue.runtime.exchange(Exchange("w", demands=[Demand((name,), 1) for name in QUEUES]))


def test_9_12_queues_without_claimable_tasks_cost_no_claim(open_queue):
    """Also if they have delayed tasks or limits. The worker still learns of these limits."""
    queue = open_queue(principal="shop")
    queue.send_all([Message(name, {}, delay=60, priority=priority) for name in QUEUES for priority in (0, 9)])
    queue.limit(QUEUES[3], running=2)
    wanted = queue.send(QUEUES[7], {}, priority=4).task_id
    statements = []
    sa.event.listen(queue.engine, "before_cursor_execute", lambda *event: statements.append(event[2]))
    answer = ask_all_queues(queue)
    assert [claim.task_id for claim in answer.claims] == [wanted]
    assert answer.limited == (QUEUES[3],)
    assert sum("ready AS" in statement for statement in statements) == 2


def test_9_12_an_expired_lease_is_claimed_in_any_of_the_queues(open_queue, clock):
    queue = open_queue(principal="shop")
    queue.send_all([Message(name, {}) for name in QUEUES[-2:]])
    assert len(ask_all_queues(queue).claims) == 2
    clock.advance(LEASE_SECONDS)
    assert [claim.attempt for claim in ask_all_queues(queue).claims] == [2, 2]


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("rounds", [3, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
def test_9_12_a_fleet_claims_little_and_leaves_no_task_waiting(open_queue, database_url, monkeypatch, rounds):
    """Nobody polls here. Single tasks cost few claims, and each task of a burst still wakes a worker of its own."""
    monkeypatch.setattr("recovery.worker.execution.scheduler.PAUSE_SECONDS", 600)
    monkeypatch.setattr("recovery.storage.watcher.RIVAL_SECONDS", 0.05)
    context = multiprocessing.get_context("fork")
    claims = context.Value("i", 0)
    everybody = context.Barrier(WORKERS)
    has_ended = context.Event()
    queue = open_queue(clock=None, principal="shop")

    def count_claim(_connection, _cursor, statement, *_):
        with claims.get_lock():
            claims.value += "claimed AS" in statement

    def handle(payload):
        if payload:
            everybody.wait(30)

    def work(owner):
        with Queue.open(database_url) as own:
            sa.event.listen(own.engine, "before_cursor_execute", count_claim)
            worker = Worker(own, handle, owner=owner)
            threading.Thread(target=lambda: (has_ended.wait(), worker.stop())).start()
            worker.run()

    def run_single_tasks(count):
        for _ in range(count):
            assert queue.wait(queue.send("default", {}).task_id, 30).state == "done"

    owners = [f"worker {number}" for number in range(WORKERS)]
    for owner in owners:  # Each worker then knows of the others from its start.
        queue.note_worker(owner, ["default"])
    children = [fork(partial(work, owner)) for owner in owners]
    try:
        for _ in range(rounds):
            run_single_tasks(5)
            burst = queue.send_all([Message("default", {"waits": True})] * WORKERS)
            assert {queue.wait(ack.task_id, 60).state for ack in burst} == {"done"}
        run_single_tasks(10)
        before = claims.value
        run_single_tasks(20)
        # One claim gets the task, and one is made as it ends.
        assert claims.value - before <= 20 * 4
    finally:
        has_ended.set()
        assert [exit_code(child) for child in children] == [0] * WORKERS


@only_postgresql
def test_9_12_a_watcher_looks_on_its_listening_connection(open_queue):
    queue = open_queue(clock=None, principal="shop")
    queue.send("mail", {}, delay=0.05)
    checkouts = []
    woken = threading.Event()
    sa.event.listen(queue.engine, "begin", lambda connection: checkouts.append(connection.connection.driver_connection))
    with queue.runtime.watch_tasks(["mail"], woken.set):
        assert woken.wait(30)
        assert [driver.autocommit for driver in checkouts] == [True]


SHOP = """
import os, threading, recovery, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

app = recovery.App(session=sessionmaker(sa.create_engine(os.environ["SHOP_URL"])), principal="shop")

@app.task(session=True)
def confirm(session):
    '''Needs a second connection of the queue again and again, as threads do.'''
    runtime = app.get_queue().runtime
    backends = {runtime.read(lambda _: runtime.read(backend_of)) for _ in range(30)}
    assert len(backends) < 15, "it has connected for each call"


def backend_of(connection):
    return connection.exec_driver_sql("SELECT pg_backend_pid()").scalar()
"""


@only_postgresql
def test_9_23_a_process_with_one_slot_keeps_three_connections(command, database_url):
    (command.folder / "shop.py").write_text(SHOP)
    url = sa.make_url(database_url).set(drivername="postgresql+psycopg").update_query_dict({"application_name": "shop"})
    worker_url = url.render_as_string(hide_password=False)
    command.start("work", "--app", "shop:app", "--url", worker_url, SHOP_URL=worker_url)
    with ExitStack() as stack:
        queue = stack.enter_context(Queue.open(database_url, principal="shop"))
        admin = stack.enter_context(psycopg.connect(database_url, autocommit=True))
        for _ in range(3):
            assert queue.wait(queue.send("default", {"recovery:function": "confirm"}).task_id, 60).state == "done"
        count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'shop' AND datname = current_database()"
        wait_for(lambda: admin.execute(count).fetchone() == (3,))


def test_9_12_only_an_idle_worker_whose_task_succeeded_gets_the_first_chance(open_queue):
    queue = open_queue(principal="shop")
    queue.note_worker("rival", ["default"])
    delays = []

    def handle(payload):
        delays.append(worker.execution_state.wake_delay.longest_seconds())
        return 1 / payload["divisor"]

    for divisor in (1, 0):
        queue.send("default", {"divisor": divisor}, max_attempts=1)
        worker = Worker(queue, handle)
        worker.execution_state.wake_delay.rivals = 1
        worker.run(drain=True)
        delays.append(worker.execution_state.wake_delay.longest_seconds())
    assert list(map(bool, delays)) == [True, False, True, True]
