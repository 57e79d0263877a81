"""A wait moves a default deadline, and leaves a named one. A timeout of asyncio cannot limit it."""

import asyncio

import pytest

from recovery import CallFailed, Message, Permanent
from recovery.testing import run_claimable, run_request
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.steps import app_of, run_to_end, started

DAY = 86_400
WEEK = 7 * DAY


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


def sleeps(payload, task):
    for days in payload.get("days", [14, 30]):
        task.sleep(days * DAY)
    return "woke"


@pytest.mark.parametrize("options", [{}, {"delay": 20 * DAY}, {"run_at": 5_000.5}, {"key": "k"}], ids=str)
def test_11_38_each_sleep_moves_a_default_deadline(queue, clock, options):
    task = run_to_end(queue, app_of(request=sleeps), **options)
    assert (task.result, task.deadline) == ("woke", pytest.approx(clock.now + WEEK))


@pytest.mark.parametrize(
    "options",
    [
        {"expires_in": 3 * DAY},
        {"expires_in": WEEK},
        {"deadline": 1000 + WEEK},
        {"expires_in": 10 * DAY},
        {"delay": 5 * DAY, "expires_in": 2 * DAY},
        {"delay": 20 * DAY, "expires_in": DAY},
    ],
    ids=str,
)
def test_11_38_a_named_deadline_stays(queue, options):
    sent = queue.task(queue.send("request", {"days": [0.5, 14]}, **options).task_id)
    task = run_request(queue, app_of(request=sleeps), sent.task_id)
    assert (task.state, task.deadline) == ("failed", sent.deadline)
    assert task.reason.startswith("Step 2 would sleep")


@pytest.mark.parametrize("has_failed", [False, True])
def test_11_38_a_long_named_deadline_needs_no_entry_and_stays_even_if_it_is_claimed_late(
    queue, clock, engine, has_failed
):
    task_id = queue.send("request", {}, expires_in=30 * DAY).task_id
    with engine.connect() as connection:
        assert not connection.exec_driver_sql("SELECT * FROM journal WHERE subject = 'deadline'").all()
    clock.advance(25 * DAY)
    if has_failed:
        queue.fail(queue.claim("w", ["request"]), "down")
    task = run_request(queue, app_of(request=sleeps), task_id)
    assert (task.state, task.deadline) == ("failed", 1000 + 30 * DAY)


def test_11_38_a_default_deadline_outlasts_the_sleep_of_its_keys_holder(queue, clock):
    app = app_of(request=sleeps)
    queue.send("request", {"days": [20]}, key="acme")
    run_claimable(queue, app)
    behind = [queue.send("request", {"days": []}, key="acme", expires_in=each).task_id for each in (None, WEEK)]
    for _ in range(2):
        clock.advance(10 * DAY)
        run_claimable(queue, app)
    assert [queue.task(task_id).state for task_id in behind] == ["done", "expired"]


def test_11_38_a_request_that_runs_before_its_delay_has_the_default(queue):
    task_id = queue.send("request", {}, delay=DAY).task_id
    queue.run_now(task_id)
    assert run_request(queue, app_of(request=sleeps), task_id).result == "woke"


@pytest.mark.parametrize(("expires_in", "state"), [(None, "done"), (WEEK, "failed")])
def test_11_38_a_token_says_whether_it_has_named_a_week(queue, remote, expires_in, state):  # noqa: F811
    task_id = remote.send("default", {}, expires_in=expires_in).task_id
    assert run_request(queue, app_of(default=sleeps), task_id).state == state


def test_11_38_a_wait_with_a_time_limit_can_be_caught_after_weeks(queue, caplog):
    def escalates(_, task):
        try:
            task.wait_for("paid", sender="shop", expires_in=14 * DAY)
        except CallFailed:
            return task.call("remind", {}, delay=14 * DAY)

    app = app_of(request=escalates, remind=lambda _: "reminded")
    assert run_request(queue, app, queue.send("request", {}).task_id, events={}).result == "reminded"
    assert "more time" not in caplog.text


def test_11_38_a_wait_without_a_limit_moves_nothing(queue):
    assert queue.task(started(queue, lambda _, task: task.ask("boss", "Go?"))).deadline == 1000 + WEEK


def calls_sleepers(_, task):
    return task.call_all([Message("sleeper", {"days": days}) for days in ([30], [14, 30], [1])])


def test_11_38_the_callers_deadlines_move_too(queue, clock):
    app = app_of(request=lambda _, task: task.call("middle", {}), middle=calls_sleepers, sleeper=sleeps)
    task = run_to_end(queue, app)
    assert (task.result, task.deadline) == (["woke"] * 3, clock.now + WEEK)


@pytest.mark.parametrize("named", ["request", "call"])
def test_11_38_a_call_stays_within_any_named_deadline_above_it(queue, named):
    limits = {named: {"expires_in": 10 * DAY}}
    app = app_of(
        request=lambda _, task: task.call("middle", {}, **limits.get("call", {})), middle=calls_sleepers, sleeper=sleeps
    )
    task = run_to_end(queue, app, **limits.get("request", {}))
    assert "until after the task's deadline" in task.reason
    assert task.deadline == 1000 + 10 * DAY + WEEK * (named == "call")


@pytest.mark.parametrize(("expires_in", "state"), [(None, "done"), (WEEK, "failed")])
def test_11_38_a_retry_has_the_default_unless_it_names_a_time(queue, expires_in, state):
    errors = [Permanent()]

    def sleeper(payload, task):
        if not payload["is_first"] and errors:
            raise errors.pop()
        task.sleep(20 * DAY if payload["is_first"] else 100 * DAY)

    messages = [Message("sleeper", {"is_first": is_first}) for is_first in (True, False)]
    app = app_of(request=lambda _, task: task.call_all(messages), sleeper=sleeper)
    failed = run_to_end(queue, app)
    assert run_to_end(queue, app, failed.task_id, expires_in=expires_in).state == state


@pytest.mark.parametrize("who_sleeps", ["another call", "the caller"])
@pytest.mark.parametrize(("expires_in", "state"), [(None, "done"), (3 * DAY, "failed")])
def test_11_38_a_call_that_has_failed_keeps_its_kind_when_its_callers_deadline_moves(
    queue, who_sleeps, expires_in, state
):
    errors = [Permanent()]

    def flaky(payload, task):
        if errors:
            raise errors.pop()
        task.sleep(100 * DAY)

    def request(_, task):
        others = [Message("sleeper", {"days": [20]}, delay=60)] if who_sleeps == "another call" else []
        try:
            task.call_all([Message("flaky", {}, expires_in=expires_in), *others])
        except CallFailed:
            task.sleep(20 * DAY if who_sleeps == "the caller" else 0)
            raise

    app = app_of(request=request, flaky=flaky, sleeper=sleeps)
    failed = run_to_end(queue, app)
    assert (failed.state, run_to_end(queue, app, failed.task_id).state) == ("failed", state)


def test_11_38_a_sleeping_call_does_not_revive_its_cancelled_caller(queue):
    def cancels(_, task):
        queue.cancel(task_id)
        task.sleep(30 * DAY)

    task_id = started(queue, lambda _, task: task.call("sleeper", {}))
    run_claimable(queue, cancels, queues=["sleeper"])
    assert (queue.task(task_id).state, queue.task(task_id).deadline) == ("cancelled", 1000 + WEEK)


async def asks(task):
    return await task.ask("boss", "Go?")


async def asks_in_timeout(task):
    async with asyncio.timeout(3_600):
        return await asks(task)


async def asks_in_another_task(task):
    async with asyncio.timeout(3_600):
        return await asyncio.create_task(asks(task))


@pytest.mark.parametrize(
    "ask", [asks_in_timeout, asks_in_another_task, lambda task: asyncio.wait_for(asks(task), 3_600)]
)
def test_11_12_a_wait_inside_a_timeout_of_asyncio_is_refused(queue, ask):
    async def handler(_, task):
        return await ask(task)

    task = queue.task(started(queue, handler))
    assert (task.state, queue.questions()) == ("failed", [])
    assert "Pass expires_in" in task.reason


def test_11_12_other_timeouts_are_allowed(queue):
    async def handler(_, task):
        async with asyncio.timeout(60) as ended:
            await task.once(str, 1)
        async with asyncio.timeout(None):
            await asyncio.wait_for(task.sleep(1), None)
        return [await asks(task), ended.expired()]

    assert run_to_end(queue, app_of(request=handler)).result == ["yes", False]
