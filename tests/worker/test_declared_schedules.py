"""The schedules of cron= while workers with different code run (clauses 13.10 and 13.11)."""

import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from recovery import App, Message
from recovery.testing import run_claimable, sent
from recovery.worker import Worker

NAME, RENAMED = "cron:default:tidy", "cron:default:clean"
EACH_MINUTE = "* * * * *"


@pytest.fixture
def queue(open_queue, clock):
    clock.advance(2610)  # 01:00:10
    return open_queue(principal="shop")


def code(name="tidy", **options):
    app = App()
    app.task(lambda: None, name=name, **options)
    return app


def started(queue, app):
    worker = Worker(queue, app)
    worker.step()
    return worker


def minutes(clock, count, *workers):
    """Let each worker look and work at the next whole minutes."""
    for _ in range(count):
        clock.advance(60 - clock.now % 60)
        for worker in workers:
            while worker.step():
                pass


def fired(queue):
    return [task.message_id[-6:-1] for task in sent(queue)]


def stored(queue):
    return [(schedule.name, schedule.cron, schedule.paused) for schedule in queue.schedules()]


@pytest.fixture(params=["declared", "undeclared"])
def start_once(request, queue, engine):
    """Start and end a worker whose function `tidy` has this expression, or none."""

    def start(cron):
        if request.param == "declared":
            run_claimable(queue, code(cron=cron))
        elif cron is not None:
            queue.add_schedule(
                NAME, cron, Message("default", {"recovery:function": "tidy"}, reply_to=None), replace=True
            )
        else:
            with engine.begin() as connection:
                connection.execute(sa.text("DELETE FROM task_schedules WHERE name = :name"), {"name": NAME})

    return start


@pytest.mark.slow
@pytest.mark.parametrize("cron", [None, "@daily"])
def test_13_10_a_live_worker_restores_its_schedule_and_loses_no_time(queue, clock, start_once, cron):
    worker = started(queue, code(cron=EACH_MINUTE))
    for _ in range(3):
        start_once(cron)
        minutes(clock, 1, worker)
    assert (fired(queue), stored(queue)) == (["01:01", "01:02", "01:03"], [(NAME, EACH_MINUTE, None)])


@pytest.mark.slow
@pytest.mark.parametrize("crons", [[None], ["@daily"], [None, "@daily"]])
def test_13_10_the_pause_is_restored_too(queue, clock, start_once, crons):
    """Even one that no worker has seen yet."""
    worker = started(queue, code(cron=EACH_MINUTE))
    queue.pause_schedule(NAME, why="audit")
    for cron in crons:
        start_once(cron)
    minutes(clock, 2, worker)
    assert (fired(queue), stored(queue)) == ([], [(NAME, EACH_MINUTE, "paused by shop: audit")])
    queue.unpause_schedule(NAME)
    start_once(None)
    minutes(clock, 1, worker)
    assert fired(queue) == ["01:03"]


def test_13_10_a_restored_schedule_waits_for_its_open_task(queue, clock, start_once):
    worker = started(queue, code(cron=EACH_MINUTE))
    queue.pause("default")
    minutes(clock, 1, worker)
    start_once(None)
    minutes(clock, 1, worker)
    assert (fired(queue), queue.schedules()[0].skipped) == (["01:01"], 1)


@pytest.mark.slow
def test_13_10_a_removed_cron_ends_with_its_last_worker(queue, clock):
    old = started(queue, code(cron=EACH_MINUTE))
    new = started(queue, code())
    minutes(clock, 5, old, new)
    assert (len(fired(queue)), len(stored(queue))) == (5, 1)
    minutes(clock, 4, new)
    assert stored(queue) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_13_10_two_expressions_fire_each_of_their_times_once(queue, clock, seed):
    workers = [started(queue, code(cron=f"*/{step} * * * *", max_attempts=step)) for step in (2, 3)]
    order = random.Random(seed)
    for _ in range(12):
        minutes(clock, 1, *order.sample(workers, 2))
    assert fired(queue) == [f"01:{minute:02}" for minute in (2, 3, 4, 6, 8, 9, 10, 12)]


@pytest.mark.slow
def test_13_10_workers_that_race_neither_lose_nor_double_a_time(queue, clock, caplog, rounds=10):
    """Each has other code, and they all look at the same moment."""
    apps = [code(cron=EACH_MINUTE), code(cron="0-59 * * * *"), code("clean", aliases=["tidy"], cron=EACH_MINUTE)]
    workers = [started(queue, app) for app in apps]
    finisher, together = Worker(queue, apps[2]), threading.Barrier(3)

    def look(worker):
        together.wait(30)
        worker.step()

    with ThreadPoolExecutor(3) as threads:
        for _ in range(rounds):
            queue.pause("default")
            clock.advance(60 - clock.now % 60)
            list(threads.map(look, workers))
            queue.unpause("default")
            finisher.step()
    assert list(Counter(fired(queue)).values()) == [1] * rounds
    assert "cannot be stored" not in caplog.text


@pytest.mark.slow
def test_13_11_a_rename_keeps_the_pause_and_so_does_a_rollback(queue, clock):
    old = started(queue, code(cron=EACH_MINUTE))
    queue.pause_schedule(NAME)
    new = started(queue, code("clean", aliases=["tidy"], cron=EACH_MINUTE))
    minutes(clock, 4, old, new)
    assert stored(queue) == [(RENAMED, EACH_MINUTE, "paused by shop")]
    minutes(clock, 3, old)
    assert (fired(queue), stored(queue)) == ([], [(NAME, EACH_MINUTE, "paused by shop")])


def test_13_11_a_rename_keeps_a_missed_time(queue, clock):
    run_claimable(queue, code(cron="5 * * * *"))
    clock.advance(600)
    run_claimable(queue, code("clean", aliases=["tidy"], cron="5 * * * *"))
    assert [task.message_id for task in sent(queue)] == [f"{RENAMED}@1970-01-01T01:05Z"]


def test_13_11_the_former_name_does_not_fire_beside_the_new_one(queue, clock, start_once):
    new = started(queue, code("clean", aliases=["tidy"], cron=EACH_MINUTE))
    start_once(EACH_MINUTE)
    clock.advance(5)
    new.step()
    clock.advance(45)
    assert len(queue.fire_schedules()) == 1
    assert [name for name, *_ in stored(queue)] == [RENAMED]


def test_13_11_a_former_name_can_be_used_again(queue):
    run_claimable(queue, code("clean", aliases=["tidy"], cron="@daily"))
    app = code("clean", cron="@daily")
    app.task(lambda: None, name="tidy", cron="@hourly")
    run_claimable(queue, app)
    assert stored(queue) == [(RENAMED, "@daily", None), (NAME, "@hourly", None)]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"name": "other"}, {"queue": "moved"}])
def test_13_10_a_schedule_that_is_left_behind_is_named(queue, clock, caplog, options):
    """But not while a worker declares it."""

    def commands():
        return [each.command for each in queue.overview().attention if each.kind == "schedule_left_behind"]

    old = started(queue, code(cron="5,15 * * * *"))
    new = started(queue, code(**options))
    minutes(clock, 4, new, old)
    minutes(clock, 1, new)
    command = f"recovery schedule remove {NAME}"
    assert commands() == []
    assert command not in caplog.text
    minutes(clock, 4, new)
    assert (commands(), caplog.text.count(command)) == ([command] if "name" in options else [], 1)
    queue.remove_schedule(NAME)
    assert commands() == []
