"""Clause 4.19: a task function that names no `max_attempts` outlasts an outage, unless others wait for its task."""

import dataclasses
from collections import Counter
from contextlib import ExitStack

import pytest

from recovery import App, ManualClock, Message, Queue, Settings
from recovery.short_ids import short_id
from recovery.testing import run_claimable, run_request, sent, temporary_queue
from recovery.worker import Worker
from tests.http.conftest import api  # noqa: F401 - fixtures
from tests.plugins.commands import on_sqlite

pytestmark = pytest.mark.both_databases


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop", backoff=Settings().backoff)


@pytest.fixture
def remote(queue, api, monkeypatch):  # noqa: F811
    with ExitStack() as stack:

        def opened(name, **rights):
            monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token(name, **rights))
            return stack.enter_context(Queue.open(api.url))

        yield opened


@pytest.fixture
def app():
    return App()


@pytest.fixture
def mail(app):
    @app.task
    def mail(fails: bool = True):
        if fails:
            raise ConnectionError

    return mail


def attempts_of(queue, message, **options):
    return queue.task(queue.send(message, **options).task_id).max_attempts


def test_4_19_a_task_gets_ten_attempts_unless_others_wait_or_somebody_names_a_number(queue, open_queue, mail):
    assert attempts_of(queue, mail.message()) == 10
    assert attempts_of(open_queue(principal="shop", attempts_max=5), mail.message()) == 5
    assert attempts_of(open_queue(principal="shop", attempts_max=50), mail.message()) == 10
    assert attempts_of(queue, mail.using(key="a").message()) == attempts_of(queue, mail.message(), key="b") == 3
    assert attempts_of(queue, mail.using(max_attempts=3).message()) == 3
    assert attempts_of(queue, App(defaults={"max_attempts": 3}).task(mail.function).message()) == 3


def test_4_19_scheduled_tasks_and_plain_messages_keep_three(queue, app, mail, clock):
    queue.add_schedule("often", mail.message(), every=60)
    queue.send("default", mail.message().payload)
    clock.advance(60)
    run_claimable(queue, app)
    assert [(task.attempts, task.max_attempts) for task in sent(queue)] == [(1, 3), (1, 3)]


@pytest.mark.parametrize(
    ("options", "is_scheduled", "attempts"),
    [
        ({}, False, 10),
        ({"key": "a"}, False, 3),
        ({}, True, 3),
        ({"max_attempts": 5}, False, 3),
        ({"max_attempts": 10}, False, 10),
    ],
)
@pytest.mark.slow
def test_4_19_a_call_gets_ten_attempts_only_if_its_caller_does(queue, app, mail, options, is_scheduled, attempts):
    @app.task(steps=True)
    def inner(task):
        task.call(mail.message())

    @app.task(steps=True)
    def outer(task):
        task.call(mail.using(max_attempts=7).message(fails=False))
        task.call(inner.message())

    message = outer.using(**options).message()
    if is_scheduled:
        queue.add_schedule("daily", message, every=86_400)
        queue.settings.clock.advance(86_400)
    else:
        queue.send(message)
    run_claimable(queue, app)
    first, *calls = sent(queue)
    assert [call.max_attempts for call in calls] == [7, attempts, attempts]
    for from_start in (False, True):  # The first retry retries the open calls, and the second makes new ones.
        queue.cancel(first.task_id)
        first = queue.task(queue.retry(first.task_id, from_start=from_start).task_id)
        run_claimable(queue, app)
        open_calls = [task for task in sent(queue) if task.ended_at is None and task.task_id != first.task_id]
        assert [call.max_attempts for call in open_calls] == [attempts, attempts]


def test_2_11_the_identity_keeps_three(queue, mail):
    message = mail.using(message_id="m").message()
    queue.send(message)
    assert queue.send(dataclasses.replace(message, max_attempts=3)).duplicate


def test_4_19_run_request_runs_all_ten_and_a_hook_gets_as_many(queue, app, mail):
    mail.on_abandoned(lambda task: None)
    task = run_request(queue, app, queue.send(mail.message()).task_id)
    assert (task.state, task.attempts) == ("failed", 10)
    assert task.ended_at - task.received_at > 8 * 3_600
    assert [hook.max_attempts for hook in sent(queue, "default.abandoned")] == [10]


def test_4_19_a_service_extends_the_attempts_too(queue, remote, app, mail, caplog):
    sender = remote("shop", sends_to=["default"])
    message = mail.using(message_id="m").message()
    task_id = sender.send(message).task_id
    assert queue.send(dataclasses.replace(message, max_attempts=3)).duplicate
    assert (queue.task(task_id).max_attempts, attempts_of(sender, mail.using(key="a").message())) == (10, 3)
    worker = remote("worker", works_on=["default", "first"], sends_to=["default"])
    queue.send("first", {})
    worker.finish(worker.claim("w", ["first"]), None, then=[mail.message(fails=False)])
    assert sent(queue)[-1].max_attempts == 10
    for _ in range(3):
        run_claimable(worker, app)
        queue.settings.clock.advance(60)
    Worker(worker, app).run(drain=True)
    assert f"three failed attempts: {short_id(task_id)}" in caplog.text


def test_4_19_a_drain_waits_for_three_default_attempts_and_for_all_named_ones(queue, app, mail, caplog):
    left = queue.send(mail.message()).task_id
    for _ in range(2):  # A later drain does not wait either.
        Worker(queue, app).run(drain=True)
        assert (queue.task(left).state, queue.task(left).attempts) == ("pending", 3)
    assert caplog.text.count(f"three failed attempts: {short_id(left)}") == 2
    quick = app.task(mail.function, name="quick", max_attempts=10, backoff=1)
    task_id = queue.send(quick.message()).task_id
    Worker(queue, app).run(drain=True)
    assert (queue.task(task_id).state, queue.task(task_id).attempts) == ("failed", 10)


def test_4_19_a_drain_leaves_those_that_wait_for_such_a_task_and_its_retry(queue, app, mail):
    @app.task(steps=True)
    def order(task):
        task.call(mail.message())

    cancelled = queue.send(mail.message()).task_id
    queue.cancel(cancelled)
    queue.retry(cancelled)
    queue.send(order.message())
    Worker(queue, app).run(drain=True)
    assert Counter(task.state for task in sent(queue)) == {"cancelled": 1, "pending": 2, "suspended": 1}


def test_4_19_a_drain_runs_due_tasks_that_wait_only_for_a_rate_limit(queue, app, mail):
    queue.send_all([mail.message(fails=False)] * 4)
    for _ in range(3):
        for claim in [queue.claim("earlier") for _ in range(4)]:
            queue.fail(claim, "ConnectionError", delay=0)
    assert [task.attempts for task in sent(queue)] == [3] * 4
    queue.limit("default", rate="6/minute")
    Worker(queue, app).run(drain=True)
    assert [task.state for task in sent(queue)] == ["done"] * 4


@pytest.mark.slow
def test_4_19_a_drain_ends_although_a_pause_has_held_back_due_retries(queue, app, mail, clock):
    queue.send_all([mail.message()] * 6)
    Worker(queue, app).run(drain=True)
    clock.advance(300)
    queue.send(app.task(lambda: pausing.stop(), name="stop").using(delay=5).message())
    pausing = Worker(queue, app, pause_after=2)
    pausing.run()
    assert min(task.attempts for task in sent(queue)[:6]) == 3
    clock.advance(3_600)
    before = [task.attempts for task in sent(queue)[:6]]
    Worker(queue, app, pause_after=2).run(drain=True)
    assert [(task.state, task.attempts) for task in sent(queue)[:6]] == [("pending", count + 1) for count in before]


@pytest.mark.slow
@on_sqlite
def test_4_19_a_drain_that_leaves_a_task_exits_with_1(command):
    source = "import recovery\napp = recovery.App(principal='shop')\n@app.task(backoff=0.5)\ndef mail(): 1 / 0\n"
    (command.folder / "shop.py").write_text(source + "@app.on_start\ndef start(): mail.send()\n")
    command.run("migrate")
    drained = command.run("work", "--app", "shop:app", "--drain")
    assert (drained.code, "after three failed attempts" in drained.err) == (1, True)


@pytest.mark.parametrize("message", [Message("other", {}, priority=99), Message("other", {"n": 2}, message_id="m")])
def test_4_19_a_refusal_that_would_recur_fails_the_task_at_once(queue, app, message):
    queue.send("other", {"n": 1}, message_id="m")
    task_id = queue.send(app.task(lambda: queue.send(message).task_id, name="relay").message()).task_id
    task = run_request(queue, app, task_id)
    assert (task.state, task.attempts) == ("failed", 1)


def test_8_14_a_task_that_keeps_failing_needs_attention_among_many_successes(queue, app, mail, clock):
    queue.send_all([mail.message(), *[mail.message(fails=False)] * 20])
    listed = []
    for _ in range(3):
        run_claimable(queue, app)
        listed.append([concern.count for concern in queue.overview().attention if concern.kind == "retrying"])
        clock.advance(60)
    assert listed == [[], [], [1]]


class QuickClock(ManualClock):
    def advance(self, seconds):  # An idle worker advances its clock by a second at a time.
        return super().advance(10 * seconds)


@pytest.mark.release(part="soaks")
def test_4_19_no_task_fails_in_an_outage_of_eight_hours(app):
    clock = QuickClock(1_800_000_000)
    back_at = clock.now + 8 * 3_600

    @app.task
    def mail():
        if clock.now < back_at:
            raise ConnectionError

    @app.task
    def end():
        worker.stop()

    with temporary_queue(clock=clock) as queue:
        for number in range(96):
            mail.using(delay=300 * number).send()
        end.using(delay=13 * 3_600).send()
        worker = Worker(queue, app)
        worker.run()
        assert Counter(task.state for task in sent(queue)) == {"done": 97}
