"""What has finished is never forgotten: the steps after a failed one, in a retry (11.5, 11.8, 11.21)."""

import re

import pytest

from recovery import CallFailed, Message, PayloadCollision
from recovery.testing import run_claimable, run_request, sent
from tests.plugins.commands import on_sqlite
from tests.plugins.steps import Bank, app_of, attention, payroll, run_to_end


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


@pytest.mark.slow
@pytest.mark.parametrize("key", [None, "payroll"])
def test_11_21_a_retry_keeps_what_came_after_the_failure(queue, key):
    """Also through a retry that fails again, and one that has to wait for its key."""
    bank = Bank("ann", "eve")
    app = app_of(request=payroll, pay=bank.pay)
    task = run_to_end(queue, app, key=key)
    steps = queue.explain(task.task_id).steps
    assert [(step.state, step.in_retry) for step in steps] == [("failed", None), ("done", "kept"), ("failed", "kept")]
    assert run_to_end(queue, app, task.task_id).state == "failed"
    bank.closed.clear()
    holder = queue.send("request", {}, key=key).task_id
    retry = queue.retry(task.task_id)
    assert [step.step for step in queue.explain(retry.task_id).steps] == [1, -1, -2]
    assert "step 2, call 'pay'; step 3, call 'pay'" in retry.warnings[-1]
    queue.cancel(holder)
    assert run_request(queue, app, retry.task_id).result == ["receipt of ann", "receipt of bob", "receipt of eve"]
    assert bank.paid == ["bob", "ann", "eve"]
    assert [len(keys) for keys in bank.keys.values()] == [1, 1, 1]
    assert attention(queue) == {}


def with_follow_up(follow_up):
    def handler(payload, task):
        errors = []
        for person in ("ann", "bob"):
            try:
                task.call("pay", {"to": person})
                follow_up(task, person)
            except CallFailed as error:
                errors.append(error)
        if errors:
            raise errors[0]

    return handler


def test_11_21_a_kept_once_serves_for_its_own_arguments(queue):
    bank, mails = Bank("ann"), []
    app = app_of(request=with_follow_up(lambda task, person: task.once(mails.append, person)), pay=bank.pay)
    task = run_to_end(queue, app)
    bank.closed.clear()
    assert (run_to_end(queue, app, task.task_id).state, mails) == ("done", ["bob", "ann"])


@on_sqlite
@pytest.mark.parametrize("hides", ["closure", "object"])
def test_11_21_where_arguments_cannot_decide_it_takes_a_name(queue, hides):
    bank, mails, has_names = Bank("ann"), [], []

    def mail(task, person):
        task = task.named(f"mail {person}") if has_names else task
        if hides == "closure":
            task.once(lambda: mails.append(person))
        else:
            task.once(lambda customer: mails.append(customer.__doc__), type("Customer", (), {"__doc__": person})())

    app = app_of(request=with_follow_up(mail), pay=bank.pay)
    task = run_to_end(queue, app)
    bank.closed.clear()
    assert "task.named" in run_to_end(queue, app, task.task_id).reason
    has_names.append(True)
    assert (run_to_end(queue, app, task.task_id).state, mails) == ("done", ["bob", "ann"])
    assert attention(queue) == {"steps_differ": 1}


@pytest.mark.slow
def test_11_21_a_kept_sleep_never_ends_early_and_is_not_slept_twice(queue, clock):
    bank, mailed_at = Bank("ann"), {}

    def mail(task, person):
        task.sleep(1_000)
        task.once(mailed_at.__setitem__, person, None)
        mailed_at[person] = mailed_at[person] or clock.now

    app = app_of(request=with_follow_up(mail), pay=bank.pay)
    task = run_to_end(queue, app)
    bank.closed.clear()
    assert run_to_end(queue, app, task.task_id).state == "done"
    assert mailed_at == {"bob": 2_000, "ann": 3_000}

    def spaced(payload, task):
        try:
            task.call("pay", {"to": "joe"})
        except CallFailed as error:
            failure = error
        else:
            failure = None
        task.call("pay", {"to": "sue"})
        task.sleep(1_000)
        if failure:
            raise failure

    bank.closed.add("joe")
    task = run_to_end(queue, app := app_of(request=spaced, pay=bank.pay))
    bank.closed.clear()
    assert run_to_end(queue, app, task.task_id).ended_at == task.ended_at


@pytest.mark.slow
@pytest.mark.parametrize("is_named", [False, True])
def test_11_21_a_cleanup_is_in_a_warning_and_is_taken_anew_unless_it_has_a_name(queue, is_named):
    """Also below a call, and in `except*`. Only an unnamed one gets a new idempotency key."""
    bank = Bank("charge")

    def order(payload, task):
        try:
            try:
                task.call("pay", {"to": "charge"})
            except CallFailed as error:
                raise ExceptionGroup("failures", [error]) from None
        except* CallFailed as group:
            (task.named("undo") if is_named else task).call("pay", {"to": "unreserve"})
            failure = group.exceptions[0]
        else:
            return
        raise failure

    app = app_of(request=lambda payload, task: task.call("order", {}), order=order, pay=bank.pay)
    task = run_to_end(queue, app)
    (warning,) = queue.retry_warnings([task.task_id])[task.task_id]
    assert warning.startswith("in the call to 'order'")
    kept, anew = "what they undid: step 2, call 'pay' named 'undo'", "anew if it reaches them: step 2, call 'pay'"
    assert warning.endswith(kept if is_named else anew)
    assert queue.explain(task.task_id).retry_warnings == (warning,)
    run_to_end(queue, app, task.task_id, despite_cleanup=True)
    count = 1 if is_named else 2
    assert (bank.paid, len(bank.keys["unreserve"]), len(bank.keys["charge"])) == (["unreserve"] * count, count, 1)


@on_sqlite
def test_11_25_a_kept_step_that_never_serves_needs_attention(queue):
    bank, summaries = Bank("ann"), []

    def handler(payload, task):
        try:
            task.call("pay", {"to": "ann"})
            failures = []
        except CallFailed as error:
            failures = [error]
        task.once(summaries.append, len(failures))
        if failures:
            raise failures[0]

    task = run_to_end(queue, app := app_of(request=handler, pay=bank.pay))
    bank.closed.clear()
    retry = run_to_end(queue, app, task.task_id)
    assert (summaries, attention(queue)) == ([1, 0], {"steps_differ": 1})
    assert re.search(r"kept step 1  [-0-9 :]+  once 'append': stored", str(queue.explain(retry.task_id)))


def test_5_8_nothing_in_a_retry_runs_before_its_time(queue, clock):
    """A backoff is no such time."""
    delayed = queue.send("plain", {}, delay=500).task_id
    request = queue.send("request", {}).task_id
    run_claimable(queue, lambda payload, task: task.call("late", {}, run_at=1_700), queues=["request"])
    later, flaky = (queue.send(name, {}).task_id for name in ("later", "flaky"))
    queue.release(queue.claim("w", ["later"]), delay=900)
    queue.fail(queue.claim("w", ["flaky"]), "broke", delay=900)
    clock.advance(100)
    for _ in range(2):
        for task_id in (delayed, request, later, flaky):
            queue.cancel(task_id)
            queue.retry(task_id)
    times = {task.queue: task.available_at for task in sent(queue) if task.state == "pending"}
    assert times == {"plain": 1_500, "late": 1_700, "later": 1_900, "flaky": 1_100}


def test_5_8_a_retry_has_as_long_as_the_task_had(queue, clock):
    day = 86_400

    def days_of_retry(task_id, **options):
        queue.cancel(task_id)
        return (queue.task(queue.retry(task_id, **options).task_id).deadline - clock.now) / day

    short, long = (queue.send("q", {}, expires_in=days * day).task_id for days in (1, 60))
    clock.advance(day / 2)
    assert [days_of_retry(short), days_of_retry(long)] == [7, 60]
    assert [days_of_retry(long, expires_in=day), days_of_retry(long)] == [1, 60]


def test_5_8_a_retry_can_send_its_child_again(queue):
    """A child with other content, or of other work, still collides."""
    request = queue.send("request", {}).task_id
    for is_duplicate in (False, True, True):
        claim = queue.claim("w", ["request"])
        assert queue.send("mail", {}, message_id=claim.idempotency_key, parent=claim).duplicate is is_duplicate
        with pytest.raises(PayloadCollision):
            queue.send("mail", {"other": 1}, message_id=claim.idempotency_key, parent=claim)
        queue.fail(claim, "broke", retryable=False)
        queue.retry(request)
    queue.send("another", {})
    with pytest.raises(PayloadCollision):
        queue.send("mail", {}, message_id=request, parent=queue.claim("w", ["another"]))


@pytest.mark.parametrize("has_earlier", [False, True])
def test_12_4_newer_input_is_not_skipped_for_a_retry(queue, has_earlier):
    """Nor for a task before the retry, whose work that would overwrite."""
    change = Message("sync", {}, key="7", if_open="skip")
    queue.cancel(old := queue.send(change).task_id)
    queue.send_all([change] * (1 + has_earlier))
    queue.retry(old)
    newer, newest = queue.send_all([change] * 2)
    assert [queue.task(ack.task_id).state for ack in (newer, newest)] == ["blocked", "cancelled"]
    assert queue.task(queue.send(change).task_id).state == "cancelled"
