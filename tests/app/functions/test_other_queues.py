"""A task function with several queues (clauses 4.19, 11.2 and 13.11)."""

import pickle

import pytest

from recovery import App, InvalidEnvelope, Misconfigured
from recovery.testing import run_claimable, sent
from recovery.worker import Worker
from tests.worker.test_declared_schedules import EACH_MINUTE, code, fired, minutes, started, stored

BEFORE = {"queue": "default"}
PREPARED = {"queue": "default", "other_queues": ["sms"]}
MOVED = {"queue": "sms", "other_queues": ["default"]}
AFTER = {"queue": "sms"}


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


def double(number: int) -> int:
    return 2 * number


def test_4_19_it_runs_in_each_queue_with_the_same_options_and_hooks(shop, way):
    failures = []

    @way.task(other_queues=["urgent"], max_attempts=2, backoff=0, tenant="{org}")
    def deliver(org: str):
        raise TimeoutError

    deliver.on_failure(lambda error, claim: failures.append(claim.queue))
    shop.send(deliver.message("a"))
    shop.send(deliver.using(queue="urgent").using(priority=3).message("b"))
    run_claimable(shop, way.app)
    tasks = [(task.queue, task.tenant, task.attempts, task.state) for task in sent(shop)]
    assert tasks == [("default", "a", 2, "failed"), ("urgent", "b", 2, "failed")]
    assert sorted(failures) == ["default", "default", "urgent", "urgent"]
    assert list(way.app.tasks) == ["deliver"]
    assert way.app.tasks["deliver"] is deliver


def test_4_19_each_way_to_send_takes_the_queue(database_url, plain_engine):
    app = App(url=database_url, principal="shop")
    urgent = app.task(double, other_queues=["urgent"]).using(queue="urgent")
    urgent.send(1)
    with plain_engine.begin() as connection:
        urgent.on(connection).send(2)
    with app.get_queue() as queue:
        queue.send(urgent.message(3))
        queue.send(urgent.using(queue="default").message(4))
        assert [task.queue for task in sent(queue)] == ["urgent", "urgent", "urgent", "default"]


def test_4_19_its_abandoned_hook_runs_for_each_queue(shop, clock):
    app = App()
    abandoned = []
    function = app.task(double, other_queues=["urgent"])
    function.on_abandoned(lambda task: abandoned.append(task.queue))
    run_claimable(shop, app)
    clock.advance(1)
    for queue in ("default", "urgent"):
        shop.cancel(shop.send(function.using(queue=queue).message(1)).task_id)
    clock.advance(60)
    run_claimable(shop, app)
    assert sorted(abandoned) == ["default", "urgent"]


def test_4_19_an_undeclared_queue_is_refused_and_not_served(shop):
    app = App()
    function = app.task(double, queue="sms", other_queues=["urgent"])
    app.task(len, queue="mail")
    with pytest.raises(InvalidEnvelope, match=r"has no queue 'mail'\. It declares 'sms', 'urgent'"):
        function.using(queue="mail")
    shop.send("mail", function.message(1).payload)
    assert [(outcome.state, outcome.queue) for outcome in run_claimable(shop, app)] == [("pending", "mail")]


@pytest.mark.parametrize("other_queues", ["urgent", 7, [7], [""]])
def test_4_19_wrong_queues_are_refused(other_queues):
    with pytest.raises(Misconfigured, match="queue"):
        App().task(double, other_queues=other_queues)


def test_4_19_defaults_do_not_take_other_queues():
    with pytest.raises(Misconfigured, match="Declare it on each function"):
        App(defaults={"other_queues": ["urgent"]})


def test_4_19_a_batch_function_needs_each_queue_to_itself():
    def store(numbers: list[int]):
        pass

    app = App()
    app.task(double)
    with pytest.raises(Misconfigured, match="'default'"):
        app.task(store, queue="bulk", other_queues=["default"], batch=10)


def test_4_19_a_copy_keeps_its_queues():
    function = App().task(double, other_queues=["urgent"])
    assert pickle.loads(pickle.dumps(function)).other_queues == ("urgent",)


@pytest.mark.parametrize(("of_default", "of_worker"), [("ann", None), ("ann", "bob")])
def test_4_19_no_approval_can_be_bypassed(shop, of_default, of_worker):
    def app_with(**options):
        app = App()
        app.queue("default", approval=of_default)
        app.task(double, other_queues=["urgent"], **options)
        return app

    with pytest.raises(Misconfigured, match=r"different approvers.*approval="):
        Worker(shop, app_with(), queues=["urgent"], approval=of_worker)
    app = app_with(approval="eve")
    task_id = shop.send(app.tasks["double"].using(queue="urgent").message(1)).task_id
    run_claimable(shop, app)
    assert shop.task(task_id).state == "suspended"
    assert len(shop.questions("eve")) == 1


def workflow(**place):
    app = App()
    function = app.task(double, **place)

    @app.task(queue="flows", steps=True)
    def flow(task):
        first = task.call(function.message(1))
        others = task.call_all(function.message(number) for number in (2, 3))
        task.sleep(60)
        return [first, *others, task.call(function.message(4))]

    return app


@pytest.mark.parametrize(("first", "second"), [(BEFORE, MOVED), (MOVED, PREPARED)])
def test_11_2_an_open_workflow_survives_a_move(shop, clock, first, second):
    task_id = shop.send(workflow(**first).tasks["flow"].message()).task_id
    run_claimable(shop, workflow(**first))
    clock.advance(60)
    run_claimable(shop, workflow(**second))
    assert shop.task(task_id).result == [2, 4, 6, 8]
    assert [task.queue for task in sent(shop)] == ["flows", *[first["queue"]] * 3, second["queue"]]


def test_11_2_a_call_in_a_queue_that_was_dropped_does_not_match(shop, clock):
    task_id = shop.send(workflow(**BEFORE).tasks["flow"].message()).task_id
    run_claimable(shop, workflow(**BEFORE))
    clock.advance(60)
    run_claimable(shop, workflow(queue="sms", other_queues=["urgent"]))
    assert shop.task(task_id).state == "failed"


def test_13_11_the_schedule_moves_with_its_pause(shop, clock):
    run_claimable(shop, code(cron=EACH_MINUTE, **BEFORE))
    shop.pause_schedule("cron:default:tidy")
    run_claimable(shop, code(cron=EACH_MINUTE, **MOVED))
    assert stored(shop) == [("cron:sms:tidy", EACH_MINUTE, "paused by shop")]


@pytest.mark.slow
def test_13_11_each_time_fires_once_during_a_move_and_its_rollback(shop, clock):
    places = [BEFORE, PREPARED, MOVED, AFTER, MOVED, PREPARED, BEFORE]
    old = started(shop, code(cron=EACH_MINUTE, **BEFORE))
    for place in places[1:]:
        new = started(shop, code(cron=EACH_MINUTE, **place))
        minutes(clock, 2, old, new)
        minutes(clock, 1, new)
        old = new
    assert len(fired(shop)) == len(set(fired(shop))) == 18
    assert {task.state for task in sent(shop)} == {"done"}
    assert stored(shop) == [("cron:default:tidy", EACH_MINUTE, None)]
