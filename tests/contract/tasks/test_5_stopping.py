"""A cancelled task has stopped before its successor starts (clause 5.15)."""

import asyncio
import threading
from contextvars import Context

import pytest

from recovery import App, Fenced, Queue
from recovery.model.exchange import Action, Exchange, Update
from recovery.model.frozen import set_fields
from recovery.testing import run_claimable
from recovery.worker import EmbeddedWorker
from tests.http.conftest import token  # noqa: F401 - a fixture
from tests.plugins.commands import wait_for
from tests.plugins.earlier_warnings import _no_earlier_warnings as _no_earlier_warnings
from tests.plugins.service import ApiInThread
from tests.worker.running import running

ENDINGS = {
    "finish": lambda queue, claim: queue.finish(claim, 1),
    "finish_and_claim": lambda queue, claim: queue.finish_and_claim(claim, 1),
    "fail": lambda queue, claim: queue.fail(claim, "stopped"),
    "release": lambda queue, claim: queue.release(claim),
}


@pytest.fixture(params=["database", pytest.param("token", marks=pytest.mark.slow)])
def shop(request, open_queue, database_url, clock):
    if request.param == "database":
        yield open_queue(principal="shop")
        return
    request.getfixturevalue("token")
    with ApiInThread(database_url, clock=clock, lease_seconds=3) as api, Queue.open(api.url) as remote:
        # With the real clock, a worker interrupts a cancelled handler that is still running after a second.
        set_fields(remote.settings, clock=clock)
        yield remote


def restarted(queue):
    """Cancel a running task and send another with its key. Return the claim, and a function for the other's state."""
    queue.send("default", {}, key="k")
    claim = queue.claim("w")
    assert queue.cancel(queue="default", key="k")
    successor = queue.send("default", {}, key="k", if_open="unique")
    return claim, lambda: queue.task(successor.task_id).state


@pytest.mark.parametrize("ending", ENDINGS)
def test_5_15_any_ending_of_the_claim_passes_the_key_on(shop, ending):
    if ending == "finish_and_claim" and shop.runtime.is_service:
        pytest.skip("The service does not offer it.")
    claim, state = restarted(shop)
    assert (shop.claim("other"), state()) == (None, "blocked")
    for _ in range(2):
        with pytest.raises(Fenced):
            ENDINGS[ending](shop, claim)
        assert (shop.task(claim.task_id).state, state()) == ("cancelled", "pending")


@pytest.mark.parametrize("call", ["claim", "reconcile"])
def test_5_15_the_key_passes_on_when_the_renewed_lease_expires(open_queue, clock, call):
    queue = open_queue(principal="shop")
    claim, state = restarted(queue)
    clock.advance(9)
    queue.runtime.exchange(Exchange("w", [Update(claim, Action.RENEW)]))
    clock.advance(9)
    queue.reconcile()
    assert queue.claim("other") is None
    assert "cancelled but has not stopped yet" in str(queue.explain(queue.tasks()[0].task_id))
    clock.advance(1)
    queue.claim("other") if call == "claim" else queue.reconcile()
    assert state() == ("running" if call == "claim" else "pending")


def test_5_15_an_earlier_attempt_does_not_pass_the_key_on(open_queue, clock):
    queue = open_queue(principal="shop")
    queue.send("default", {}, key="k")
    stale = queue.claim("w")
    clock.advance(10)
    queue.cancel(queue.claim("w").task_id)
    retry = queue.retry(stale.task_id)
    with pytest.raises(Fenced):
        queue.release(stale)
    assert queue.task(retry.task_id).state == "blocked"


@pytest.mark.parametrize("key", ["k", None])
def test_5_15_on_abandoned_waits_until_the_handler_has_stopped(open_queue, key):
    queue = open_queue(principal="shop")
    app = App()
    heard = []
    build = app.task(lambda: None, name="build")
    build.on_abandoned(lambda task: heard.append(task.state))
    run_claimable(queue, app)
    queue.send(build.using(key=key).message())
    claim = queue.claim("w")
    queue.cancel(claim.task_id)
    run_claimable(queue, app)
    assert heard == []
    with pytest.raises(Fenced):
        queue.release(claim)
    run_claimable(queue, app)
    assert heard == ["cancelled"]


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True], ids=["function", "to_thread"])
def test_5_15_a_worker_renews_the_lease_until_its_thread_ends(shop, clock, monkeypatch, is_async):
    app = App()
    app.queue("default", slots=2)
    may_end = threading.Event()
    events = []
    exchanges = []
    store = type(shop.runtime).exchange

    def render(version):
        events.append(f"{version} began")
        may_end.wait(30)
        events.append(f"{version} ended")

    async def render_in_thread(version):
        await asyncio.to_thread(render, version)

    build = app.task(render_in_thread if is_async else render, name="build", key="k")

    def exchange(runtime, request):
        began_at = clock.now
        answer = store(runtime, request)
        exchanges.extend(began_at for each in answer.updated if each.state == "lost")
        return answer

    monkeypatch.setattr(type(shop.runtime), "exchange", exchange)
    shop.send(build.message("old"))
    with running(shop, app):
        try:
            wait_for(lambda: events)
            shop.cancel(queue="default", key="k")
            new = shop.send(build.message("new"))
            for _ in range(3):
                clock.advance(0.6 * shop.settings.lease_seconds)
                wait_for(lambda: clock.now in exchanges)
            assert shop.claim("other") is None
        finally:
            may_end.set()
        wait_for(lambda: shop.task(new.task_id).state == "done")
    assert events == ["old began", "old ended", "new began", "new ended"]


def cancel_from_outside(shop, key):
    assert Context().run(shop.cancel, queue="default", key=key)


def test_5_15_a_cancelled_task_cannot_send_its_next_run(shop, way):
    refused = []

    @way.task(key="feed:{feed}")
    def poll(feed):
        if feed == 7:
            cancel_from_outside(shop, "feed:7")
            assert not shop.cancel(queue="default", key="feed:7")
            shop.send(poll.using(message_id="another key").message(8))
            with pytest.raises(Fenced) as raised:
                shop.send(poll.using(delay=60).message(7))
            refused.append(raised.value.reason)

    shop.send(poll.message(7))
    run_claimable(shop, way.app)
    assert refused == ["the task is cancelled"]
    assert [(task.key, task.state) for task in shop.tasks()] == [("feed:8", "done"), ("feed:7", "cancelled")]


def test_5_15_a_cancelled_task_sends_no_other_function_with_its_key(shop, way, caplog):
    """A poller may take turns between two functions."""
    events = []

    @way.task(key="vm")
    def watch():
        events.append("watch")

    @way.task(key="vm")
    def build():
        cancel_from_outside(shop, "vm")
        with pytest.raises(Fenced):
            shop.send(watch.message())
        shop.send(watch.using(key=None).message())
        events.append("build")

    shop.send(build.message())
    run_claimable(shop, way.app)
    assert (sorted(events), shop.count_tasks()) == (["build", "watch"], 2)
    assert "move it to on_abandoned" in caplog.text


@pytest.mark.parametrize("end", ["release", "lease expiry"])
def test_5_15_a_task_that_expires_while_it_runs_keeps_its_key_until_it_has_stopped(shop, clock, end):
    step = 0.6 * shop.settings.lease_seconds
    shop.send("default", {}, key="k", expires_in=step / 2)
    claim = shop.claim("w")
    successor = shop.send("default", {}, key="k").task_id
    for _ in range(3):
        clock.advance(step)
        shop.runtime.exchange(Exchange("w", [Update(claim, Action.RENEW)]))
        assert shop.claim("other") is None
    assert "expired but has not stopped yet" in str(shop.explain(successor))
    if end == "release":
        with pytest.raises(Fenced):
            shop.release(claim)
    else:
        clock.advance(2 * step)
    assert (shop.claim("other").task_id, shop.task(claim.task_id).state) == (successor, "expired")


def test_5_15_a_task_that_expires_before_it_runs_passes_its_key_on_at_once(shop, clock):
    shop.send("default", {}, key="k", expires_in=1)
    successor = shop.send("default", {}, key="k").task_id
    clock.advance(1)
    assert shop.claim("w").task_id == successor


def test_5_15_a_workflow_that_expires_keeps_its_key_until_its_call_has_stopped(open_queue, clock):
    queue = open_queue(principal="shop", lease_seconds=3_600)
    workflow, claim = workflow_with_claimed_call(queue, expires_in=60)
    successor = queue.send("default", {}, key="k").task_id
    clock.advance(60)
    queue.reconcile()
    assert (queue.task(workflow).state, queue.claim("other")) == ("expired", None)
    with pytest.raises(Fenced):
        queue.release(claim)
    assert queue.claim("other").task_id == successor


@pytest.mark.slow
@pytest.mark.parametrize("end", ["timeout", "deadline", "error", "return"])
@pytest.mark.parametrize("key", ["k", None])
def test_5_15_only_a_key_waits_for_the_thread_that_a_coroutine_leaves_behind(open_queue, clock, key, end):
    queue = open_queue(principal="shop", lease_seconds=3_600)
    app = App()
    app.queue("default", slots=1)
    began, has_left, may_end = (threading.Event() for _ in range(3))
    other = app.task(lambda: None, name="other")

    @app.task(timeout_seconds=5 if end == "timeout" else None, max_attempts=1)
    async def upload():
        job = asyncio.get_running_loop().run_in_executor(None, lambda: began.set() or may_end.wait(30))
        try:
            if end == "error":
                raise ConnectionError
            if end != "return":
                await job
        finally:
            has_left.set()

    def is_done(task_id):
        clock.advance(0.25)  # The worker polls.
        return queue.task(task_id).state == "done"

    first = queue.send(upload.using(key=key, expires_in=5 if end == "deadline" else 3_600).message()).task_id
    second = queue.send(other.using(key=key).message()).task_id
    with running(queue, app):
        try:
            assert began.wait(30)
            if end in ("timeout", "deadline"):
                clock.advance(6)
            assert has_left.wait(30)
            bystander = queue.send(other.message()).task_id
            wait_for(lambda: is_done(bystander))
            if key and end != "return":
                assert queue.task(second).state == "blocked"
            else:
                wait_for(lambda: is_done(second) and queue.task(first).ended_at)
        finally:
            may_end.set()
        wait_for(lambda: is_done(second))
    assert queue.task(first).state == {"return": "done", "deadline": "expired"}.get(end, "failed")


def test_5_15_a_task_that_cancels_itself_by_its_id_can_send_with_its_key(shop, way):
    refund = way.task(key="order", name="refund")(lambda: "refunded")

    @way.task(key="order")
    def withdraw():
        for task in shop.tasks(key="order", state="open"):
            shop.cancel(task.task_id)
        shop.send(refund.message())

    shop.send(withdraw.message())
    run_claimable(shop, way.app)
    assert [task.result for task in shop.tasks(state="done")] == ["refunded"]


def test_5_15_a_task_that_cancels_by_its_own_key_can_send_its_next_run(shop, way):
    runs = []

    def plan(number):
        shop.cancel(queue="default", key="user:7")
        shop.send(remind.message(number))

    @way.task(key="user:7", if_open="unique")
    def remind(number):
        runs.append(number)
        if number < 3:
            plan(number + 1)

    plan(1)
    run_claimable(shop, way.app)
    assert runs == [1, 2, 3]


def workflow_with_claimed_call(queue, **options):
    """Run a keyed workflow until a call two levels down is claimed. Return the workflow's id, and that claim."""
    app = App()
    render = App().task(lambda: None, name="render", queue="renders")
    inner = app.task(lambda task: task.call(render.message()), name="inner", steps=True)
    build = app.task(lambda task: task.call(inner.message()), name="build", steps=True, key="k")
    workflow = queue.send(build.using(**options).message())
    run_claimable(queue, app)
    return workflow.task_id, queue.claim("w", ["renders"])


@pytest.mark.slow
@pytest.mark.parametrize("chain", [False, True])
@pytest.mark.parametrize("end", ["release", "expiry", "released before"])
def test_5_15_a_workflow_keeps_its_key_until_its_calls_have_stopped(open_queue, clock, end, chain):
    queue = open_queue(principal="shop")
    workflow, claim = workflow_with_claimed_call(queue)
    successor = queue.send("default", {}, key="k")
    if end == "released before":
        queue.release(claim)
    queue.cancel(workflow, chain=chain)
    if end != "released before":
        for _ in range(3):
            clock.advance(9)
            queue.runtime.exchange(Exchange("w", [Update(claim, Action.RENEW)]))
            assert queue.claim("other") is None
    if end == "release":
        with pytest.raises(Fenced):
            queue.release(claim)
    elif end == "expiry":
        clock.advance(10)
        queue.reconcile()
    assert queue.task(successor.task_id).state == "pending"


@pytest.mark.slow
@pytest.mark.parametrize("is_call", [False, True])
def test_5_15_a_task_that_does_not_stop_within_a_lease_needs_attention(open_queue, clock, is_call):
    queue = open_queue(principal="shop")
    if is_call:
        workflow, claim = workflow_with_claimed_call(queue)
        queue.cancel(workflow)
        assert "until its calls have stopped" in queue.explain(workflow).next
    else:
        claim, _ = restarted(queue)

    def reported():
        return [concern.task_ids for concern in queue.overview().attention if concern.kind == "not_stopping"]

    for expected in ([], [(claim.task_id,)]):
        clock.advance(9)
        queue.runtime.exchange(Exchange("w", [Update(claim, Action.RENEW)]))
        queue.reconcile()
        assert reported() == expected
        assert queue.explain(claim.task_id).next.endswith("if it hangs, restart the worker 'w'")
    clock.advance(10)
    assert reported() == []
    assert "restart" not in queue.explain(claim.task_id).next


@pytest.mark.parametrize("is_call", [False, True])
def test_5_15_no_task_is_stopping_after_a_restore(open_queue, is_call):
    queue = open_queue(principal="shop")
    if is_call:
        workflow_with_claimed_call(queue)
    else:
        queue.send("default", {}, key="k")
        queue.claim("w")
    queue.cancel(queue="default", key="k")
    successor = queue.send("default", {}, key="k")
    queue.restored()
    assert queue.claim("other").task_id == successor.task_id


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["the worker's", "the application's"])
def test_5_15_an_embedded_worker_waits_for_a_cancelled_coroutines_thread(database_url, loop):
    app = App(url=database_url, principal="shop")
    began, was_cancelled, may_end = (threading.Event() for _ in range(3))

    def render():
        began.set()
        may_end.wait(30)

    @app.task(key="k")
    async def build():
        try:
            await asyncio.to_thread(render)
        finally:
            was_cancelled.set()

    @app.task
    async def other():
        pass

    def restart(queue):
        try:
            build.send()
            assert began.wait(30)
            queue.cancel(queue="default", key="k")
            new = build.send()
            assert was_cancelled.wait(30)
            queue.result(other.send().task_id, 30)  # The worker stores outcomes in order.
            assert queue.task(new.task_id).state == "blocked"
        finally:
            may_end.set()
        queue.result(new.task_id, 30)

    async def serve(queue):
        async with EmbeddedWorker(app):
            await asyncio.to_thread(restart, queue)

    with app.get_queue() as queue:
        if loop == "the application's":
            asyncio.run(serve(queue))
        else:
            with EmbeddedWorker(app):
                restart(queue)


def test_5_15_a_cancelled_poller_does_not_cancel_its_replacement(shop, way):
    runs = []

    def plan(version):
        shop.cancel(queue="default", key="feed")
        shop.send(poll.message(version))

    @way.task(key="feed")
    def poll(version):
        runs.append(version)
        if runs == ["old"]:
            Context().run(plan, "new")
            plan("old")

    plan("old")
    run_claimable(shop, way.app)
    assert runs == ["old", "new"]
