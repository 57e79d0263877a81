"""A call that must not run twice, and may have taken effect, is never silent (clause 11.36)."""

import json
import shlex
import sys
import time
from contextlib import suppress

import pytest

from recovery import App, CallFailed, Finish, Message, Permanent, WrongState
from recovery.agents.command import CommandHandler
from recovery.handlers import Stopped
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.contract.workflows.unknown_calls import call_of, carries_on, unknown
from tests.contract.workflows.unknown_calls import shop as shop
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.service import Visitor


class ReadTimeout(Exception):
    pass


def raising(error):
    def end(queue, clock):
        def handler(_):
            if error is Stopped:
                worker.stop()
            raise error

        worker = Worker(queue, handler, queues=["code"])
        worker.step()

    return end


def killed(queue, clock):
    queue.claim("dies", ["code"])
    clock.advance(600)
    queue.claim("next", ["code"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("end", "is_unknown"),
    [
        (killed, True),
        (raising(Stopped), True),
        (raising(TimeoutError), True),
        (raising(ReadTimeout), True),
        (lambda queue, _: queue.cancel(queue.claim("w", ["code"]).task_id), True),
        (lambda queue, _: queue.cancel(queue.tasks(queue="code")[0].task_id), False),
        (raising(ValueError), True),
        (raising(Permanent("declined")), False),
    ],
    ids=["killed", "stopped", "timeout", "client's timeout", "cancelled", "never started", "error", "permanent"],
)
def test_11_36_a_call_that_may_have_acted_needs_attention_after_its_caller_went_on(shop, clock, end, is_unknown):
    request, call = call_of(shop)
    end(shop, clock)
    run_claimable(shop, carries_on)
    assert (shop.task(request).state, unknown(shop)) == ("done", [call] * is_unknown)
    if is_unknown:
        assert [shop.resolve(call).duplicate for _ in range(2)] == [False, True]
        assert (unknown(shop), shop.task(request).state) == ([], "done")
    else:
        with pytest.raises(WrongState):
            shop.resolve(call)


def declines(how):
    try:
        raise LookupError
    except LookupError as error:
        if how == "from None":
            raise Permanent("declined") from None
        if how == "from error":
            raise Permanent("declined") from error
        if how == "while handling":
            raise Permanent("declined")  # noqa: B904 - as a hurried user writes it
        if how == "unstorable result":
            return object()
        raise


@pytest.mark.slow
@pytest.mark.parametrize(
    "how", ["from None", "from error", "while handling", "permanent=", "unstorable result", "invalid arguments"]
)
def test_11_36_only_the_function_can_say_that_nothing_happened(shop, how):
    app = App()

    @app.task(max_attempts=1, permanent=Exception)
    def pay(how: str):
        return declines(how)

    @app.task(steps=True)
    def order(task):
        message = pay.message(how)
        if how == "invalid arguments":
            message = Message(message.to, json.loads(json.dumps(message.payload).replace(f'"{how}"', "[]")))
        task.call(message, max_attempts=1)

    request = shop.send(order.message()).task_id
    run_claimable(shop, app)
    assert shop.task(request).state == "failed"
    assert len(unknown(shop)) == (how not in ("from None", "invalid arguments"))


@pytest.mark.slow
@pytest.mark.parametrize("code", [1, 65])
def test_11_36_a_program_says_it_with_its_exit_code(shop, code):
    _, call = call_of(shop)
    Worker(shop, CommandHandler(shop, [sys.executable, "-c", f"exit({code})"]), queues=["code"]).step()
    assert (shop.task(call).state, unknown(shop)) == ("failed", [call] * (code != 65))


def test_11_36_a_call_that_may_be_repeated_needs_no_attention(shop, clock):
    call_of(shop, attempts=2)
    for _ in range(2):
        raising(TimeoutError)(shop, clock)
        clock.advance(600)
    assert (shop.tasks(queue="code")[0].state, unknown(shop)) == ("failed", [])


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["retry", "result", "close", "dismiss", "wait"])
def test_11_36_what_settles_the_request_settles_its_call(shop, clock, remedy):
    def fails(_, task):
        return task.call("code", {}, max_attempts=1)

    request, call = call_of(shop, fails)
    killed(shop, clock)
    run_claimable(shop, fails)
    clock.advance(6 * 86_400)
    assert unknown(shop) == [call]
    remedies = {
        "retry": lambda: shop.retry(request),
        "result": lambda: shop.resolve(call, result="paid"),
        "close": lambda: shop.resolve(request),
        "dismiss": lambda: shop.resolve(call),
        "wait": lambda: clock.advance(2 * 86_400),
    }
    remedies[remedy]()
    assert unknown(shop) == []


@pytest.mark.slow
@pytest.mark.parametrize("history", ["new", "dismissed", "retried"])
def test_11_36_the_advised_retry_skips_only_the_request_with_an_unknown_call(shop, clock, command, history):
    def delegates(payload, task):
        with suppress(CallFailed):
            task.call("code", {}, max_attempts=1) if payload else task.call("default", {"is_nested": True})
        raise Permanent("not paid")

    def fail_with(error):
        run_claimable(shop, delegates)
        raising(error)(shop, clock)
        run_claimable(shop, delegates)

    clock.advance(time.time() - clock.now)  # The command has the real time.
    declined, _ = call_of(shop, delegates)
    fail_with(Permanent)
    request, call = call_of(shop, delegates)
    fail_with(TimeoutError)
    if history == "dismissed":
        shop.resolve(call)
    if history == "retried":
        request = shop.retry(request).task_id
        fail_with(TimeoutError)
    (group,) = shop.overview().attention[-1].groups
    ran = command.run(*shlex.split(group.retry_command)[1:])
    assert (ran.code, ran.err.count("Skipped"), f"recovery show {request[:12]}" in ran.err) == (0, 1, True)
    assert [task.retry_of for task in shop.tasks(state="open") if task.caller is None] == [declined]
    ran = command.run(*shlex.split(group.retry_command)[1:])
    assert (ran.code, "0 tasks" in ran.err, "without --skip-unknown" in ran.err) == (0, False, True)


@pytest.mark.slow
def test_11_36_each_command_that_show_suggests_keeps_the_app(shop, clock, command, database_url):
    _, call = call_of(shop)
    raising(TimeoutError)(shop, clock)
    (command.folder / "firm.py").write_text(f"import recovery\napp = recovery.App(url={database_url!r})")
    shown = " ".join(command.run("show", call, "--app", "firm:app").out.split())
    assert shown.count(f"recovery resolve {call[:12]} --app firm:app") == 2


@pytest.mark.slow
@pytest.mark.parametrize("clock", [None])
def test_11_36_a_crash_of_the_process_and_a_timeout_through_the_service_count(shop, command, remote):  # noqa: F811
    _, crashed = call_of(shop)
    command.work("dies", "--queue", "code")
    _, timed_out = call_of(shop)
    raising(TimeoutError)(remote, None)
    assert unknown(shop) == [timed_out, crashed]


@pytest.mark.slow
def test_11_36_many_calls_are_listed_and_closed_together(shop, clock, command):
    def fails(_, task):
        return task.call("code", {}, max_attempts=1)

    clock.advance(time.time() - clock.now)  # The command has the real time.
    calls = []
    for handler in (carries_on, fails, carries_on):
        calls.append(call_of(shop, handler)[1])
        raising(TimeoutError)(shop, clock)
        run_claimable(shop, handler)
    assert "recovery list --state outcome_unknown" in command.run("status").out
    listed = command.run("list", "--state", "outcome_unknown").out
    assert [call[:12] in listed for call in calls] == [True] * 3
    closed = command.run("resolve", "--state", "outcome_unknown", "--yes")
    assert (closed.code, closed.out.count("closed"), unknown(shop)) == (0, 3, [])
    (failed,) = shop.tasks(queue="default", state="failed")
    assert [concern.task_ids for concern in shop.overview().attention] == [(failed.task_id,)]
    assert shop.retry(failed.task_id).warnings
    assert [command.run(verb, "--state", "outcome_unknown").code for verb in ("retry", "cancel")] == [2, 2]


@pytest.mark.parametrize("shape", ["retried", "closed and retried", "sent by another task"])
def test_11_36_closing_a_request_closes_its_own_calls_and_no_others(shop, clock, shape):
    def handler(payload, task):
        if payload:
            return Finish(None, then=[Message("default", {}), Message("default", {})])
        return task.call("code", {}, max_attempts=1)

    def time_out():
        run_claimable(shop, handler)
        while shop.count_tasks(queue="code", state="pending"):
            raising(TimeoutError)(shop, clock)
        run_claimable(shop, handler)

    first = shop.send("default", {"sends": True} if shape == "sent by another task" else {}).task_id
    time_out()
    if shape == "closed and retried":
        shop.resolve(first)
    if shape != "sent by another task":
        shop.retry(first)
        time_out()
    request = shop.tasks(queue="default", state="failed")[0].task_id
    before = {task.caller: task.task_id for task in shop.tasks(state="outcome_unknown")}
    assert len(before) == 1 + (shape == "sent by another task")
    shop.resolve(request)
    del before[request]
    assert unknown(shop) == list(before.values())


@pytest.mark.slow
def test_11_36_the_page_lists_and_dismisses_a_call(shop, clock, api):  # noqa: F811
    _, call = call_of(shop)
    raising(TimeoutError)(shop, clock)
    run_claimable(shop, carries_on)
    page = Visitor(api, "boss", operates=True)
    assert "/tasks?state=outcome_unknown" in page.get("/").html
    path = f"/tasks/{call}"
    assert path in page.get("/tasks?state=outcome_unknown").html
    assert "resolve it without a result" in page.get(path).post(path, do="resolve", result="1").text
    assert "Resolve without a result" in page.get(path).text
    page.post(path, do="close")
    assert unknown(shop) == []
