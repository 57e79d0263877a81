"""Workers and the service fire schedules."""

import multiprocessing
import random
import time
from datetime import datetime

import pytest

from recovery import ManualClock, Message, Queue
from recovery.testing import run_claimable, sent
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.service import Api


@on_sqlite
def test_a_worker_fires_when_it_starts_and_follows_a_manual_clock(open_queue, clock):
    queue = open_queue(principal="me", lease_seconds=600)
    queue.add_schedule("a", "* * * * *", Message("default", {}), overlap=True)
    clock.advance(60)
    waits = [0, 60, 60]
    assert len(run_claimable(queue, lambda _: clock.advance(waits.pop()))) == 3


def test_a_worker_fires_while_its_only_slot_is_busy(open_queue, monkeypatch):
    monkeypatch.setattr("recovery.operations.firing.MINUTE_SECONDS", 0.05)
    queue, long_ago = open_queue(principal="me", clock=None), open_queue(principal="me")

    def handler(payload):
        long_ago.add_schedule("a", "@yearly", Message("other", {}))
        wait_for(lambda: queue.has_open(["other"]))

    task_id = queue.send("default", {}, max_attempts=1).task_id
    Worker(queue, handler).run(drain=True)
    assert queue.task(task_id).state == "done"


@pytest.mark.release(part="soaks")
def test_the_service_alone_fires_at_the_next_real_minute(command, open_queue):
    Api(command)
    queue = open_queue(principal="me", clock=None)
    next_at = queue.add_schedule("a", "* * * * *", Message("default", {}), missed="skip").next_at
    wait_for(lambda: time.time() > next_at - 1)
    wait_for(queue.has_open)
    assert queue.schedules()[0].last_at == next_at <= sent(queue)[0].received_at


class SharedClock(ManualClock):
    """One time for all processes, which only the test moves."""

    def __init__(self, now):
        super().__init__()
        self.shared = multiprocessing.RawValue("d", now)

    @property
    def now(self):
        return self.shared.value

    def advance(self, seconds):
        time.sleep(0.02)  # An idle worker would otherwise spin.


@pytest.mark.release(part="soaks")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize(("day", "daily"), [("2026-03-29", "01:00"), ("2026-10-25", "00:30")])
def test_each_time_gives_one_task_under_kills_while_the_clocks_change(database_url, open_queue, day, daily):
    clock, choices = SharedClock(datetime.fromisoformat(f"{day}T00:00Z").timestamp() - 60), random.Random(day)
    queue = open_queue(principal="me", clock=clock)
    for name, cron in (("daily", "30 2 * * *"), ("minutely", "* * * * *")):
        queue.add_schedule(name, cron, Message("default", {}), zone="Europe/Berlin", overlap=True)

    def start():
        context = multiprocessing.get_context("fork")
        process = context.Process(target=lambda: Worker(Queue.open(database_url, clock=clock), lambda _: None).run())
        process.start()
        return process

    def kill(process):
        process.kill()
        process.join()

    workers, minutes = [start() for _ in range(5)], range(130)
    try:
        for _ in minutes:
            clock.shared.value += 60
            time.sleep(choices.uniform(0, 0.03))  # So that kills hit before, in and after the transaction.
            kill(workers.pop(choices.randrange(5)))
            workers.append(start())
            wait_for(lambda: all(schedule.next_at > clock.now for schedule in queue.schedules()))
    finally:
        for process in workers:
            kill(process)
    expected = [f"daily@{day}T{daily}Z", *(f"minutely@{day}T{n // 60:02}:{n % 60:02}Z" for n in minutes)]
    assert sorted(task.message_id for task in sent(queue)) == expected
    assert [schedule.skipped for schedule in queue.schedules()] == [0, 0]
