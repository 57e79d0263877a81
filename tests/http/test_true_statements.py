"""What the page and the commands say about limits, errors and addresses is true (clauses 8.3, 8.17 and 17.13)."""

import html
import re

import pytest

from recovery import Queue
from tests.plugins.commands import on_sqlite
from tests.plugins.service import Visitor


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


@pytest.mark.parametrize(
    ("earlier", "ending", "error"),
    [("release", "fail", None), ("release", "cancel", None), ("fail", "fail", None), ("fail", "cancel", "timeout")],
)
def test_8_3_an_ended_task_has_no_pause_or_outdated_error_as_its_last(queue, earlier, ending, error):
    task_id = queue.send("default", {}).task_id
    claim = queue.claim("w")
    assert (queue.release(claim) if earlier == "release" else queue.fail(claim, "timeout", delay=0)) == "pending"
    assert "last error" in queue.explain(task_id).work
    assert queue.cancel(task_id) if ending == "cancel" else queue.fail(queue.claim("w"), "no", retryable=False)
    assert (queue.explain(task_id).work.partition("; last error: ")[2] or None) == error


def test_8_3_an_expired_task_still_says_why_it_had_to_wait(queue, clock):
    task_id = queue.send("default", {}, expires_in=60).task_id
    queue.release(queue.claim("w"))
    clock.advance(61)
    queue.reconcile()
    assert queue.task(task_id).state == "expired"
    assert queue.explain(task_id).work.endswith(f"; last error: {queue.task(task_id).last_error}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limits", "text"),
    [
        ({}, None),
        ({"running": 3, "backlog": 9}, "3 at a time, a backlog of 9"),
        ({"per_tenant": 10_000}, "10000 at a time for each tenant"),
    ],
)
def test_17_12_the_page_shows_only_the_limits_that_somebody_has_set(queue, api, limits, text):
    queue.limit("mail", **limits)
    queue.pause("mail", tenant="acme")
    page = Visitor(api, "boss", operates=True).get("/")
    assert re.findall(r"Limits: (.*?)\.", page.text) == ([text] if text else [])


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("query", ["state=expired", "state=expired&amp;unsettled=1"])
def test_8_17_a_bulk_action_leads_back_to_the_same_list(queue, api, query):
    queue.send("default", {}, deadline=1.0)
    page = Visitor(api, "boss", operates=True)
    assert f'href="/all/retry?{query}"' in page.get(html.unescape(f"/tasks?{query}")).html
    assert f'href="/tasks?{query}">Back to the list' in page.get(html.unescape(f"/all/retry?{query}")).html


@on_sqlite
def test_17_13_status_shows_that_a_limit_for_tenants_applies_to_no_task(command):
    with Queue.open(command.url, principal="shop") as queue:
        queue.send("mail", {})
        assert "(no tenant)" not in command.run("status").out
        queue.limit("mail", per_tenant=2)
        assert "(no tenant)" in command.run("status").out


@pytest.mark.slow
@on_sqlite
def test_8_17_a_wrong_address_gets_a_page_unless_a_program_asks(api):
    for path in ("/task/1", "/v1x", "/logout"):
        status, text, _ = api.page(path)
        assert (status, "There is no page at this address." in text) == (404, True)
    for path in ("/v1", "/v1/task", "/wrong/v1/tasks", "/hooks/a/b"):
        assert api.call("GET", path)[1]["status"] == 404
    assert api.call("POST", "/healthz")[0] == 405
