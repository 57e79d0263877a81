"""Functions with `batch=`, whose tasks a worker runs many at a time (clauses 4.41 to 4.43)."""

import asyncio
import logging
import sqlite3
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass, field
from datetime import date
from typing import Annotated

import pytest
import sqlalchemy as sa

from recovery import (
    App,
    Backoff,
    Later,
    Message,
    Misconfigured,
    Permanent,
    Postponed,
    Queue,
    TaskLogFilter,
    current_claim,
    handlers,
    report_cost,
)
from recovery.storage.log import warn_once
from recovery.testing import redirect, run_claimable, run_claimable_async, run_request, sent
from recovery.worker import EmbeddedWorker, Worker
from tests.plugins.commands import PATIENCE_SECONDS, SHORT_LEASE_SECONDS, wait_for
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop

in_threads = pytest.mark.parametrize("way", ["threads"], indirect=True)
soaks = pytest.mark.release(part="soaks")
not_async = pytest.mark.parametrize("way", ["main thread", "threads"], indirect=True)


@pytest.fixture(autouse=True)
def _fresh_warnings():
    warn_once.cache_clear()


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def live_queue(open_queue):
    """A queue with the real clock."""
    return open_queue(principal="shop", clock=None, lease_seconds=60, backoff=600)


def doubling(way, calls, during=lambda numbers: None, **options):
    @way.task(**{"batch": 100} | options)
    def double(numbers: list[int], factor: int = 2):
        calls.append(list(numbers))
        during(numbers)
        return [factor * number for number in numbers]

    return double


def rewarding(shop, calls, during=lambda session, order_ids: None, **options):
    @shop.task(**{"batch": 100} | options)
    def reward(session, order_ids: list[int]):
        calls.append(list(order_ids))
        during(session, order_ids)
        session.add_all(Point(order_id=order_id) for order_id in order_ids)
        return [f"order {order_id}" for order_id in order_ids]

    return reward


def send_each(queue, function, items):
    return [ack.task_id for ack in queue.send_all([function.message([item]) for item in items])]


def column(queue, name):
    return [getattr(task, name) for task in sent(queue, "default")]


@contextmanager
def working(queue, app, **options):
    worker = Worker(queue, app, **options)
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        yield worker
    finally:
        worker.stop()
        thread.join()


def test_4_41_lists_are_joined_in_order_and_each_task_gets_its_part(queue, way):
    calls = []
    double = doubling(way, calls, batch=5)
    lists = [[1], [2, 3], [], [4, 5], [6, 7, 8, 9, 10, 11]]
    queue.send_all([double.message(numbers) for numbers in lists])
    outcomes = run_claimable(queue, way.app)
    assert sorted(calls) == [[1, 2, 3, 4, 5], [6, 7, 8, 9, 10, 11]]
    assert column(queue, "result") == [[2 * number for number in numbers] for numbers in lists]
    assert [(outcome.state, outcome.attempt, outcome.function) for outcome in outcomes] == [("done", 1, "double")] * 5


@pytest.mark.slow
def test_4_41_a_session_commits_the_writes_with_all_results(shop):
    calls = []
    send_each(shop.queue, rewarding(shop, calls), range(250))
    assert len(run_claimable(shop.queue, shop.app)) == 250
    assert sorted(map(len, calls)) == [50, 100, 100]
    assert sorted(shop.points()) == list(range(250))
    assert column(shop.queue, "result") == [[f"order {number}"] for number in range(250)]


@plain
def test_4_41_only_equal_senders_arguments_and_carried_values_share_a_call(queue, open_queue, way):
    tenant = ContextVar("tenant")
    way.app = App(carry=[tenant])
    calls = []
    double = doubling(way, calls, during=lambda numbers: calls[-1].append(tenant.get(None)))
    queue.send_all([double.message([1]), double.message([2], factor=3), double.message([3]), double.message([4], 3)])
    open_queue(principal="other").send(double.message([5]))
    run_claimable(queue, way.app)
    assert calls == [[1, 3, None], [2, 4, None], [5, None]]
    calls.clear()
    for number, name in enumerate("aba"):
        tenant.set(name)
        queue.send(double.message([number]))
    run_claimable(queue, way.app)
    assert calls == [[0, 2, "a"], [1, "b"]]


@dataclass
class Line:
    number: int


@plain
def test_4_41_items_and_results_are_converted_and_none_is_a_result(queue, way):
    @way.task(batch=10)
    def copy(lines: Annotated[list[Line], "the lines"], /, keep: bool) -> list[Line] | None:
        return [Line(line.number + len(lines)) for line in lines] if keep else None

    queue.send_all([copy.message([Line(number)], keep=number < 2) for number in range(4)])
    run_claimable(queue, way.app)
    assert column(queue, "result") == [[{"number": 2}], [{"number": 3}], None, None]


@plain
@pytest.mark.parametrize("result", [lambda n: n[1:], len, tuple, lambda n: [object()] * len(n)], ids=list("abcd"))
def test_4_41_any_other_result_fails_a_task_permanently(queue, way, result):
    wrong = way.task(batch=10, name="wrong")(lambda numbers: result(numbers) if 2 in numbers else numbers)
    send_each(queue, wrong, range(4))
    run_claimable(queue, way.app)
    assert column(queue, "state") == ["done", "done", "failed", "done"]
    assert column(queue, "attempts") == [1] * 4


@plain
def test_4_41_results_of_a_reordered_list_never_go_to_the_wrong_tasks(queue, way, caplog):
    send_each(queue, doubling(way, [], during=list.sort), [3, 1, 2])
    run_claimable(queue, way.app)
    assert (column(queue, "result"), "Sort a copy" in caplog.text) == ([[6], [2], [4]], True)


def test_4_42_one_bad_item_costs_15_calls_and_only_its_own_attempt(shop):
    calls = []
    reward = rewarding(shop, calls, lambda session, order_ids: 37 in order_ids and 1 / 0)
    send_each(shop.queue, reward, range(100))
    run_claimable(shop.queue, shop.app)
    assert len(calls) <= 15
    assert sorted(shop.points()) == [number for number in range(100) if number != 37]
    assert column(shop.queue, "attempts") == [1] * 100
    assert [task.payload["order_ids"] for task in shop.queue.tasks(state="retrying")] == [[37]]
    assert shop.failures == [("ZeroDivisionError", False)]


@plain
@pytest.mark.parametrize(("error", "state"), [(Permanent(), "failed"), (Later(60), "pending"), (SystemExit, "pending")])
def test_4_42_an_exception_applies_only_to_a_task_that_raises_it_alone(queue, way, error, state):
    @way.task(batch=10)
    def consume(items: list[dict], options: dict):
        assert options.pop("is_fresh") and all(item.pop("is_fresh") for item in items)
        if {"n": 1} in items:
            raise error

    queue.send_all([consume.message([{"n": n, "is_fresh": True}], {"is_fresh": True}) for n in range(4)])
    run_claimable(queue, way.app)
    assert column(queue, "state") == ["done", state, "done", "done"]


def test_4_42_postponed_applies_to_all_tasks_at_once(queue, way):
    def refuse(numbers):
        raise Postponed("429", seconds=30)

    calls = []
    send_each(queue, doubling(way, calls, refuse), range(100))
    run_claimable(queue, way.app)
    assert (len(calls), set(column(queue, "state")), set(column(queue, "attempts"))) == (1, {"pending"}, {0})


@pytest.mark.slow
@plain
def test_4_42_one_item_that_is_always_postponed_does_not_hold_the_others(queue, way):
    def refuse(numbers):
        if 0 in numbers:
            raise Postponed("500", seconds=30)

    calls = []
    send_each(queue, doubling(way, calls, refuse, expires_in=900), range(16))
    Worker(queue, way.app).run(drain=True)
    assert column(queue, "state") == ["expired"] + ["done"] * 15, calls
    assert list(map(len, calls[:4])) == [16, 16, 16, 8]


@plain
def test_4_42_after_an_outage_the_retries_are_merged_but_not_the_last_attempts(queue, way):
    def refuse(numbers):
        raise ConnectionError

    calls = []
    send_each(queue, doubling(way, calls, refuse, max_attempts=3, backoff=5), range(4))
    Worker(queue, way.app, pause_after=0).run(drain=True)
    assert list(map(len, calls)) == [4, 2, 1, 1, 2, 1, 1] * 2 + [1] * 4
    assert column(queue, "state") == ["failed"] * 4


@pytest.mark.slow
@plain
def test_4_42_small_tenants_neither_shrink_a_large_ones_calls_nor_fill_the_history(live_queue, way):
    def wait_for_release(numbers):
        if len(calls) <= 4:
            wait_for(lambda: live_queue.count_tasks(state="running") == len(numbers))

    calls = []
    double = doubling(way, calls, wait_for_release, batch=20)
    tenants = [number if number in (1, 2, 3) else 0 for number in range(60)]
    acks = live_queue.send_all([double.message([number], tenant) for number, tenant in enumerate(tenants)])
    run_claimable(live_queue, way.app)
    assert list(map(len, calls)) == [17, 1, 1, 1, 20, 20]
    assert str(live_queue.explain(acks[3].task_id)).count("running -> pending") == 1


@plain
@pytest.mark.parametrize("writes", ["one by one", "in one statement", "through the driver"])
def test_4_42_a_rollback_for_one_item_does_not_lose_the_others(shop, writes):
    @shop.task(batch=100)
    def add(session, ids: list[int]):
        rows = [{"id": number, "order_id": number} for number in ids]
        for part in [rows] if writes == "in one statement" else rows:
            try:
                if writes == "through the driver":
                    with closing(session.connection().connection.cursor()) as cursor:
                        cursor.execute("INSERT INTO points VALUES ({id}, {order_id})".format_map(part))
                else:
                    session.execute(sa.insert(Point.__table__), part)
            except (sa.exc.IntegrityError, shop.engine.dialect.loaded_dbapi.IntegrityError):
                session.rollback()

    send_each(shop.queue, add, [1, 2, 3, 2, 4])
    run_claimable(shop.queue, shop.app)
    with shop.engine.connect() as connection:
        assert sorted(connection.scalars(sa.select(Point.id))) == [1, 2, 3, 4]
    assert column(shop.queue, "state") == ["done"] * 5


@pytest.mark.slow
@plain
def test_4_42_calls_become_smaller_after_a_timeout(live_queue, way):
    calls = []
    double = doubling(way, calls, lambda numbers: time.sleep(60 * (len(numbers) > 4)), batch=8, timeout_seconds=0.5)
    send_each(live_queue, double, range(16))
    run_claimable(live_queue, way.app)
    assert list(map(len, calls)) == [8, 4, 4]


def test_4_42_the_logs_of_a_merged_call_name_its_function(queue, way):
    record = logging.makeLogRecord({})
    first, _ = send_each(queue, doubling(way, [], lambda _: TaskLogFilter().filter(record)), range(2))
    run_claimable(queue, way.app)
    assert (record.function, first.startswith(record.task_id)) == ("double", True)


@plain
def test_4_42_postponed_also_holds_back_the_other_half_of_a_split(queue, way):
    def refuse(numbers):
        raise Postponed("429", seconds=30) if len(calls) > 1 else ValueError()

    calls = []
    send_each(queue, doubling(way, calls, refuse), range(10))
    run_claimable(queue, way.app)
    assert (len(calls), set(column(queue, "state")), set(column(queue, "attempts"))) == (2, {"pending"}, {0})


@plain
def test_4_42_a_function_that_only_fails_when_merged_causes_a_warning(queue, way, caplog):
    double = doubling(way, [], lambda numbers: 0 in numbers and 1 / 0)
    send_each(queue, double, range(64))
    run_claimable(queue, way.app)
    assert "keep failing" not in caplog.text
    way.app = App()
    send_each(queue, doubling(way, [], lambda numbers: len(numbers) > 1 and 1 / 0), range(8))
    run_claimable(queue, way.app)
    assert caplog.text.count("keep failing with ZeroDivisionError") == 1


@pytest.mark.parametrize("culprit", ["around", "after_commit", "lost answer"])
def test_4_42_a_call_is_never_split_after_its_commit(shop, culprit, monkeypatch):
    @contextmanager
    def raising_at_exit():
        yield
        raise ValueError

    def sabotage(session, order_ids):
        if culprit == "after_commit":
            sa.event.listen(session, "after_commit", lambda _: 1 / 0)
        elif culprit == "lost answer":
            commit = shop.used_engine.dialect.do_commit
            monkeypatch.setattr(shop.used_engine.dialect, "do_commit", lambda driver: (commit(driver), 1 / 0))

    calls = []
    if culprit == "around":
        shop.app.around(raising_at_exit)
    send_each(shop.queue, rewarding(shop, calls, sabotage), range(4))
    outcomes = run_claimable(shop.queue, shop.app)
    assert (len(calls), shop.points(), shop.failures) == (1, [0, 1, 2, 3], [])
    assert [outcome.state for outcome in outcomes] == column(shop.queue, "state") == ["done"] * 4


@plain
def test_4_42_a_commit_that_fails_costs_each_task_an_attempt(shop):
    calls = []
    fail_commit = lambda session, _: sa.event.listen(session.connection(), "commit", lambda _: 1 / 0)  # noqa: E731
    send_each(shop.queue, rewarding(shop, calls, fail_commit), range(3))
    run_claimable(shop.queue, shop.app)
    assert (len(calls), shop.points(), shop.failures) == (1, [], [("ZeroDivisionError", False)] * 3)
    assert shop.queue.count_tasks(state="retrying") == 3


def test_4_42_a_session_goes_on_without_a_cancelled_task(shop, open_queue):
    calls = []
    other = open_queue(principal="shop")
    reward = rewarding(shop, calls, lambda *_: len(calls) == 1 and other.cancel(task_ids[2]))
    task_ids = send_each(shop.queue, reward, range(6))
    outcomes = run_claimable(shop.queue, shop.app)
    assert calls == [[0, 1, 2, 3, 4, 5], [0, 1, 3, 4, 5]]
    assert shop.points() == [0, 1, 3, 4, 5]
    assert sorted(outcome.state for outcome in outcomes) == ["done"] * 5 + ["lost"]


@plain
def test_4_42_without_a_session_a_cancel_leaves_the_others_alone(queue, way):
    calls = []
    task_ids = send_each(queue, doubling(way, calls, lambda _: queue.cancel(task_ids[1])), range(3))
    run_claimable(queue, way.app)
    assert (calls, column(queue, "state")) == ([[0, 1, 2]], ["done", "cancelled", "done"])


@plain
def test_4_42_a_task_that_is_cancelled_while_it_waits_for_its_call_never_runs(queue, way):
    calls = []
    double = doubling(way, calls, lambda _: [queue.cancel(task_ids[index]) for index in (2, 4)])
    factors = (1, 2, 2, 2, 3)
    task_ids = [queue.send(double.message([n], factor)).task_id for n, factor in enumerate(factors)]
    run_claimable(queue, way.app)
    assert calls == [[0], [1, 3]]


@pytest.mark.slow
@only_postgresql
def test_4_42_a_cancel_reaches_a_split_call_that_overlaps_a_claim(live_queue, engine):
    """With a hundred slots, the worker splits one call while it is still claiming for another."""
    app = App()
    app.queue("default", slots=2)
    calls = []
    is_claiming = threading.Event()
    has_raised = asyncio.Event()
    is_split = threading.Event()

    @sa.event.listens_for(engine, "commit")
    def delay_second_claim(connection):
        if calls and connection.exec_driver_sql("SELECT count(*) FROM tasks WHERE state = 'running'").scalar() == 6:
            is_claiming.set()
            is_split.wait(PATIENCE_SECONDS)

    @app.handler("other", slots=100)
    async def end_after_first_call(payload):
        await has_raised.wait()

    @app.task(batch=100)
    async def index(numbers: list[int]):
        calls.append(numbers)
        if len(calls) == 1:
            send_each(live_queue, index, [4])
            wait_for(is_claiming.is_set)
            live_queue.cancel(task_ids[2])
            has_raised.set()
            raise ValueError("too many")

    live_queue.send("other", {})
    task_ids = send_each(live_queue, index, range(4))
    with Queue(engine, lease_seconds=600) as workers_queue:
        Worker(workers_queue, app, report=lambda _: is_split.set()).run(drain=True)
    assert sorted(calls[1:]) == [[0, 1], [3], [4]]


@pytest.mark.slow
@only_postgresql
@plain
def test_4_42_a_key_that_a_sender_has_locked_does_not_repeat_a_call(shop, engine):
    calls = []
    reward = rewarding(shop, calls)
    shop.queue.send_all([reward.using(key=f"k{number % 3}").message([number]) for number in range(4)])
    with engine.begin() as sender:
        sender.exec_driver_sql("SELECT 1 FROM task_keys WHERE key IN ('k0', 'k1') FOR UPDATE")
        run_claimable(shop.queue, shop.app)
        assert (calls, shop.points()) == ([[0, 1, 2]], [0, 1, 2])
    wait_for(lambda: not shop.queue.count_tasks(state="blocked"))
    shop.queue.send(reward.using(key="k1").message([4]))
    run_claimable(shop.queue, shop.app)
    assert calls[1:] == [[3, 4]]


@only_postgresql
@pytest.mark.parametrize("rounds", [pytest.param(3, marks=pytest.mark.slow), pytest.param(100, marks=soaks)])
@in_threads
def test_4_42_senders_with_the_same_keys_race_with_calls(shop, live_queue, rounds):
    """Each item runs once, and in the order of its key."""
    calls = []
    reward = rewarding(shop, calls)

    def send_lane(lane):
        for number in range(lane, 40 * rounds, 4):
            live_queue.send(reward.using(key=f"k{number % 20}").message([number]))

    with working(live_queue, shop.app), ThreadPoolExecutor(4) as senders:
        list(senders.map(send_lane, range(4)))
        wait_for(lambda: not live_queue.count_tasks(state="open"))
    items = [item for call in calls for item in call]
    assert sorted(items, key=lambda item: item % 20) == sorted(range(40 * rounds), key=lambda item: item % 20)


def test_4_41_tasks_with_keys_keep_their_order(shop):
    calls = []
    reward = rewarding(shop, calls)
    shop.queue.send_all([reward.using(key=f"k{number % 10}").message([number]) for number in range(50)])
    run_claimable(shop.queue, shop.app)
    assert calls == [list(range(start, start + 10)) for start in range(0, 50, 10)]


@plain
def test_4_42_no_task_of_a_call_counts_as_open_for_its_own_unique_sends(shop):
    def send_again(session, order_ids):
        for order_id in order_ids:
            if order_id < 10:
                reward.using(key=f"k{order_id}", if_open="unique").send([order_id + 10])

    reward = rewarding(shop, [], send_again)
    shop.queue.send_all([reward.using(key=f"k{number}").message([number]) for number in range(3)])
    run_claimable(shop.queue, shop.app)
    assert shop.points() == [0, 1, 2, 10, 11, 12]


@pytest.mark.slow
@plain
def test_4_41_the_calls_of_a_workflow_are_merged(shop):
    calls = []
    reward = rewarding(shop, calls)
    shop.app.handler("campaign")(lambda payload, task: task.call_all([reward.message([n]) for n in range(500)]))
    request = run_request(shop.queue, shop.app, shop.queue.send("campaign", {}).task_id)
    assert (request.result, len(calls)) == ([[f"order {number}"] for number in range(500)], 5)


@plain
def test_4_42_a_task_that_cannot_spare_an_attempt_runs_alone(queue, way, clock):
    calls = []
    double = doubling(way, calls)
    queue.send(double.message([0]))
    queue.fail(queue.claim("w"), "first attempt", delay=0)
    special = ({"max_attempts": 1}, {"expires_in": 1}, {"budget_usd": 1}, {}, {})
    queue.send_all([double.using(**options).message([n]) for n, options in enumerate(special, 1)])
    queue.send("default", {"recovery:function": "double", "numbers": "not a list"})
    run_claimable(queue, way.app)
    assert calls == [[0], [1], [2], [3], [4, 5]]
    assert column(queue, "state") == ["done"] * 6 + ["failed"]


@plain
def test_4_42_a_queues_approval_is_asked_for_each_task(queue, way):
    calls = []
    double = doubling(way, calls)
    way.app.queue("default", approval="boss")
    send_each(queue, double, range(2))
    run_claimable(queue, way.app)
    for question in queue.questions():
        queue.answer(question.task_id, "yes", "boss")
    run_claimable(queue, way.app)
    assert calls == [[0], [1]]


@plain
def test_4_42_the_functions_attempts_are_stored_before_the_merged_call(queue, way):
    stored = []
    doubling(way, [], lambda _: stored.append(column(queue, "max_attempts")), max_attempts=5)
    queue.send_all([Message("default", {"recovery:function": "double", "numbers": [n]}) for n in range(3)])
    run_claimable(queue, way.app)
    assert stored == [[5, 5, 5]]


def test_4_42_reports_go_to_the_first_task_and_around_hooks_run_for_each_call(shop):
    claims = []

    @shop.app.around
    @contextmanager
    def note_claim():
        claims.append(current_claim())
        yield

    def report(session, order_ids):
        report_cost(1)
        handlers.log(f"{len(order_ids)} orders")
        assert len(order_ids) < 4

    task_ids = send_each(shop.queue, rewarding(shop, [], report), range(4))
    run_claimable(shop.queue, shop.app)
    assert claims == [None] * 3
    assert column(shop.queue, "cost_usd") == [2, None, 1, None]
    assert shop.queue.logs(task_ids[0]).output == "4 orders\n2 orders\n"


@pytest.mark.slow
def test_4_42_a_timeout_costs_each_task_an_attempt_and_counts_as_one_failure(live_queue, way, caplog):
    def hang(numbers):
        while True:
            handlers.raise_if_interrupted()
            time.sleep(0.01)

    calls = []
    errors = []
    way.app.on_failure(lambda error, claim: errors.append(type(error)))
    send_each(live_queue, doubling(way, calls, hang, timeout_seconds=0.2), range(10))
    with working(live_queue, way.app):
        wait_for(lambda: len(errors) == 10)
    assert (len(calls), set(errors), "in a row" in caplog.text) == (1, {TimeoutError}, False)
    assert column(live_queue, "last_error") == ["timed out after 0.2 s"] * 10


@pytest.mark.slow
@plain
def test_4_42_a_call_is_interrupted_once_all_of_its_tasks_are_cancelled(live_queue, way):
    def cancel_and_wait(numbers):
        for task_id in task_ids:
            live_queue.cancel(task_id)
        wait_for(handlers.should_stop)

    task_ids = send_each(live_queue, doubling(way, [], cancel_and_wait), range(3))
    assert [outcome.state for outcome in run_claimable(live_queue, way.app)] == ["lost"] * 3


@pytest.mark.slow
@not_async
def test_4_42_tasks_that_do_not_begin_in_time_keep_their_place_and_the_next_claim_is_smaller(live_queue, way):
    """Each task has its own argument, and so needs its own call."""
    way.app.queue("default", slots=1)
    if way.name == "threads":
        way.app.handler("other")(lambda payload: None)
    calls = []
    running = []

    def wait_for_release(numbers):
        if len(calls) == 1:
            wait_for(lambda: live_queue.count_tasks(state="pending") == 11)
        running.append(live_queue.count_tasks(state="running"))

    double = doubling(way, calls, wait_for_release, batch=10)
    live_queue.send_all([double.message([number], number) for number in range(12)])
    outcomes = run_claimable(live_queue, way.app)
    assert (calls, running) == ([[number] for number in range(12)], [1] * 12)
    assert column(live_queue, "attempts") == [1] * 12
    assert sum(outcome.is_put_off for outcome in outcomes) == 9


@plain
def test_4_42_a_stop_releases_the_waiting_tasks(queue, way):
    calls = []
    double = doubling(way, calls, lambda _: worker.stop())
    queue.send_all([double.message([number], number // 2) for number in range(4)])
    worker = Worker(queue, way.app)
    worker.run(drain=True)
    assert (calls, column(queue, "state")) == ([[0, 1]], ["done", "done", "pending", "pending"])
    assert column(queue, "attempts") == [1, 1, 0, 0]


@in_threads
def test_4_43_a_slot_is_one_call_and_limits_count_tasks(queue, way):
    calls = []
    send_each(queue, doubling(way, calls, batch=10), range(20))
    queue.limit("default", running=4)
    run_claimable(queue, way.app)
    assert sorted(map(len, calls)) == [4] * 5


@only_sqlite
@pytest.mark.slow
def test_4_43_a_process_claims_at_most_10000_tasks(queue):
    app = App()
    app.queue("default", slots=20)
    counts = []
    count = app.task(lambda items: counts.append(len(items)), name="count", batch=1000)
    for _ in range(2):
        send_each(queue, count, range(5_500))
    claims = []
    worker = Worker(queue, app, on_claim=lambda claim: claim and claims.append(bool(counts)))
    worker.run(drain=True)
    assert (claims.count(False), sum(counts)) == (10_000, 11_000)


@plain
def test_4_43_hook_tasks_are_claimed_one_for_each_slot(queue, way):
    running = []
    double = doubling(way, [])
    double.on_abandoned(lambda task: running.append(queue.count_tasks(state="running", queue="default.abandoned")))
    run_claimable(queue, way.app)
    for task_id in send_each(queue, double, range(3)):
        queue.cancel(task_id)
    run_claimable(queue, way.app)
    assert running == [1, 1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["threads", "coroutines"], indirect=True)
def test_4_41_an_embedded_worker_merges(live_queue, database_url, way):
    way.app = App(url=database_url, principal="shop")
    calls = []
    send_each(live_queue, doubling(way, calls), range(30))
    with EmbeddedWorker(way.app):
        wait_for(lambda: live_queue.count_tasks(state="done") == 30)
    assert calls == [list(range(30))]


@pytest.mark.parametrize("way", ["main thread", "coroutines"], indirect=True)
def test_4_41_a_redirected_test_merges(way):
    way.app = App(principal="shop")
    calls = []
    double = doubling(way, calls, lambda numbers: 0 in numbers and 1 / 0)
    engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool, connect_args={"check_same_thread": False})
    with engine.connect() as connection, redirect(way.app, connection) as queue:
        send_each(queue, double, range(4))
        if way.name == "coroutines":
            asyncio.run(run_claimable_async(queue, way.app))
        else:
            run_claimable(queue, way.app)
    engine.dispose()
    assert calls == [[0, 1, 2, 3], [0, 1], [0], [1], [2, 3]]


def takes_list(items: list[int]): ...
def takes_number(item: int): ...
def takes_many(*items): ...
def takes_later_type(items: "list[DefinedLater]"): ...  # noqa: F821


@pytest.mark.parametrize(
    ("function", "options", "remedy"),
    [
        (takes_list, {"max_attempts": 1}, "at least 2 attempts"),
        (takes_list, {"claim": True}, "into the items"),
        (takes_list, {"steps": True}, "in a workflow"),
        (takes_list, {"approval": "boss"}, "in a workflow"),
        (takes_list, {"cron": "@daily"}, "Schedule another function"),
        (takes_list, {"every": 60}, "Schedule another function"),
        (takes_list, {"batch": 1}, "from 2 to 1"),
        (takes_list, {"batch": 1001}, "from 2 to 1"),
        (takes_list, {"batch": True}, "must be an int"),
        (takes_list, {"session": True}, "must be a list"),
        (takes_number, {}, "must be a list"),
        (takes_many, {}, "must be a list"),
    ],
)
def test_4_43_a_wrong_registration_is_refused_with_its_remedy(function, options, remedy):
    with pytest.raises(Misconfigured, match=remedy):
        App().task(function, **{"batch": 10} | options)


def test_4_43_the_function_is_alone_in_its_queue_and_batch_is_no_default():
    for first, second in (({"batch": 2}, {}), ({}, {"batch": 2})):
        app = App()
        app.task(takes_list, aliases=["old"], **first)
        with pytest.raises(Misconfigured, match="a queue of its own"):
            app.task(takes_later_type, **second)
    with pytest.raises(Misconfigured, match="defaults does not support the option batch"):
        App(defaults={"batch": 10})


@pytest.mark.slow
@not_async
def test_4_42_a_cancelled_task_keeps_its_key_while_its_call_goes_on(live_queue, way):
    def cancel_and_wait(numbers):
        if numbers != [2]:
            live_queue.cancel(first.task_id)
            assert live_queue.task(successor.task_id).state == "blocked"

    double = doubling(way, [], cancel_and_wait, permanent=AssertionError)
    first, _, successor = live_queue.send_all(double.using(key=f"k{item % 2}").message([item]) for item in range(3))
    run_claimable(live_queue, way.app)
    assert column(live_queue, "state") == ["cancelled", "done", "done"]


@pytest.mark.slow
@not_async
def test_4_42_a_call_is_not_interrupted_while_one_task_needs_it(open_queue, way):
    queue = open_queue(principal="shop", clock=None, lease_seconds=SHORT_LEASE_SECONDS, backoff=600)

    def wait_for_a_renewal():
        lease_until = queue.task(other_id).lease_until
        wait_for(lambda: handlers.should_stop() or queue.task(other_id).lease_until != lease_until)

    def cancel_and_wait(numbers):
        queue.cancel(first_id)
        # The first renewal may have begun before the cancel. The second shows it to the worker, which then reacts.
        for _ in range(3):
            wait_for_a_renewal()
        assert not handlers.should_stop()

    calls = []
    first_id, other_id = send_each(queue, doubling(way, calls, cancel_and_wait, permanent=AssertionError), range(2))
    run_claimable(queue, way.app)
    assert (calls, column(queue, "state")) == ([[0, 1]], ["cancelled", "done"])


@plain
def test_4_42_run_request_waits_for_the_end_of_a_postponement(queue, way):
    calls = []

    def is_busy_at_first(numbers):
        if len(calls) == 1:
            raise Postponed("the provider is busy", seconds=30)

    double = doubling(way, calls, is_busy_at_first)
    way.app.handler("campaign")(lambda payload, task: task.call(double.message([4])))
    assert run_request(queue, way.app, queue.send("campaign", {}).task_id).result == [8]


def test_4_41_a_dict_gives_each_task_the_results_of_its_own_items(queue, way):
    @way.task(batch=10)
    def weekdays(days: list[date]):
        days.sort()
        return {day: day.weekday() for day in [*days, date.max] if day.day != 9}

    queue.send_all([weekdays.message([date(2024, 1, day) for day in days]) for days in ([3, 1], [2], [3], [9])])
    run_claimable(queue, way.app)
    assert column(queue, "result") == [[2, 0], [1], [2], None]
    assert "lacks 1 of 1 items" in column(queue, "reason")[3]


def test_4_41_only_the_tasks_whose_items_a_dict_lacks_run_again_and_that_costs_no_attempt(queue, way):
    calls = []

    @way.task(batch=10)
    def look_up(numbers: list[int]):
        calls.append(list(numbers))
        return {number: "found" for number in numbers[:3] if number != 6}

    send_each(queue, look_up, range(8))
    run_claimable(queue, way.app)
    assert calls == [[0, 1, 2, 3, 4, 5, 6, 7], [3, 4, 5, 6, 7], [6, 7], [6]]
    assert (column(queue, "state"), column(queue, "attempts")) == (["done"] * 6 + ["failed", "done"], [1] * 8)


def test_4_41_a_backoff_need_not_be_hashable(queue):
    @dataclass(frozen=True)
    class Listed(Backoff):
        delays: list[int] = field(default_factory=list)

    app = App()
    double = app.task(lambda numbers: [2 * n for n in numbers], name="double", batch=10, backoff=Listed(1))
    send_each(queue, double, range(3))
    run_claimable(queue, app)
    assert column(queue, "state") == ["done"] * 3


@plain
def test_4_46_deleted_rows_are_no_outage_although_a_call_with_only_those_raises(queue, way, caplog):
    @way.task(batch=32)
    def embed(numbers: list[int]):
        return {max(number for number in numbers if number == 0): "embedded"}

    def report(outcome):
        outcomes.append(outcome)
        if len(outcomes) == 32:
            worker.stop()

    outcomes = []
    send_each(queue, embed, range(32))
    worker = Worker(queue, way.app, report=report)
    worker.run()
    assert column(queue, "attempts") == [1] * 32
    assert "Calls keep failing" not in caplog.text


@pytest.mark.parametrize(("event", "state"), [("cancel", "cancelled"), ("stop", "pending")])
def test_4_41_a_task_whose_item_is_missing_does_not_run_again_after_a_cancel_or_a_stop(queue, way, event, state):
    calls = []

    @way.task(batch=10)
    def look_up(numbers: list[int]):
        calls.append(list(numbers))
        queue.cancel(column(queue, "task_id")[1]) if event == "cancel" else worker.stop()
        return {0: "found"}

    send_each(queue, look_up, range(2))
    worker = Worker(queue, way.app)
    worker.run(drain=True)
    assert (calls, column(queue, "state")) == ([[0, 1]], ["done", state])


@plain
@pytest.mark.parametrize(
    ("result", "has_session"),
    [({0: 7}, True), ({}, False), (Counter([0, "1"]), False), ({0: OSError()}, False)],
    ids=["session", "all are missing", "defaults and other keys", "no task is done"],
)
def test_4_41_other_dicts_that_lack_items_split_the_call(shop, result, has_session):
    def look_up(numbers):
        calls.append(list(numbers))
        return result

    calls = []
    function = (lambda session, numbers: look_up(numbers)) if has_session else look_up
    send_each(shop.queue, shop.app.task(function, name="look_up", batch=10, session=has_session), range(2))
    run_claimable(shop.queue, shop.app)
    assert (calls, column(shop.queue, "state")[1]) == ([[0, 1], [0], [1]], "failed")


@plain
def test_4_41_unhashable_items_need_a_list(queue, way):
    queue.send(way.task(batch=10, name="rows")(lambda rows: {1: 2}).message([{"id": 1}]))
    run_claimable(queue, way.app)
    assert "needs a list" in column(queue, "reason")[0]


def test_4_41_an_exception_as_a_value_ends_only_its_own_task(queue, way):
    values = [ValueError("bad"), "good", Permanent("never"), Later(60)]
    calls = []
    failures = []
    way.app.on_failure(lambda error, claim: failures.append(error))
    send_each(queue, way.task(batch=10, name="mixed")(lambda numbers: calls.append(numbers) or values), range(4))
    run_claimable(queue, way.app)
    assert column(queue, "state") == ["pending", "done", "failed", "pending"]
    assert (column(queue, "attempts"), len(calls), set(failures)) == ([1, 1, 1, 0], 1, {values[0], values[2]})


@plain
@pytest.mark.parametrize(("error", "call_count"), [(ConnectionError, 7), (Permanent, 1), (Postponed, 1)])
def test_4_41_only_errors_that_can_be_retried_count_as_raised_by_the_call(queue, way, error, call_count):
    calls = []

    @way.task(batch=10)
    def fetch(numbers):
        calls.append(numbers)
        return {number: error() for number in numbers}

    send_each(queue, fetch, range(4))
    run_claimable(queue, way.app)
    assert len(calls) == call_count
    assert set(column(queue, "state")) == {"failed" if error is Permanent else "pending"}


def test_4_41_with_a_session_an_exception_as_a_value_rolls_the_call_back(shop):
    @shop.task(batch=10, permanent=ValueError)
    def reward(session, numbers: list[int]):
        session.add_all(Point(order_id=number) for number in numbers)
        return [ValueError() if number == 1 else None for number in numbers]

    send_each(shop.queue, reward, range(3))
    run_claimable(shop.queue, shop.app)
    assert (column(shop.queue, "state"), sorted(shop.points())) == (["done", "failed", "done"], [0, 2])


@pytest.mark.parametrize("how", ["send", "send_all"])
def test_4_42_the_parts_of_a_split_do_not_send_again(open_queue, way, caplog, how):
    """Each item also sends a message that equals those of the others, and none of those is dropped."""
    queue = open_queue(principal="shop")

    def mail(numbers):
        for number in numbers:
            messages = [Message("mail", {"share": 60 // number}, delay=60), Message("mail", {"share": 0})]
            queue.send_all(messages) if how == "send_all" else list(map(queue.send, messages))

    double = doubling(way, [], mail, permanent=ZeroDivisionError)
    for count in (1, 2):  # A later split sends the same messages anew.
        send_each(queue, double, [1, 2, 3, 0, 4, 5, 6])
        run_claimable(queue, way.app)
        shares = sorted(task.payload["share"] for task in queue.tasks(queue="mail"))
        assert shares == sorted([0] * 6 * count + [60, 30, 20, 15, 12, 10] * count)
    assert "Warning" not in caplog.text


@pytest.mark.parametrize("by_key", [False, True])
def test_4_42_a_part_that_cancels_what_the_failed_call_has_sent_sends_it_anew(open_queue, way, by_key):
    queue = open_queue(principal="shop")
    reminders = {}

    def move_reminders(numbers):
        for number in numbers:
            message = Message("mail", {"share": 60 // number}, key=str(number))
            queue.cancel(queue="mail", key=str(number)) if by_key else queue.cancel(reminders.get(number))
            reminders[number] = queue.send(message).task_id
            queue.send("receipts", {"order": number})

    send_each(queue, doubling(way, [], move_reminders, permanent=ZeroDivisionError), [1, 2, 3, 0, 4, 5, 6])
    run_claimable(queue, way.app)
    assert sorted(task.key for task in queue.tasks(queue="mail", state="open")) == list("123456")
    assert queue.count_tasks(queue="receipts") == 6


def test_4_42_a_listener_that_rejects_one_item_splits_the_call(shop):
    def validate(session):
        if any(point.order_id == 1 for point in session.new):
            raise Permanent("invalid")

    reward = rewarding(shop, [], lambda session, _: sa.event.listen(session, "before_commit", validate))
    send_each(shop.queue, reward, range(3))
    run_claimable(shop.queue, shop.app)
    assert (column(shop.queue, "state"), sorted(shop.points())) == (["done", "failed", "done"], [0, 2])


@plain
def test_4_46_calls_that_keep_losing_a_task_get_smaller(shop):
    sizes = []

    @shop.task(batch=16)
    def reward(session, numbers: list[int]):
        sizes.append(len(numbers))
        if len(sizes) <= 3:
            shop.queue.cancel(sent(shop.queue)[numbers[0]].task_id)

    send_each(shop.queue, reward, range(16))
    run_claimable(shop.queue, shop.app)
    assert (sizes[:4], column(shop.queue, "state").count("done")) == ([16, 15, 7, 3], 13)


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize(
    ("error", "waits"),
    [
        (OSError(), True),
        (Permanent(), False),
        (handlers.Retry(), False),
        (sqlite3.OperationalError(), True),
        (sqlite3.IntegrityError(), False),
        (sa.exc.DataError("", {}, ValueError()), False),
    ],
)
def test_4_46_only_a_possible_outage_stops_the_splitting(queue, way, caplog, error, waits):
    def refuse(numbers):
        raise copy(error)

    def report(outcome):
        outcomes.append(outcome)
        if len(outcomes) == 32:
            worker.stop()

    outcomes = []
    send_each(queue, doubling(way, [], refuse, batch=32), range(32))
    worker = Worker(queue, way.app, report=report)
    worker.run()
    untried = column(queue, "attempts").count(0)
    assert untried >= 24 if waits else untried == 0
    assert len(queue.claim_batch("next worker", 32)) == untried
    assert ("permanent=" in caplog.text) == waits


@plain
def test_4_40_slow_hooks_take_turns_with_batches(queue, way, clock):
    order = []
    double = doubling(way, [], lambda numbers: order.append("b"), batch=2)
    double.on_abandoned(lambda task: order.append("h") or clock.advance(2))
    run_claimable(queue, way.app)
    for number in range(4):
        queue.cancel(queue.send(double.message([number])).task_id)
    send_each(queue, double, range(6))
    outcomes = run_claimable(queue, way.app)
    assert ("".join(order), sum(outcome.is_put_off for outcome in outcomes)) == ("hbhbhbh", 2)


@plain
def test_4_41_a_dict_with_defaults_fills_its_gaps(queue, way):
    send_each(queue, way.task(batch=10, name="count")(lambda numbers: Counter([1, 1])), range(3))
    run_claimable(queue, way.app)
    assert column(queue, "result") == [[0], [2], [0]]


@plain
@only_sqlite
@pytest.mark.slow
def test_4_46_tasks_that_always_fail_do_end(queue, way):
    def report(outcome):
        if outcome.state in ("failed", "expired") and not queue.has_open():
            worker.stop()

    send_each(queue, doubling(way, [], lambda numbers: 1 / 0, batch=8, max_attempts=3), range(8))
    worker = Worker(queue, way.app, report=report)
    worker.run()
    assert (column(queue, "state"), column(queue, "attempts")) == (["failed"] * 8, [3] * 8)
