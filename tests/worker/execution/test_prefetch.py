"""A worker with `prefetch=` claims ahead, but only tasks that a crash cannot harm (clause 4.50)."""

import asyncio
import threading
from collections import Counter

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

from recovery import App, ManualClock, Message, Misconfigured, Postponed, WorkerSlots
from recovery.model.exchange import Exchange, PrefetchDemand
from recovery.testing import sent
from recovery.worker import EmbeddedWorker, Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_sqlite
from tests.worker.running import running

JOBS = """
import os, pathlib, signal, time, recovery
app = recovery.App(principal="shop")

def note(number):
    with open("runs", "a") as runs:
        runs.write(f"{number}\\n")
    if str(number) == os.environ.get("DIES_AT") and not os.path.exists("died"):
        pathlib.Path("died").touch()
        if os.environ.get("WITH_PARENT"):
            os.kill(os.getppid(), signal.SIGKILL)
        os.kill(os.getpid(), signal.SIGKILL)
    return {"number": number}

app.task(note, backoff=0)
app.task(note, name="once", max_attempts=1)
"""


@pytest.fixture
def clock():
    """These tests need the real time."""


@pytest.fixture
def shop(open_queue, monkeypatch):
    monkeypatch.setattr("recovery.worker.execution.reserve.STORE_SECONDS", 600)  # Any task is worth prefetching.
    return open_queue(principal="shop", lease_seconds=60)


@pytest.fixture
def patient(monkeypatch):
    """Every task counts as quick, and none waits too long, however busy the machine is."""
    monkeypatch.setattr("recovery.worker.execution.reserve.WAIT_SECONDS_MAX", 600)


def plain(count, **options):
    return [Message("default", {"n": number}, **options) for number in range(count)]


def claim_ahead(queue, free=1):
    return queue.runtime.exchange(Exchange("w", demands=[PrefetchDemand(("default",), 20, free, 3)])).claims


def count_exchanges(queue, monkeypatch):
    exchanges = []
    exchange = type(queue.runtime).exchange
    monkeypatch.setattr(type(queue.runtime), "exchange", lambda *call: exchanges.append(call[1]) or exchange(*call))
    return exchanges


@pytest.mark.parametrize(
    ("options", "count"),
    [
        ({}, 7),
        ({"max_attempts": 3, "expires_in": 600, "tenant": "acme"}, 7),
        ({"max_attempts": 2}, 3),
        ({"expires_in": 100}, 3),
        ({"key": "k"}, 3),
        ({"budget_usd": 1}, 3),
        ({"payload": {"text": "x" * 100_000}}, 3),
    ],
)
def test_4_50_the_claim_ends_before_the_first_task_that_a_crash_could_harm(shop, options, count):
    for message in (*plain(3), Message("default", **{"payload": {}, **options}), *plain(3)):
        shop.send(message)
    assert len(claim_ahead(shop)) == count
    assert len(claim_ahead(shop, free=0)) == 0
    assert len(claim_ahead(shop)) == 7 - count  # A free slot takes any task.


def test_4_50_a_retry_and_a_queue_with_limits_are_not_prefetched(shop):
    shop.send_all(plain(2))
    for claim in shop.claim_batch("w", 2):
        shop.fail(claim, "refused", delay=0)
    shop.send_all(plain(5))
    assert len(claim_ahead(shop)) == 1
    shop.limit("default", running=50)
    assert (len(claim_ahead(shop, free=2)), len(claim_ahead(shop, free=0))) == (2, 0)


@pytest.mark.parametrize(("prefetch", "first"), [(10, 0), (0, 2)])
def test_4_50_the_tasks_of_a_dead_worker_that_prefetched_keep_their_places(open_queue, prefetch, first):
    clock = ManualClock(1_800_000_000)
    queue = open_queue(principal="shop", clock=clock, lease_seconds=60)
    queue.send_all(plain(5))
    queue.note_worker("dead", ["default"], slots=[WorkerSlots(("default",), 1, prefetch=prefetch)])
    queue.claim_batch("dead", 2)
    clock.advance(60)
    queue.reconcile()
    assert queue.claim("w").payload == {"n": first}


def test_4_50_tasks_share_exchanges_but_never_slots(shop, way, monkeypatch, patient):
    slots = 1 if way.name == "main thread" else 3
    way.app.queue("default", slots=slots, prefetch=20)
    free_slots = threading.Semaphore(slots)
    order = []

    @way.task()
    def double(number):
        assert free_slots.acquire(blocking=False)
        order.append(number)
        free_slots.release()
        return 2 * number

    shop.send_all([double.message(number) for number in range(200)])
    exchanges = count_exchanges(shop, monkeypatch)
    Worker(shop, way.app).run(drain=True)
    assert [(task.result, task.attempts) for task in sent(shop)] == [(2 * number, 1) for number in range(200)]
    assert (order if slots == 1 else sorted(order)) == list(range(200))
    assert slots < max(len(exchange.updates) for exchange in exchanges) <= 20 + slots


@pytest.mark.parametrize(
    ("seconds", "options", "limit"), [(0, {}, 61), (1 / 64, {}, 33), (1 / 32, {}, 1), (0, {"expires_in": 30}, 1)]
)
def test_4_50_only_a_quick_task_that_could_wait_makes_it_prefetch(open_queue, monkeypatch, seconds, options, limit):
    """An idle worker would otherwise take a whole burst of slow tasks away from the others."""
    clock = ManualClock(1_800_000_000)
    queue = open_queue(principal="shop", clock=clock)
    queue.send_all(plain(6, **options))
    exchanges = count_exchanges(queue, monkeypatch)
    Worker(queue, lambda payload: clock.advance(seconds), prefetch=60).run(drain=True)
    limits = [demand.limit for exchange in exchanges for demand in exchange.demands]
    assert (limits[0], max(limits)) == (1, limit)


def test_4_50_without_prefetch_a_worker_claims_only_for_its_slots(shop, monkeypatch):
    shop.send_all(plain(30))
    exchanges = count_exchanges(shop, monkeypatch)
    Worker(shop, lambda payload: None).run(drain=True)
    assert {demand.limit for exchange in exchanges for demand in exchange.demands} == {1}


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 2])
def test_4_50_behind_a_slow_task_successes_are_stored_and_the_others_go_back(shop, slots):
    may_end = threading.Event()
    shop.send_all(plain(20))

    def states():
        return Counter(task.state for task in sent(shop))

    with running(shop, lambda payload: payload["n"] >= 5 and may_end.wait(30), slots=slots, prefetch=10):
        try:
            wait_for(lambda: states() == {"done": 5, "running": slots, "pending": 15 - slots})
            returned = [task for task in sent(shop) if task.state == "pending"]
            assert {(task.attempts, task.last_error) for task in returned} == {(0, None)}
            assert any(task.fence for task in returned)
            assert shop.claim("other").task_id == returned[0].task_id
        finally:
            may_end.set()
        wait_for(lambda: states()["done"] == 19)


@pytest.mark.parametrize("cause", ["stop", "Postponed"])
def test_4_50_all_go_back_at_a_stop_or_a_pause(shop, cause, patient):
    def handler(payload):
        if payload["n"] == 5 and cause == "Postponed":
            raise Postponed(seconds=600)
        if payload["n"] == 5:
            worker.stop()

    shop.send_all(plain(20))
    worker = Worker(shop, handler, prefetch=30, report=lambda outcome: outcome.state == "pending" and worker.stop())
    worker.run()
    assert [(task.state, task.attempts) for task in sent(shop)[6:]] == [("pending", 0)] * 14
    assert sent(shop)[6].fence == 1


def test_4_50_a_failure_and_what_others_wait_for_are_stored_before_the_next_task(shop):
    def handler(payload):
        states.append(sent(shop)[payload["n"] - 1].state)
        return "x" * 2_000 if payload["n"] == 6 else 1 / (payload["n"] - 3)

    states = []
    shop.send_all([*plain(10, max_attempts=3)])
    worker = Worker(shop, handler, prefetch=30, report=lambda _: len(states) == 10 and worker.stop())
    worker.run()
    assert (states[4], states[7]) == ("pending", "done")


def test_4_50_prefetched_tasks_count_as_running_and_come_before_a_later_urgent_one(shop, patient):
    order = []
    pending = []

    def handler(payload):
        order.append(payload["n"])
        if payload["n"] == 1:
            pending.extend(shop.tasks(state="pending"))
            shop.send("default", {"n": "urgent"}, priority=9)

    shop.send_all(plain(5))
    Worker(shop, handler, prefetch=10).run(drain=True)
    assert (order, pending) == ([0, 1, 2, 3, 4, "urgent"], [])


@pytest.mark.slow
def test_4_50_reports_show_no_more_running_tasks_than_slots(shop, patient):
    may_end = threading.Event()
    shop.send_all(plain(20))
    with running(shop, lambda payload: payload["n"] >= 2 and may_end.wait(30), slots=2, prefetch=10):
        try:
            wait_for(lambda: shop.count_tasks(state="done") == 2 and shop.count_tasks(state="running") > 2)
            (status,) = shop.queues()
            assert (status.running, status.waiting) == (2, 16)
            assert [(queue.running, queue.waiting) for queue in shop.overview().queues] == [(2, 16)]
            assert [len(worker.claims) for worker in shop.workers()] == [2]
        finally:
            may_end.set()


@pytest.mark.parametrize("has_session", [False, True])
def test_4_50_timeouts_and_run_times_count_from_the_real_start(open_queue, plain_engine, monkeypatch, has_session):
    clock = ManualClock(1_800_000_000)
    queue = open_queue(principal="shop", clock=clock)
    app = App(session=sessionmaker(plain_engine))
    app.queue("default", prefetch=10)
    work = app.task(lambda *session: clock.advance(0.0078125) and None, name="work", timeout_seconds=0.01)
    if has_session:
        work = app.task(lambda session: clock.advance(0.0078125) and None, name="write", session=True)
    queue.send_all([work.message()] * 12)
    exchanges = count_exchanges(queue, monkeypatch)
    Worker(queue, app).run(drain=True)
    assert any(exchange.run_times for exchange in exchanges)
    with queue.engine.connect() as connection:
        runs = connection.exec_driver_sql("SELECT state, ended_at - claimed_at FROM tasks").all()
    assert set(map(tuple, runs)) == {("done", 0.0078125)}


@pytest.mark.slow
@only_sqlite
def test_4_50_on_sqlite_nothing_is_stored_while_the_handler_has_only_read(shop, database_url):
    engine = sa.create_engine(database_url, connect_args={"isolation_level": None})
    sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE notes (n int)")

    def handler(payload):
        with engine.begin() as connection:
            connection.exec_driver_sql("SELECT count(*) FROM notes").all()
            threading.Event().wait(1.3 if payload["n"] == 3 else 0)
            connection.exec_driver_sql("INSERT INTO notes VALUES (1)")

    shop.send_all(plain(8))
    Worker(shop, handler, prefetch=10).run(drain=True)
    engine.dispose()
    assert {(task.state, task.attempts) for task in sent(shop)} == {("done", 1)}


def runs_of(command):
    return Counter(map(int, (command.folder / "runs").read_text().split()))


def send_notes(queue, names):
    queue.send_all([Message("default", {"recovery:function": name, "number": n}) for n, name in enumerate(names)])


@pytest.mark.slow
def test_4_50_a_crash_of_the_child_repeats_only_its_own_task(shop, command, monkeypatch):
    (command.folder / "jobs.py").write_text(JOBS.replace(', name="once", max_attempts=1', ', name="other"'))
    monkeypatch.setenv("DIES_AT", "15")
    send_notes(shop, ["note"] * 40)
    assert command.end(command.start("work", "--app", "jobs:app", "--prefetch", "30", "--drain")).code == 0
    assert runs_of(command) == Counter([*range(40), 15])
    assert [(task.result, task.attempts) for task in sent(shop)] == [({"number": n}, 1 + (n == 15)) for n in range(40)]


@pytest.mark.slow
def test_4_50_a_kill_repeats_few_tasks_and_fails_none_that_had_not_begun(shop, command):
    """The tasks with one attempt are right behind the kill, where a claim that ignored their limit would hold them."""
    (command.folder / "jobs.py").write_text(JOBS)
    names = ["once" if number in (45, 46, 60) else "note" for number in range(70)]
    messages = [{"recovery:function": name, "number": number} for number, name in enumerate(names)]
    shop.send_all([Message("default", each, max_attempts=1 if "once" in each.values() else 5) for each in messages])
    work = ("work", "--app", "jobs:app", "--prefetch", "10", "--drain")
    command.end(command.start(*work, DIES_AT="43", WITH_PARENT="1"))
    assert max(runs_of(command)) == 43
    command.expire_leases()
    assert command.end(command.start(*work)).code == 0
    assert shop.count_tasks(state="done") == 70
    assert 1 <= sum(runs_of(command).values()) - 70 <= 11


@pytest.mark.slow
@pytest.mark.parametrize("option", [("--max-tasks", "7", "--drain"), ("--once",)])
def test_4_50_max_tasks_and_once_keep_their_counts(shop, command, option):
    (command.folder / "jobs.py").write_text("import os\ndef handler(payload):\n    return os.getpid()\n")
    shop.send_all(plain(21))
    command.end(command.start("work", "--handler", "jobs:handler", "--prefetch", "30", *option))
    tasks = [task for task in sent(shop) if task.fence]
    assert sorted(Counter(task.result for task in tasks).values()) == ([1] if len(option) == 1 else [7, 7, 7])


@pytest.mark.slow
def test_4_50_a_task_that_its_function_allows_one_attempt_is_never_prefetched(shop):
    app = App()
    app.queue("default", prefetch=30)
    claimed_counts = []
    note = app.task(lambda: claimed_counts.append(shop.count_tasks(state="running", function="once")), name="note")
    app.task(lambda: None, name="once", max_attempts=1)
    for _ in range(3):
        shop.send_all([*[note.message()] * 5, Message("default", {"recovery:function": "once"})])
    Worker(shop, app).run(drain=True)
    assert claimed_counts[:5] == [0] * 5
    assert shop.count_tasks(state="done") == 18


@pytest.mark.slow
def test_4_50_an_embedded_worker_prefetches_in_the_applications_loop(database_url):
    app = App(url=database_url, principal="shop")

    @app.task
    async def loop_id():
        return id(asyncio.get_running_loop())

    async def serve(queue):
        task_ids = [ack.task_id for ack in queue.send_all([loop_id.message()] * 50)]
        async with EmbeddedWorker(app, prefetch=20):
            results = await asyncio.to_thread(lambda: {queue.result(task_id, 30) for task_id in task_ids})
        assert results == {id(asyncio.get_running_loop())}

    with app.get_queue() as queue:
        asyncio.run(serve(queue))


@pytest.mark.parametrize("value", [-1, 1_001, True, "60"])
def test_4_50_a_wrong_number_is_refused(shop, value):
    for declare in (
        lambda: App().queue("default", prefetch=value),
        lambda: App().handler("default", prefetch=value)(lambda payload: None),
        lambda: App(defaults={"prefetch": value}),
        lambda: Worker(shop, lambda payload: None, prefetch=value),
    ):
        with pytest.raises(Misconfigured, match="prefetch must be"):
            declare()


@pytest.mark.slow
def test_4_50_a_worker_with_a_token_is_refused(remote):  # noqa: F811
    with pytest.raises(Misconfigured, match="token cannot prefetch"):
        Worker(remote, lambda payload: None, prefetch=5)
