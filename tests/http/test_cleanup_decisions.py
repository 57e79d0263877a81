"""Only a decision lets a retry go on after a cleanup, in Python, the command, the API and the page (clause 11.8)."""

import io
import re
from contextlib import suppress

import pytest

from recovery import CallFailed, Message, WrongState
from recovery.short_ids import short_id
from recovery.testing import run_request, sent
from tests.http.shop import Shop
from tests.plugins.commands import on_sqlite
from tests.plugins.service import Visitor
from tests.plugins.steps import app_of, started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(("flag", "later"), [("despite_cleanup", ["ship"]), ("from_start", ["charge", "ship"])])
def test_11_8_a_retry_after_a_refund_needs_a_decision(queue, is_nested, flag, later):
    task_id = (shop := Shop(queue, is_nested=is_nested)).fail_once()
    for options in ({}, {"keep_steps": True}):
        with pytest.raises(WrongState, match=f"--from-start.*recovery retry {task_id[:12]}.* --despite-cleanup"):
            queue.retry(task_id, **options)
    assert isinstance(queue.retry_batch([task_id])[0], WrongState)
    assert "--despite-cleanup" in queue.explain(task_id).next
    assert shop.run(queue.retry_batch([task_id], **{flag: True})[0]).state == "done"
    assert shop.effects == ["charge", "refund", *later]


@pytest.mark.parametrize("cause", ["ship", "network"])
def test_11_8_a_failed_refund_is_retried_without_a_decision_but_nothing_is_shipped(queue, cause):
    shop = Shop(queue)
    shop.broken = {cause, "refund"}
    assert shop.run(queue.retry(shop.fail_once())).state == "failed"
    assert shop.effects == ["charge", "refund"]
    with pytest.raises(WrongState):
        queue.retry(shop.task_id)


def test_11_8_a_cleanup_that_follows_no_step_needs_no_decision(queue):
    errors = [ConnectionError()]

    def alerts(_, task):
        try:
            if errors:
                raise errors.pop()
        except ConnectionError:
            task.once(str, "alert")
            raise

    app = app_of(default=alerts)
    failed = run_request(queue, app, queue.send("default", {}).task_id)
    assert "on_failure" in failed.reason
    assert run_request(queue, app, queue.retry(failed.task_id).task_id).state == "done"


def test_11_26_a_result_does_not_restart_a_refunded_request(queue):
    task_id = (shop := Shop(queue)).fail_once()
    resolved = queue.resolve(sent(queue, "do")[1].task_id, "by hand")
    assert resolved.request is None
    assert "--despite-cleanup" in resolved.warnings[0]
    assert shop.run(queue.retry(task_id, despite_cleanup=True)).state == "done"
    assert shop.effects == ["charge", "refund"]


@pytest.mark.slow
def test_11_8_the_api_needs_the_decision(queue, remote):
    task_id = Shop(queue).fail_once()
    with pytest.raises(WrongState, match="--despite-cleanup"):
        remote.retry(task_id)
    assert isinstance(remote.retry_batch([task_id])[0], WrongState)
    assert not remote.retry(task_id, despite_cleanup=True).duplicate


@on_sqlite
@pytest.mark.parametrize("is_terminal", [False, True])
def test_11_8_the_command_needs_the_flag_or_a_confirmation(queue, command, monkeypatch, is_terminal):
    task_id = Shop(queue).fail_once()
    if is_terminal:
        monkeypatch.setattr("io.TextIOWrapper", type("Terminal", (io.TextIOWrapper,), {"isatty": lambda _: True}))
    for arguments in ([task_id, "--yes"], ["--state", "failed"]):
        ran = command.run("retry", *arguments, stdin="y\n")
        assert (ran.code, "--despite-cleanup" in ran.err) == (1, True)
    flags = [] if is_terminal else ["--despite-cleanup"]
    assert command.run("retry", task_id, *flags, stdin="y\n").out.startswith("retried")


@pytest.mark.slow
@on_sqlite
def test_11_8_the_page_needs_exactly_one_choice_and_records_it(queue, api):
    path = f"/tasks/{(task_id := Shop(queue).fail_once())}"
    page = Visitor(api, "boss", operates=True)
    for fields in ({}, {"from_start": "on", "despite_cleanup": "on"}, {"cleanup": "neither"}):
        assert page.get(path).post(path, do="retry", **fields).status == 409
        assert "Choose either “From the start” or “Despite the cleanup”." in page.text
    for _ in range(2):
        assert (
            "changed nothing" not in page.get(path).post(path, do="retry", cleanup="from_start", why="new stock").text
        )
    assert "new stock; from the start" in [change.reason for change in queue.explain(task_id).timeline]
    page.get(path).post(path, do="retry", cleanup="despite_cleanup")
    assert "Your form changed nothing. boss had already retried the task from the start." in page.text


@pytest.mark.slow
@on_sqlite
def test_11_8_an_ordinary_retry_keeps_its_reason_and_a_second_operator_learns_of_it(queue, api):
    path = f"/tasks/{(task_id := queue.send('default', {}).task_id)}"
    queue.cancel(task_id)
    assert "changed nothing" not in Visitor(api, "boss", operates=True).post(path, do="retry", why="by mistake").text
    assert "by mistake" in [change.reason for change in queue.explain(task_id).timeline]
    assert "boss had already retried the task ." in Visitor(api, "ada", operates=True).post(path, do="retry").text


@pytest.mark.slow
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(("broken", "continues"), [("charge", True), ("ship", False), ("ship refund", True)])
def test_11_26_the_page_promises_only_a_request_that_continues(queue, api, is_nested, broken, continues):
    shop = Shop(queue, is_nested=is_nested)
    shop.broken = set(broken.split())
    task_id = shop.fail_once()
    path = f"/tasks/{queue.tasks(queue='do', state='failed')[0].task_id}"
    page = Visitor(api, "boss", operates=True).get(path)
    assert ("Its request continues" in page.text) is continues
    page.post(path, do="resolve", result='"by hand"')
    assert (queue.task(task_id).retried_as is not None, "has not continued" not in page.text) == (continues, continues)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("case", "continues"), [("failed", True), ("nested", True), ("refunded", False), ("cancelled", False)]
)
def test_11_26_the_page_of_a_request_names_only_a_call_that_lets_it_go_on(queue, api, case, continues):
    shop = Shop(queue, is_nested=case == "nested")
    shop.broken = {"ship" if case == "refunded" else "charge"}
    if case == "cancelled":
        task_id = started(queue, shop.fulfil)
        queue.cancel(task_id)
    else:
        task_id = shop.fail_once()
    text = Visitor(api, "boss", operates=True).get(f"/tasks/{task_id}").text
    assert "ends the whole request" in text
    named = re.findall(r"resolve its call instead \(task (\w+)\)", text)
    calls = [call for call in queue.tasks(queue="do") if short_id(call.task_id) in named]
    assert len(named) == len(calls) == continues
    assert all(queue.resolve(call.task_id, "by hand").request for call in calls)


def falls_back(_, task):
    with suppress(CallFailed):
        task.call(Message("do", {"what": "ship"}, max_attempts=1))


@pytest.mark.slow
@pytest.mark.parametrize("case", ["caught", "from the start", "resolved by hand", "failed for its own call"])
def test_11_26_the_page_offers_no_result_for_a_call_that_cannot_take_one(queue, api, case):
    shop = Shop(queue, is_nested=case == "failed for its own call")
    if case == "caught":
        run_request(queue, app_of(default=falls_back, do=shop.do), queue.send("default", {}).task_id)
    else:
        shop.fail_once()
    (call,) = queue.tasks(queue="order" if case == "failed for its own call" else "do", state="failed")
    if case == "from the start":
        shop.run(queue.retry(shop.task_id, from_start=True))
    elif case == "resolved by hand":
        queue.resolve(shop.task_id, "by hand")
    page = Visitor(api, "boss", operates=True).get(f"/tasks/{call.task_id}")
    assert (page.status, "Resolve with a result" in page.text) == (200, False)
    with pytest.raises(WrongState, match="can be given a result only if"):
        queue.resolve(call.task_id, "receipt 77")
