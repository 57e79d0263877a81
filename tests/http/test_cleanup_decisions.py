"""Only a decision lets a retry go on after a cleanup, in Python, the command, the API and the page (clause 11.8)."""

import io

import pytest

from recovery import CallFailed, Permanent, WrongState
from recovery.testing import run_request, sent
from tests.plugins.commands import on_sqlite
from tests.plugins.service import Visitor
from tests.plugins.steps import app_of


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


class Shop:
    """Refunds an order that cannot be shipped. What is in `broken` fails."""

    def __init__(self, queue, *, is_nested=False):
        self.queue, self.effects, self.broken = queue, [], {"ship"}
        outer = (lambda _, task: task.call("order", {})) if is_nested else self.fulfil
        self.app = app_of(default=outer, order=self.fulfil, do=self.do)

    def do(self, payload):
        if payload["what"] in self.broken:
            raise Permanent("closed")
        self.effects.append(payload["what"])

    def fulfil(self, _, task):
        task.call("do", {"what": "charge"})
        try:
            if "network" in self.broken:
                raise ConnectionError
            task.call("do", {"what": "ship"})
        except (CallFailed, ConnectionError):
            task.named("refund").call("do", {"what": "refund"})
            raise

    def fail_once(self):
        self.task_id = self.queue.send("default", {}, deadline=4e9).task_id
        assert run_request(self.queue, self.app, self.task_id).state == "failed"
        self.broken.clear()
        return self.task_id

    def run(self, retried):
        return run_request(self.queue, self.app, retried.task_id)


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
def test_11_8_the_page_needs_a_ticked_box(queue, api):
    path = f"/tasks/{(task_id := Shop(queue).fail_once())}"
    page = Visitor(api, "boss", operates=True)
    assert "Despite the cleanup" in page.get(path).text
    assert page.post(path, do="retry").status == 409
    page.get(path).post(path, do="retry", despite_cleanup="on")
    assert queue.task(task_id).retried_as
