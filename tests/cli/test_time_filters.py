"""What happened on an earlier day can be found and read, for as long as the retention says."""

import sys
import time

import pytest

from recovery import ManualClock, Queue
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.ports import free_port

DAY_SECONDS = 86_400
PURGING_AT_ONCE = """
import runpy, recovery.worker.pool.pool as pool
pool.PURGE_SECONDS = 1
runpy.run_module("recovery", run_name="__main__")
"""


def failed_days_ago(command, days, payload, **options):
    with Queue.open(command.url, principal="me", clock=ManualClock(time.time() - days * DAY_SECONDS)) as queue:
        task_id = queue.send("plan", payload, **options).task_id
        queue.fail(queue.claim("w", ["plan"]), "broken", retryable=False)
    return task_id[:12]


@pytest.mark.slow
def test_a_retry_leaves_a_request_in_its_day(command):
    task_id = failed_days_ago(command, 3, {"prompt": "Fix the cart"})
    _, retry_id, name = command.run("retry", task_id).out.strip().split("  ")
    assert name == "'Fix the cart'"
    for period in ("--since 4d --until 2d", "--state failed --until 2d", "--ended-until 2d", "--since 4d"):
        row = command.run("list", *period.split()).out.splitlines()[-1]
        assert row.startswith(task_id)
        assert f"(retried as {retry_id})" in row
    for what_is_left in ("", "--state failed", "--state failed --since 4d"):
        assert task_id not in command.run("list", *what_is_left.split()).out
    assert "0 tasks" in command.run("retry", "--state", "failed", "--until", "2d", "--dry-run").err


@on_sqlite
def test_a_task_without_a_title_is_named_by_what_was_asked(command):
    order = failed_days_ago(command, 1, {"order": 7})
    failed_days_ago(command, 1, {"event": "issues", "body": {"action": "opened"}}, message_id="72d3162e")
    _, delivery, row = command.run("list").out.splitlines()
    assert "issues.opened '72d3162e'" in delivery
    assert """'{"order": 7}'""" in row
    assert command.run("show", order).out.startswith(f"""task {order}  '{{"order": 7}}'\n""")


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("verb", ["work", "serve"])
@pytest.mark.parametrize(("retention", "kept_days", "deleted_days"), [("5d", 4, 6), ("90d", 89, 91)])
def test_8_7_work_and_serve_delete_by_their_retention(command, verb, retention, kept_days, deleted_days):
    failed_days_ago(command, deleted_days, {})
    kept = failed_days_ago(command, kept_days, {})
    options = ("--handler", "work_of:ok") if verb == "work" else ("--port", free_port())
    command._start((sys.executable, "-c", PURGING_AT_ONCE, verb, "--retention", retention, *options), {})
    wait_for(lambda: command.counts().received < 2)
    assert [task["task_id"][:12] for task in command.run("list", "--json").json_lines()] == [kept]


@pytest.mark.slow
@pytest.mark.parametrize(("options", "kept_days"), [((), 89), (("--retention", "30d"), 29)])
def test_8_7_the_default_retention_yields_to_a_longer_one(command, options, kept_days):
    """Somebody starts the service to look at the page, and does not think of the workers' retention."""
    assert command.run("work", "--handler", "work_of:ok", "--drain", "--retention", "90d").code == 0
    failed_days_ago(command, kept_days + 2, {})
    kept = failed_days_ago(command, kept_days, {})
    command._start((sys.executable, "-c", PURGING_AT_ONCE, "serve", "--port", free_port(), *options), {})
    wait_for(lambda: command.counts().received < 2)
    assert [task["task_id"][:12] for task in command.run("list", "--json").json_lines()] == [kept]


@pytest.mark.parametrize(("options", "kept_days"), [((), 89), (("--days", "30"), 29)])
def test_8_7_a_bare_purge_yields_to_a_longer_retention(command, options, kept_days):
    with Queue.open(command.url, retention_seconds="90d") as queue:
        Worker(queue, print).step()
    failed_days_ago(command, kept_days + 2, {})
    failed_days_ago(command, kept_days, {})
    ran = command.run("purge", *options)
    assert (ran.out, "Keeping 90 days" in ran.err) == ("1 tasks deleted.\n", not options)


def test_8_7_a_longer_retention_is_forgotten_after_a_week(open_queue, clock):
    queue = open_queue(principal="me")
    queue.cancel(queue.send("plan", {}).task_id)
    for _ in range(2):
        clock.advance(20 * DAY_SECONDS)
        Worker(open_queue(retention_seconds=90 * DAY_SECONDS), print).run(drain=True)
    for days, kept_count in ((6, 1), (2, 0)):
        clock.advance(days * DAY_SECONDS)
        Worker(queue, print).chores.purge()
        assert len(queue.tasks()) == kept_count
