"""The advice for Celery's users on how to get, list, cancel and name a task holds where things go wrong."""

import re
from types import SimpleNamespace

import pytest

from recovery import App, Permanent, TaskFailed
from recovery.testing import run_claimable
from tests.plugins.commands import ROOT

PAGE = (ROOT / "docs/reference/equivalents.md").read_text()


def advice(celery):
    """Return the pieces of code in the last column of the row that begins with `celery`."""
    (row,) = re.findall(rf"^\| `{re.escape(celery)}`.*\| (.*) \|$", PAGE, re.MULTILINE)
    return re.findall("`([^`]+)`", row)


def follow(celery, shop, task_id=None, piece=0):
    return eval(advice(celery)[piece], {"queue": shop.queue, "task_id": task_id})


@pytest.fixture
def shop(open_queue, clock):
    """A failed task, one that is done after a manual retry, a running one, and behind that a backlog of 200."""
    queue = open_queue(principal="shop", lease_seconds=3600)
    app = App(defaults={"reply_to": None, "keep": "1m"})
    broken = {1, 2}

    @app.task
    def export(report: int):
        if report in broken:
            raise Permanent("no such report")
        return report

    def send(report):
        clock.advance(1)
        return queue.send(export.using(**{advice("task_id=")[0][:-1]: f"build-{report}"}).message(report)).task_id

    ids = SimpleNamespace(failed=send(1), retried=send(2), done=send(3))
    run_claimable(queue, app)
    broken.remove(2)
    queue.retry(ids.retried)
    run_claimable(queue, app)
    ids.running = send(7)
    claim = queue.claim("w")
    backlog = queue.send_all([export.message(report) for report in range(100, 300)])
    tools = {"queue": queue, "clock": clock, "send": send, "claim": claim}
    return SimpleNamespace(**vars(ids), waiting=backlog[0].task_id, **tools)


def test_get_returns_a_result_or_raises(shop):
    assert [follow("AsyncResult.get()", shop, task_id) for task_id in (shop.done, shop.retried)] == [3, 2]
    with pytest.raises(TaskFailed):
        follow("AsyncResult.get()", shop, shop.failed)
    for task_id in (shop.running, shop.waiting):
        with pytest.raises(TimeoutError):
            eval(advice("AsyncResult.get()")[0].replace("60", "0"), {"queue": shop.queue, "task_id": task_id})


def test_the_state_is_that_of_the_named_task(shop):
    task_ids = (shop.failed, shop.retried, shop.running, shop.waiting)
    states = [follow("AsyncResult(id).state", shop, task_id) for task_id in task_ids]
    assert states == ["failed", "failed", "running", "pending"]


def test_the_active_tasks_are_the_running_ones_whatever_the_backlog(shop):
    assert [task.task_id for task in follow("inspect().active()", shop)] == [shop.running]
    shop.queue.claim_batch("w", 150)
    assert len(follow("inspect().active()", shop)) == 151
    shop.clock.advance(3600)
    assert follow("inspect().active()", shop) == []


def test_a_row_has_a_task_until_that_has_ended(shop):
    assert follow("inspect().reserved()", shop) == 1
    shop.queue.fail(shop.claim, "no", retryable=False)
    assert follow("inspect().reserved()", shop) == 0
    shop.queue.retry(shop.running)
    assert follow("inspect().reserved()", shop) == 1


def test_revoke_cancels_only_open_tasks(shop):
    task_ids = (shop.failed, shop.retried, shop.running, shop.waiting, shop.waiting)
    assert [follow("revoke()", shop, task_id) for task_id in task_ids] == [False, False, True, True, False]


def test_a_name_can_be_used_again_and_cancels_all_its_tasks(shop):
    again = [shop.send(report) for report in (1, 3, 7)]
    assert [shop.queue.task(task_id).state for task_id in again] == ["pending", "pending", "blocked"]
    assert follow("revoke()", shop, piece=1)
    assert {task.task_id for task in shop.queue.tasks(state="cancelled")} == {shop.running, again[2]}


def test_the_status_endpoint_copes_with_a_retried_and_a_deleted_task(shop):
    (code,) = re.findall(r"```python\n(# status.py.*?)```", (ROOT / "docs/tasks/send.md").read_text(), re.DOTALL)
    exec(code, names := {})
    shop.clock.advance("2m")
    shop.queue.purge()
    task_ids = (shop.failed, shop.retried, shop.running, shop.waiting, shop.done)
    answers = [names["task_status"](shop.queue, task_id) for task_id in task_ids]
    assert [(body["state"], body.get("result"), status) for body, status in answers] == [
        ("failed", None, 200),
        ("done", 2, 200),
        ("running", None, 202),
        ("pending", None, 202),
        ("unknown", None, 404),
    ]
