"""Sending a job twice, starting it again, and cancelling many (clauses 4.38, 5.12 and 12.13)."""

import json
import threading

import pytest

from recovery import App, Later, Message, Misconfigured, TaskFailed
from recovery.model.filters import TaskFilter
from recovery.queue import selection
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import wait_for
from tests.plugins.earlier_warnings import _no_earlier_warnings as _no_earlier_warnings
from tests.worker.running import running


@pytest.fixture
def clock():
    """These tests need the real time."""


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize(
    ("mode", "results"),
    [("unique", [0, 0, 0, 0]), ("skip", [0, 1, 1, 1]), ("replace", [0, 3, 3, 3]), ("debounce", [3, 3, 3, 3])],
)
def test_12_13_follow_gets_the_result_of_the_task_that_does_the_work(shop, mode, results, is_batch):
    messages = [Message("default", {"n": n}, key="k", if_open=mode, delay=600) for n in range(4)]
    acks = shop.send_all(messages) if is_batch else list(map(shop.send, messages))
    with shop.engine.begin() as connection:
        connection.exec_driver_sql("UPDATE tasks SET available_at = received_at")
    run_claimable(shop, lambda payload: payload["n"])
    assert [shop.result(ack.task_id, 0, follow=True) for ack in acks] == results
    with pytest.raises(TaskFailed, match="follow=True"):
        shop.result(acks[2].task_id, 0)


def test_12_13_follow_passes_retries_but_does_not_trust_a_reason(shop, command):
    first, second = (shop.send("default", {}, key="k", if_open="unique").task_id for _ in range(2))
    with pytest.raises(TimeoutError, match=first[:12]):
        shop.result(second, 0, follow=True)
    shop.cancel(first, why=f"replaced by task {second}")
    assert shop.wait(second, 0, follow=True).superseded_by is None
    shop.retry(first)
    shop.finish(shop.claim("w"), "may.pdf")
    assert "--follow" in command.run("wait", second).err
    assert command.run("wait", second, "--follow").out == "may.pdf\n"


@pytest.mark.slow
def test_12_13_a_token_follows_but_runs_no_hook(shop, request):
    queue = request.getfixturevalue("remote")
    _, second = (queue.send("default", {}, key="k", if_open="unique").task_id for _ in range(2))
    shop.finish(shop.claim("w"), 5)
    assert queue.result(second, 5, follow=True) == 5
    assert queue._service.call("GET", f"/tasks/{second}?follow=true")["result"] == 5
    app = App()
    app.task(lambda: None, name="export").on_abandoned(lambda _: None)
    with pytest.raises(Misconfigured, match="on_abandoned"):
        Worker(queue, app)


@pytest.mark.slow
@pytest.mark.parametrize("cancels", [False, True])
def test_5_15_a_restart_never_overlaps(shop, cancels):
    may_end = threading.Event()
    events = []

    def build(payload):
        events.append(payload["n"])
        if payload["n"] == 1:
            may_end.wait(30)
        events.append(-payload["n"])

    with running(shop, build, slots=2):
        shop.send("default", {"n": 1}, key="k", if_open="replace")
        wait_for(lambda: events)
        if cancels:
            shop.cancel(queue="default", key="k")
        second = shop.send("default", {"n": 2}, key="k", if_open="replace").task_id
        assert shop.task(second).state == "blocked"
        may_end.set()
        wait_for(lambda: len(events) == 4)
    assert events == [1, -1, 2, -2]


@pytest.mark.parametrize("seconds", [50, 500])
def test_4_38_a_task_delayed_beyond_its_deadline_is_said_to_expire(shop, caplog, seconds):
    def poll(_):
        raise Later(seconds)

    task_id = shop.send("default", {}, expires_in=100).task_id
    run_claimable(shop, poll)
    assert ("expires_in" in caplog.text) == ("expires_in" in shop.explain(task_id).next) == (seconds > 100)


def test_5_12_a_bulk_cancel_begins_with_what_runs_next_and_spares_what_started(shop, monkeypatch):
    monkeypatch.setattr(selection, "CANCEL_BATCH", 2)
    options = [{"delay": 60}, {}, {"priority": 8}, {"priority": 9}, {"key": "k"}]
    later, plain, urgent, started, keyed = (shop.send("default", {}, **each).task_id for each in options)
    wanted = TaskFilter(state="pending")
    bulk = selection.BulkCancel(shop, wanted)
    list(bulk.listing(selection.to_cancel(shop, wanted)))
    shop.claim("w")
    assert list(bulk.cancel_batches("ada", None)) == [[urgent], [plain, later]]
    assert (list(bulk.fences), bulk.spared_task(started).state) == ([started, keyed], "running")


def test_5_12_tasks_that_ended_meanwhile_are_summed_up(shop, command, monkeypatch):
    def work_meanwhile(**_options):
        for _ in range(3):
            shop.finish(shop.claim("w"), None)

    last = [shop.send("default", {}).task_id for _ in range(4)][-1]
    monkeypatch.setattr("recovery.cli.commands.actions.ask_to_continue", work_meanwhile)
    ran = command.run("cancel", "--queue", "default", "--json")
    assert (ran.code, json.loads(ran.out)) == (1, {"task_id": last, "state": "cancelled"})
    assert ran.err.count("Error") == ran.err.count("3 tasks have already ended") == 1
