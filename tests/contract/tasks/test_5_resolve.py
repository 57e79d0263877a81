"""A person settles a case (5.10, 11.26), and who may do that or retry (6.15)."""

import json

import pytest

from recovery import AuthContext, InvalidEnvelope, Message, NotFound, Unauthorized, WrongState
from recovery.testing import run_claimable, run_request, sent
from tests.plugins.commands import on_sqlite
from tests.plugins.steps import Bank, app_of, attention, payroll, run_to_end, started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm", operators={"boss"})


def failed(queue, **options):
    task_id = queue.send("merge", {}, max_attempts=1, **options).task_id
    queue.fail(queue.claim("w", ["merge"]), "timed out")
    return task_id


@pytest.mark.parametrize("result", ["receipt 77", None])
def test_5_10_a_result_makes_a_retry_that_is_done(queue, result):
    """It has a reply of its own, does not wait for its key, and cannot be retried."""
    task_id = failed(queue, key="main")
    holder = queue.send("merge", {}, key="main").task_id
    resolved = queue.resolve(task_id, result, by="ann", why="The forge has it.")
    task = queue.wait(task_id, 0)
    assert (task.task_id, task.state, task.result, task.retry_of) == (resolved.task_id, "done", result, task_id)
    assert [json.loads(reply.payload)["status"] for reply in queue.replies()] == ["failed", "done"]
    (change,) = (change for change in queue.explain(task.task_id).timeline if change.subject == "task")
    assert (change.to_state, change.owner, change.reason) == ("done", "ann", "The forge has it.")
    assert (queue.claim("w", ["merge"]).task_id, attention(queue)) == (holder, {})
    assert queue.resolve(task_id, result).duplicate
    for refused in (
        lambda: queue.resolve(task_id, "another"),
        lambda: queue.resolve(task_id),
        lambda: queue.retry(task_id),
    ):
        with pytest.raises(WrongState, match="done"):
            refused()


def test_5_10_a_closed_task_is_left_to_a_single_retry(queue):
    task_id, other = failed(queue), failed(queue)
    assert [queue.resolve(task_id, by="ann", why="Not needed.").duplicate for _ in range(2)] == [False, True]
    assert (queue.task(task_id).resolved_at, attention(queue)) == (1_000, {"failed": 1})
    assert "task failed -> closed by 'ann': Not needed." in str(queue.explain(task_id))
    assert [type(ack).__name__ for ack in queue.retry_batch([task_id, other])] == ["WrongState", "Retried"]
    queue.cancel(queue.retry(task_id).task_id)
    assert queue.wait(queue.resolve(task_id, 1).task_id, 0).result == 1


def test_5_10_what_cannot_be_resolved(queue, unchanged):
    pending, task_id = queue.send("q", {}).task_id, failed(queue)
    request = started(queue, lambda _, task: task.ask("boss", "Pay?"))
    queue.cancel(question := queue.questions()[0].task_id)
    run_claimable(queue, lambda _, task: task.ask("boss", "Pay?"), queues=["request"])
    with unchanged():
        for arguments, error, words in (
            ((pending, 1), WrongState, "Cancel it first"),
            (("unknown", 1), NotFound, "no task"),
            ((task_id, object()), InvalidEnvelope, "result"),
            ((question, "yes"), WrongState, "Only an answer"),
            ((question,), WrongState, f"recovery resolve {request[:12]}"),
        ):
            with pytest.raises(error, match=words):
                queue.resolve(*arguments)
        with pytest.raises(Unauthorized, match="operator"):
            queue.resolve(task_id, 1, by=AuthContext("firm"))
    assert queue.resolve(task_id, 1, by=AuthContext("boss"))


@pytest.mark.slow
@pytest.mark.parametrize("order", [1, -1])
def test_11_26_a_request_goes_on_once_no_failed_call_is_left(queue, order):
    """Below another call, and with a kept call among them."""
    bank = Bank("ann", "eve")
    app = app_of(request=lambda _, task: task.call("payroll", {}), payroll=payroll, pay=bank.pay)
    request = run_to_end(queue, app).task_id
    ann, bob, eve = sent(queue, "pay")
    for wrong in (bob, sent(queue, "payroll")[0]):
        with pytest.raises(WrongState, match="only if its request failed because of it"):
            queue.resolve(wrong.task_id, "no")
    first, second = (ann, eve)[::order]
    resolved = queue.resolve(first.task_id, f"found {first.payload['to']}")
    assert (resolved.request, resolved.failed_calls) == (None, (second.task_id,))
    assert [call.task_id for call in queue.explain(request).uncertain_calls] == [second.task_id]
    resolved = queue.resolve(second.task_id, f"found {second.payload['to']}")
    assert ["keeps these later steps" in text for text in resolved.warnings] == [True]
    assert run_request(queue, app, resolved.request).result == ["found ann", "receipt of bob", "found eve"]
    assert bank.paid == ["bob"]
    assert queue.resolve(second.task_id, f"found {second.payload['to']}").duplicate


def test_11_26_a_retry_uses_a_given_result_and_repeats_the_other_calls(queue):
    bank = Bank("ann", "bob")
    calls = [Message("pay", {"to": person}) for person in ("ann", "bob")]
    app = app_of(request=lambda _, task: task.call_all(calls), pay=bank.pay)
    request = run_to_end(queue, app, key="k").task_id
    queue.resolve(sent(queue, "pay")[0].task_id, None)
    bank.closed.clear()
    assert (run_to_end(queue, app, request).result, bank.paid) == ([None, "receipt of bob"], ["bob"])


@on_sqlite
@pytest.mark.parametrize("state", ["open", "caught"])
def test_11_26_a_call_that_its_request_has_not_failed_for(queue, state):
    def handler(payload, task):
        with pytest.raises(Exception, match="failed"):
            task.call("pay", {"to": "ann"})
        task.once(int)
        raise ValueError

    started(queue, handler, max_attempts=1)
    run_claimable(queue, app_of(pay=Bank("ann").pay, **({"request": handler} if state == "caught" else {})))
    with pytest.raises(WrongState, match="failed because of it"):
        queue.resolve(sent(queue, "pay")[0].task_id, 1)


def test_11_26_a_call_of_a_cancelled_request_gets_its_result_and_the_request_stays_cancelled(queue):
    app = app_of(request=lambda _, task: task.named("pay ann").call("pay", {}, max_attempts=1))
    request = run_to_end(queue, app).task_id
    paying = queue.claim("w", ["pay"])
    queue.cancel(request)
    assert "'pay' named 'pay ann'" in queue.retry_warnings([request])[request][0]
    assert (queue.resolve(paying.task_id, "receipt").request, queue.task(request).retried_as) == (None, None)
    assert (queue.retry_warnings([request]), run_to_end(queue, app, request).result) == ({}, "receipt")


def test_11_8_a_retry_warns_of_the_only_attempt_of_the_task_itself(queue):
    assert queue.retry(failed(queue)).warnings == (
        "the task had begun its only attempt, so a retry may repeat its effect",
    )


@pytest.mark.slow
@pytest.mark.parametrize("from_start", [False, True])
@pytest.mark.parametrize("history", ["cancelled", "call cancelled", "nameless", "begun"])
def test_6_15_what_only_an_operator_retries(queue, open_queue, unchanged, history, from_start):
    def handler(payload, task):
        task.call("pay", {}, max_attempts=1)

    sender, request = AuthContext("firm"), started(queue, handler)
    for _ in range(2):  # The sender may undo its own cancellation.
        queue.cancel(request, sender)
        queue.retry(request, sender, from_start=from_start)
        run_claimable(queue, handler, queues=["request"])
    if history == "call cancelled":
        queue.cancel(sent(queue, "pay")[-1].task_id, "boss")
    elif history == "begun":
        queue.claim("w", ["pay"])
    (open_queue() if history == "nameless" else queue).cancel(
        request, {"cancelled": "boss", "nameless": None}.get(history, sender)
    )
    with unchanged(), pytest.raises(Unauthorized, match="Only an operator"):
        queue.retry(request, sender, from_start=from_start)
    assert not queue.retry(request, AuthContext("boss"), from_start=from_start).duplicate


def test_6_15_from_the_start_repeats_a_call_that_is_done(queue):
    def handler(payload, task):
        task.call("pay", {"to": "ann"}, max_attempts=1)
        raise ValueError

    request = run_to_end(queue, app_of(request=handler, pay=Bank().pay), max_attempts=2).task_id
    assert queue.retry_warnings([request]) == {}
    assert len(queue.retry_warnings([request], from_start=True)[request]) == 2
    with pytest.raises(Unauthorized, match="only attempt"):
        queue.retry(request, AuthContext("firm"), from_start=True)
    assert queue.retry(request, AuthContext("firm")).warnings == ()


def test_5_9_a_confirmed_list_does_not_reach_a_later_retry(queue):
    task_id = failed(queue)
    queue.retry(task_id)
    queue.fail(queue.claim("w", ["merge"]), "timed out again")
    assert "already been retried" in str(queue.retry_batch([task_id], only_named=True)[0])
    assert not queue.retry_batch([task_id])[0].duplicate


def test_5_8_a_retried_task_keeps_its_idempotency_key(open_queue):
    queue = open_queue(principal="shop")
    first_id = task_id = queue.send("mail", {}).task_id
    for _ in range(2):
        queue.cancel(task_id)
        task_id = queue.retry(task_id).task_id
        assert queue.task(task_id).idempotency_key == first_id
