"""`result` returns a task's result, or raises (clause 7.5)."""

import pickle

import pytest

from recovery import App, NotFound, RecoveryError, TaskFailed, Unauthorized
from recovery.testing import run_claimable
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.queues import AUTH, AUTH_B, also_async, envelope


@also_async
@pytest.mark.parametrize("value", [None, 0, {"total": [1.5]}])
def test_7_5_result_returns_the_result_of_a_done_task(queue, claimed, value):
    claim = claimed()
    with pytest.raises(TimeoutError):
        queue.result(claim.task_id, 0)
    queue.finish(claim, value)
    assert queue.result(claim.task_id, "1m") == value
    with pytest.raises(NotFound):
        queue.result("unknown", 0)
    with pytest.raises(Unauthorized):
        queue.result(claim.task_id, 0, AUTH_B)


@also_async
def test_7_5_result_raises_for_every_other_ending(queue, claimed, clock):
    failed = claimed("failed")
    queue.fail(failed, "no stock", retryable=False)
    cancelled = claimed("cancelled")
    queue.cancel(cancelled.task_id, why="not needed")
    endings = {
        failed.task_id: ("failed", "no stock"),
        cancelled.task_id: ("cancelled", "not needed"),
        claimed("late").task_id: ("expired", "deadline reached"),
        queue.receive(envelope("far", hops=99), AUTH).task_id: ("hop_limit", "hop budget reached"),
    }
    clock.advance(1000)
    for task_id, ending in endings.items():
        with pytest.raises(TaskFailed, match=ending[0]) as raised:
            queue.result(task_id, 0)
        error = pickle.loads(pickle.dumps(raised.value))
        assert isinstance(error, RecoveryError)
        assert (error.task_id, error.state, error.reason) == (task_id, *ending)


@also_async
def test_7_5_and_5_9_result_follows_a_retry(queue):
    task_id = queue.receive(envelope(), AUTH).task_id
    queue.cancel(task_id)
    retry_id = queue.retry(task_id).task_id
    with pytest.raises(TimeoutError):
        queue.result(task_id, 0)
    queue.fail(queue.claim("w"), "again", retryable=False)
    with pytest.raises(TaskFailed) as raised:
        queue.result(task_id, 0)
    assert (raised.value.task_id, raised.value.reason) == (retry_id, "again")
    queue.resolve(task_id, 7)
    assert queue.result(task_id, 0) == 7


def test_7_5_and_8_6_the_message_names_the_exception_without_its_text(open_queue):
    queue = open_queue(principal="shop")
    app = App()

    @app.task(permanent=KeyError)
    def quote(article: str):
        return {}[article]

    task_id = queue.send(quote.message("unicorn")).task_id
    run_claimable(queue, app)
    with pytest.raises(TaskFailed, match=rf"failed \(KeyError at test_7_results.py:\d+\).* {task_id[:12]}") as raised:
        queue.result(task_id, 0)
    assert "unicorn" in raised.value.reason
    assert "unicorn" not in repr(raised.value)


def test_7_5_and_6_10_result_through_the_service(remote):  # noqa: F811
    task_id = remote.send("default", {}).task_id
    remote.fail(remote.claim("w"), "no stock", retryable=False)
    with pytest.raises(TaskFailed) as raised:
        remote.result(task_id, 0)
    assert (raised.value.state, raised.value.reason) == ("failed", "no stock")
    remote.retry(task_id)
    remote.finish(remote.claim("w"), 5)
    assert remote.result(task_id, "10s") == 5
