"""Section 11 of the contract: steps."""

import asyncio
import contextlib
import functools
import itertools
import threading

import pytest
import sqlalchemy as sa

from recovery import CallFailed, Message, Misconfigured, WrongState
from recovery.handlers import Finish, Permanent, Suspended
from recovery.testing import run_claimable, run_request, sent
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite
from tests.plugins.steps import Firm, app_of, started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


def states(queue):
    return [task.state for task in sent(queue)]


def run(queue, handler, answers=None, **others):
    task_id = queue.send("request", {}).task_id
    return run_request(queue, app_of(request=handler, echo=lambda payload: payload, **others), task_id, answers=answers)


def refuse(payload):
    raise Permanent("no")


@pytest.mark.parametrize("is_async", [False, True])
def test_11_1_and_11_11_a_request_splits_joins_and_asks(queue, is_async):
    """Each effect happens once, although the handler runs four times. Only the request has a reply."""
    firm = Firm(is_async=is_async)
    task_id = queue.send("release", {"name": "2.0"}, max_attempts=1).task_id
    waiting = run_request(queue, firm.app, task_id)
    assert (waiting.state, waiting.attempts, waiting.lease_until) == ("suspended", 0, None)
    assert queue.counts().open == {"pending": 0, "running": 0, "suspended": 1, "asked": 1}
    counts = [(one.queue, one.waiting + one.later, one.suspended, one.asked, one.ended) for one in queue.queues()]
    assert counts == [("boss", 0, 0, 1, 0), ("code", 0, 0, 0, 2), ("release", 0, 1, 0, 0)]
    assert queue.has_open(["release"])
    assert queue.claim("w", ["release", "boss"]) is None
    assert run_request(queue, firm.app, task_id, answers={"boss": "yes"}).result == ["API", "PAGE"]
    assert firm.effects == ["plan", "api", "page", "publish"]
    assert [reply.task_id for reply in queue.replies()] == [task_id]
    assert queue.counts().open == {"pending": 0, "running": 0}


@on_sqlite
def test_11_1_only_a_required_later_parameter_gets_the_task(queue, open_queue):
    assert run(queue, lambda task: task).result == {}
    assert run(queue, lambda payload, task=5: task).result == 5
    assert run(queue, lambda payload, task, claim: [task.call_all([]), claim.attempt]).result == [[], 1]
    with pytest.raises(Misconfigured, match="--as"):
        Worker(open_queue(), lambda payload, task: None)


def test_11_2_a_step_that_differs_fails_at_once(queue):
    numbers = itertools.count(7_000)
    task = run(queue, lambda payload, task: task.call("echo", {"n": next(numbers)}))
    assert (task.state, task.attempts) == ("failed", 1)
    assert all(words in task.reason for words in ("Step 1", "task.once"))
    assert task.reason.endswith(f"restore it, then run: recovery retry {task.task_id[:12]}")
    assert "700" not in task.reason.replace(task.task_id[:12], "")
    mended = app_of(request=lambda payload, task: task.once(int))
    assert (
        "was call(echo), and is now once(int)" in run_request(queue, mended, queue.retry(task.task_id).task_id).reason
    )
    assert run_request(queue, mended, queue.retry(task.task_id, from_start=True).task_id).result == 0


def test_11_3_a_wait_counts_whatever_the_handler_does_next(queue):
    def stubborn(payload, task):
        for name in ("first", "second"):
            with contextlib.suppress(Suspended):
                task.call(name, {})
        return "published"

    started(queue, stubborn)
    assert [(task.queue, task.state) for task in sent(queue)] == [("request", "suspended"), ("first", "pending")]


def test_11_4_the_last_call_wakes_its_caller_however_it_ends(queue, clock):
    month = 30 * 86_400
    messages = [Message("a", {}), Message("b", {}, expires_in=2 * month), Message("c", {}, expires_in=5)]
    task_id = started(queue, lambda payload, task: task.call_all(messages), expires_in=month)
    _, *calls = sent(queue)
    assert [call.deadline - clock.now for call in calls] == [month, month, 5]
    assert {(call.caller, call.parent, call.sender, call.hops) for call in calls} == {(task_id, task_id, "firm", 1)}
    assert calls[2].message_id == f"recovery:call:{task_id}:1:2"
    queue.finish(queue.claim("w", ["a"]), 1)
    queue.cancel(calls[1].task_id)
    assert queue.claim("w", ["request"]) is None
    clock.advance(5)
    assert queue.claim("w", ["request"]).attempt == 1


def test_11_4_a_call_that_ends_at_once_and_a_caller_that_expires(queue, clock):
    assert "expired" in run(queue, lambda payload, task: task.call("echo", {}, deadline=1.0)).reason
    started(queue, lambda payload, task: task.ask("boss", "Well?"), expires_in=9)
    queue.send("default", {})
    clock.advance(9)
    assert queue.claim("w")
    assert states(queue)[2:4] == ["expired", "expired"]


def test_11_5_a_failed_call_can_be_caught(queue):
    def careful(payload, task):
        try:
            task.call_all([Message("echo", {}), Message("refuse", {}), Message("refuse", {})])
        except CallFailed as error:
            return [error.task_id, error.state, error.reason]

    task = run(queue, careful, refuse=refuse)
    first, _ = sent(queue, "refuse")
    assert task.result == [first.task_id, "failed", first.reason]


def test_11_5_a_retry_goes_on_before_the_cleanup(queue):
    cleanups = []

    def tidy(payload, task):
        try:
            return task.call("work", {})
        finally:
            task.once(cleanups.append, 1)

    task = run(queue, tidy, work=refuse)
    assert (task.state, task.attempts, cleanups) == ("failed", 1, [1])
    assert task.reason.startswith("Call to 'work' failed in step 1: ")
    assert (
        run_request(
            queue, app_of(request=tidy, work=lambda _: 7), queue.retry(task.task_id, despite_cleanup=True).task_id
        ).result
        == 7
    )
    assert cleanups == [1, 1]


def test_11_6_once_keeps_results_and_hides_errors(queue):
    """Large values are read by themselves."""
    divisors, seen = [1, 0], []

    def handler(payload, task):
        value = task.once(dict, b="x" * 5_000, a=1)
        seen.append(list(value))
        with contextlib.suppress(ZeroDivisionError):
            return task.once(lambda: 6 // divisors.pop()) * len(task.call("echo", value)["b"])

    assert run(queue, handler).result == 30_000
    assert seen == [["b", "a"]] * 3


@on_sqlite
@pytest.mark.parametrize(
    ("step", "words"),
    [
        (lambda task: task.once(object), "result of once"),
        (lambda task: task.call("echo", "text"), "payload"),
        (lambda task: task.call_all([{}]), "Message"),
        (lambda task: task.call_all([Message("echo", {}, message_id="m")]), "message_id"),
        (lambda task: task.ask("boss", "Well?", "yes"), "choices"),
        (lambda task: task.ask("firm", "Well?"), "own"),
        (lambda task: task.sleep(1e9), "seconds"),
        (lambda task: task.once(task.call, "echo", {}), "call_all"),
    ],
)
def test_11_6_a_wrong_step_fails_at_once(queue, step, words):
    task = run(queue, lambda payload, task: step(task))
    assert (states(queue), task.attempts) == (["failed"], 1)
    assert words in task.reason


def test_11_7_a_sleep_keeps_its_time(queue, clock):
    def sleeper(payload, task):
        task.sleep(3_600)
        return clock.now

    task_id = started(queue, sleeper)
    assert queue.queues()[0].later == 1
    clock.advance(600)
    queue.cancel(task_id)
    assert run_request(queue, app_of(request=sleeper), queue.retry(task_id).task_id).result == 4_600


@pytest.mark.slow
def test_11_8_a_retry_repeats_no_finished_part(queue):
    """Also of a call's own calls."""
    firm = Firm()
    firm.app.handler("outer")(lambda payload, task: task.call("release", payload))
    firm.broken.add("page")
    task = run_request(queue, firm.app, queue.send("outer", {"name": "2.0"}).task_id)
    assert "does not compile" in task.reason
    with pytest.raises(WrongState, match=f"recovery retry {task.task_id[:12]}"):
        queue.retry(sent(queue, "code")[1].task_id)
    firm.broken.clear()
    retry_id = queue.retry(task.task_id).task_id
    assert states(queue)[4:] == ["suspended", "suspended", "pending"]
    assert run_request(queue, firm.app, retry_id, answers={"boss": "yes"}).result == ["API", "PAGE"]
    assert firm.effects == ["plan", "api", "page", "publish"]


def test_11_8_a_retry_asks_again(queue, clock):
    task_id = started(queue, lambda payload, task: task.ask("boss", "Well?", expires_in=60))
    queue.cancel(task_id)
    clock.advance(500)
    retry_id = queue.retry(task_id).task_id
    (question,) = queue.questions()
    assert (question.caller, question.deadline) == (retry_id, clock.now + 60)


@pytest.mark.slow
def test_11_8_a_purged_call_needs_a_retry_from_the_start(queue, clock, engine):
    def stop(count):
        raise InterruptedError

    queue.send_all([Message("other", {}, deadline=1.0)] * 998)  # The first transaction has room for two of the calls.
    task_id = started(queue, lambda payload, task: task.call_all([Message("part", {})] * 3))
    queue.cancel(task_id)
    clock.advance(31 * 86_400)
    with pytest.raises(InterruptedError):
        queue.purge(stop)
    with pytest.raises(WrongState, match="--from-start"):
        queue.retry(task_id)
    queue.purge()
    with engine.connect() as connection:
        assert connection.execute(sa.text("SELECT count(*) FROM task_steps")).scalar() == 0


def test_11_9_cancel_reaches_calls_and_chain_reaches_all(queue):
    def request(payload, task):
        task.call_all([Message("asks", {}), Message("hands on", {})])

    others = {"hands on": lambda payload: Finish(1, [Message("later", {})])}
    task_id = run(queue, request, asks=lambda payload, task: task.ask("boss", "Well?"), **others).task_id
    assert not queue.cancel(queue.send("unrelated", {}, deadline=1.0).task_id, chain=True)
    assert queue.cancel(task_id)
    assert not queue.cancel(sent(queue, "asks")[0].task_id, chain=True)
    assert [task.queue for task in sent(queue) if task.ended_at is None] == ["later"]
    assert queue.cancel(queue.retry(task_id).task_id, chain=True)
    assert set(states(queue)) == {"cancelled", "done", "expired"}


@pytest.mark.parametrize(("ended", "expected"), [("request", "cancelled"), ("part", "pending")])
def test_11_9_the_sweep_mends_what_an_earlier_release_leaves(queue, engine, ended, expected):
    started(queue, lambda payload, task: task.call("part", {}))
    queue.reconcile()
    assert states(queue) == ["suspended", "pending"]
    with engine.begin() as connection:
        connection.execute(sa.text(f"UPDATE tasks SET state = 'failed', ended_at = 1 WHERE queue = '{ended}'"))
    queue.reconcile()
    assert set(states(queue)) == {"failed", expected}


@pytest.mark.parametrize(("setting", "limit"), [("chain_tasks_max", 3), ("chain_tasks_max", 2), ("max_hops", 1)])
def test_11_10_a_step_beyond_a_limit_goes_on_once_it_is_raised(queue, open_queue, setting, limit):
    plans = []

    def wide(payload, task):
        task.once(plans.append, 1)
        task.once(int)
        return task.call_all([Message("echo", {})] * 3)

    task = run(open_queue(principal="firm", **{setting: limit}), wide)
    assert states(queue) == ["failed"]
    assert setting in task.reason
    assert run_request(queue, app_of(request=wide, echo=len), queue.retry(task.task_id).task_id).result == [0, 0, 0]
    assert plans == [1]


async def gathers(payload, task):
    async def part(number):
        return await task.call("echo", {"n": number})

    return await asyncio.gather(part(1), part(2), return_exceptions=True)


async def forgets_to_await(payload, task):
    task.ask("boss", "Well?").close()
    return await task.call("echo", {})


def starts_a_thread(payload, task):
    def call():
        with contextlib.suppress(Suspended):
            task.call("echo", {})

    thread = threading.Thread(target=call)
    thread.start()
    thread.join()


@pytest.mark.parametrize("handler", [gathers, forgets_to_await, starts_a_thread])
def test_11_12_steps_are_taken_one_at_a_time(queue, handler):
    assert "call_all" in run(queue, handler).reason
    assert states(queue) == ["failed"]


@on_sqlite
def test_11_12_an_async_handler_behind_a_decorator(queue):
    async def handler(payload, task):
        return await task.call("echo", await task.once(asyncio.sleep, 0, {"n": 1}))

    assert run(queue, functools.wraps(handler)(lambda *args, **kwargs: handler(*args, **kwargs))).result == {"n": 1}


def test_11_6_a_task_that_was_cancelled_takes_no_step(queue):
    queue.send("default", {})
    (outcome,) = run_claimable(queue, lambda payload, task, claim: task.once(queue.cancel, claim.task_id) / 0)
    assert (outcome.state, states(queue)) == ("lost", ["cancelled"])
