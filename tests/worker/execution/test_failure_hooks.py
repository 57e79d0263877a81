"""Retry, the failure hooks and Sentry (clauses 4.16, 4.22, 4.23 and 4.28)."""

import asyncio
import random
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress

import pytest
import sentry_sdk

from recovery import App, Backoff, Finish, Later, Message, Permanent, Postponed, Queue, Retry, report_cost
from recovery.handlers import raise_if_interrupted, should_stop
from recovery.testing import run_claimable, run_request
from recovery.worker import Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_sqlite
from tests.worker.running import running


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


def raising(error):
    def work():
        raise error

    return work


def failures_of(app):
    failures = []
    app.on_failure(lambda error, claim: failures.append((type(error).__name__, claim.attempt, claim.is_final)))
    return failures


@pytest.mark.slow
def test_4_16_retry_uses_an_attempt_and_sets_the_wait(shop, way, clock, capsys):
    failures = failures_of(way.app)

    @way.task(permanent=Exception, max_attempts=3)
    def call():
        try:
            raise ConnectionError("no answer")
        except ConnectionError as error:
            raise Retry(30) from error

    task = run_request(shop, way.app, shop.send(call.message()).task_id)
    assert (task.state, task.attempts, clock.now) == ("failed", 3, 1_060)
    assert "ConnectionError: no answer" in task.reason
    assert failures == [("Retry", 1, False), ("Retry", 2, False), ("Retry", 3, True)]
    assert capsys.readouterr().err == ""


def test_4_23_retry_beside_a_failure_sets_the_least_wait(shop):
    app = App()
    task_id = shop.send(app.task(raising(ExceptionGroup("", [KeyError(), Retry(300)]))).message()).task_id
    run_claimable(shop, app)
    assert (shop.task(task_id).attempts, shop.task(task_id).available_at) == (1, 1_300)


@pytest.mark.parametrize(
    ("error", "options", "expected"),
    [
        (KeyError(), {}, [("KeyError", 1, False)]),
        (Permanent(), {}, [("Permanent", 1, True)]),
        (KeyError(), {"expires_in": 1}, [("KeyError", 1, True)]),
        (Retry(600), {"expires_in": 60}, [("Retry", 1, True)]),
        (Postponed(), {"max_attempts": 1}, [("Postponed", 1, True)]),
        (Postponed(), {}, []),
        (Later(5), {"max_attempts": 1}, []),
    ],
)
@only_sqlite
def test_4_28_a_hook_can_tell_whether_the_task_has_failed_for_good(shop, way, error, options, expected):
    failures = failures_of(way.app)
    task_id = shop.send(way.task(**options)(raising(error)).message()).task_id
    run_claimable(shop, way.app)
    assert failures == expected
    assert (shop.task(task_id).state == "failed") == any(is_final for *_, is_final in failures)


@pytest.mark.parametrize("is_async", [False, True])
def test_4_28_a_stop_that_fails_a_task_is_reported(shop, is_async):
    app = App()
    failures = failures_of(app)

    def plain():
        worker.stop()
        threading.Event().wait(60)

    async def coroutine():
        worker.stop()
        await asyncio.Event().wait()

    task_id = shop.send(app.task(coroutine if is_async else plain, max_attempts=1).message()).task_id
    (worker := Worker(shop, app, grace_seconds=0)).run()
    assert failures == [("InterruptedError", 1, True)]
    assert "attempts exhausted: its worker was stopped" in str(shop.explain(task_id))


def test_4_28_a_task_that_fails_for_its_budget_is_reported(shop, way):
    reported = []

    @way.app.on_failure
    async def report(error, claim):
        reported.append((str(error)[:12], claim.function, claim.is_final))

    @way.task(backoff=0)
    def spend():
        report_cost(2)
        raise Later(0)

    shop.send(spend.using(budget_usd=1).message())
    run_claimable(shop, way.app)
    assert reported == [("budget spent", "spend", True)]


@pytest.mark.slow
def test_4_28_an_ending_that_the_service_refuses_is_reported(queue, remote):  # noqa: F811
    app = App()
    failures = failures_of(app)
    forward = app.task(lambda: Finish(None, then=[Message("not for this token", {})]), name="forward")
    task_id = remote.send(forward.message()).task_id
    run_claimable(remote, app)
    assert (queue.task(task_id).state, failures) == ("failed", [("Failed", 1, True)])


@pytest.mark.parametrize(("error", "attempts"), [(KeyError(), 1), (Later(30), 0)])
def test_4_22_a_context_cannot_swallow_an_exception(shop, way, error, attempts):
    """The contexts around it see the exception too."""
    seen = []

    @way.app.around
    @contextmanager
    def outer():
        try:
            yield
        except Exception as raised:  # noqa: BLE001
            seen.append(raised)

    @asynccontextmanager
    async def quiet():
        with suppress(Exception):
            yield

    way.app.around(quiet if way.name == "coroutines" else lambda: suppress(Exception))
    task_id = shop.send(way.task()(raising(error)).message()).task_id
    run_claimable(shop, way.app)
    assert (shop.task(task_id).state, shop.task(task_id).attempts, seen) == ("pending", attempts, [error])


class Picture:
    pass


@only_sqlite
@pytest.mark.parametrize("kind", [KeyError, Postponed, Later, Retry])
@pytest.mark.parametrize("has_hook", [False, True])
def test_4_28_a_failed_attempt_frees_its_variables(shop, way, kind, has_hook, no_garbage_collection):
    """It needs no garbage collection for that."""
    pictures = []

    @way.task()
    def convert():
        picture = Picture()
        pictures.append(weakref.ref(picture))
        raise kind(30)

    if has_hook:
        failures_of(way.app)
    shop.send(convert.message())
    run_claimable(shop, way.app)
    assert pictures[0]() is None


@only_sqlite
def test_4_28_sentry_gets_each_failure_with_the_scope_of_its_task(shop, way, sentry_events):
    way.app.report_to_sentry()
    way.app.report_to_sentry()
    welcome = way.task(name="welcome")(lambda: sentry_sdk.set_user({"id": "customer-1"}))
    poll = way.task(name="poll")(raising(Retry(30)))

    @way.task(max_attempts=1)
    def ship(order):
        sentry_sdk.set_tag("order", order)
        sentry_sdk.add_breadcrumb(message=order)
        raise KeyError("address")

    acks = shop.send_all([welcome.message(), poll.message(), ship.message("8"), ship.message("9")])
    run_claimable(shop, way.app)
    events = sorted(sentry_events, key=lambda event: event["tags"]["order"])
    assert [event["tags"]["recovery.task_id"] for event in events] == [ack.task_id for ack in acks[2:]]
    assert [[crumb["message"] for crumb in event["breadcrumbs"]["values"]] for event in events] == [["8"], ["9"]]
    assert [(event.get("user"), event["tags"]["recovery.is_final"]) for event in events] == [(None, "true")] * 2


def test_16_4_a_drain_sees_the_caller_of_a_call_that_fails_for_the_budget(shop):
    app = App()
    app.handler("trip")(lambda payload, task: task.call_all([Message("model", {"n": n}) for n in range(3)]))
    app.handler("model")(lambda payload: report_cost(1))
    assert run_request(shop, app, shop.send("trip", {}, budget_usd=2).task_id).state == "failed"


def test_4_28_a_plain_hook_leaves_the_event_loop_free(shop):
    app = App()
    loops = []
    answers = []

    @app.task
    async def charge():
        loops.append(asyncio.get_running_loop())
        raise KeyError

    @app.on_failure
    def wait_for_the_loop(error, claim):
        answers.append(asyncio.run_coroutine_threadsafe(asyncio.sleep(0, "free"), loops[0]).result(5))

    shop.send(charge.message())
    run_claimable(shop, app)
    assert answers == ["free"]


CRASHING = """
import asyncio, contextlib, contextvars, os, sys, recovery
app = recovery.App()
tenant = contextvars.ContextVar("tenant")
started = []
app.on_start(lambda: started.append(contextlib.nullcontext()))
app.around(lambda: started[0])

@app.around
@contextlib.{kind}contextmanager
{prefix}def in_tenant():
    token = tenant.set(recovery.current_claim().payload["name"])
    try:
        yield
    finally:
        tenant.reset(token)

@app.task(max_attempts=1)
{prefix}def charge(name):
    os._exit(3)

@app.on_failure
def mark(error, claim):
    print("marked", asyncio.run(asyncio.sleep(0, tenant.get())), type(error).__name__, file=sys.stderr)
"""


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("kind", ["", "async"])
def test_4_28_a_hook_in_a_new_process_has_the_contexts(command, kind):
    """One context needs `on_start`, which that process does not run. The others are entered all the same."""
    (command.folder / "crashing.py").write_text(CRASHING.format(kind=kind, prefix=kind and "async "))
    command.run("send", "--as", "me", "--payload", '{"recovery:function": "charge", "name": "ada"}')
    assert "marked ada ChildProcessError" in command.run("work", "--app", "crashing:app", "--drain").err


def send_task_over_budget(shop, app):
    """Send a task whose failure the worker learns of only after its handler has ended."""

    @app.task(backoff=0)
    def spend():
        report_cost(2)
        raise Later(0)

    shop.send(spend.using(budget_usd=1).message())


def test_4_28_a_late_hook_holds_up_no_other_queue(database_url):
    app = App()
    has_run = threading.Event()
    other = app.task(lambda: has_run.set(), name="other", queue="other")
    answers = []

    @app.on_failure
    def wait_for_other_task(error, claim):
        shop.send(other.message())
        answers.append(has_run.wait(10))

    with Queue.open(database_url, principal="shop") as shop:
        send_task_over_budget(shop, app)
        Worker(shop, app).run(drain=True)
    assert answers == [True]


@pytest.mark.parametrize("slots", [1, 2])
def test_4_28_a_late_hook_is_interrupted_after_a_minute(shop, clock, slots):
    app = App()
    events = []

    @app.on_failure
    async def hang(error, claim):
        events.append("began")
        clock.advance(61)
        await asyncio.sleep(10)
        events.append("ended")

    send_task_over_budget(shop, app)
    Worker(shop, app, slots=slots).run(drain=True)
    assert events == ["began"]


def test_4_28_a_late_hook_frees_its_slot(shop, clock):
    app = App()
    alert = app.task(lambda: None, name="alert")
    acks = []
    app.on_failure(lambda error, claim: acks.append(shop.send(alert.message())))
    send_task_over_budget(shop, app)
    idle_until = clock.now + 5
    with running(shop, app):
        wait_for(lambda: clock.now >= idle_until)  # A worker advances the clock whenever it has nothing to do.
    assert [shop.task(ack.task_id).state for ack in acks] == ["done"]


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 2])
def test_4_28_a_hook_does_not_inherit_the_timeout_of_its_handler(shop, clock, slots):
    app = App()
    seen = []
    app.on_failure(lambda error, claim: seen.append((type(error), should_stop())))

    @app.task(timeout_seconds=1, max_attempts=1)
    def export():
        clock.advance(1)
        wait_for(should_stop)

    shop.send(export.message())
    Worker(shop, app, slots=slots).run(drain=True)
    assert seen == [(TimeoutError, False)]


@pytest.mark.slow
@pytest.mark.parametrize(("checks", "state"), [(False, "done"), (True, "failed")])
def test_4_13_a_late_result_that_no_signal_could_prevent_gets_a_warning(shop, clock, caplog, checks, state):
    app = App()

    @app.task(timeout_seconds=1, max_attempts=1)
    def export():
        clock.advance(1)
        wait_for(should_stop)
        if checks:
            raise_if_interrupted()

    ack = shop.send(export.message())
    with ThreadPoolExecutor() as threads:
        threads.submit(Worker(shop, app).run, drain=True).result()
    assert shop.task(ack.task_id).state == state
    assert ("returned after its timeout" in caplog.text) == (state == "done")


def test_workers_leave_the_seeded_random_generator_of_a_handler_alone(database_url):
    app = App()
    numbers = []

    @app.task(max_attempts=3, backoff=Backoff(0.01, jitter=True))
    def draw():
        numbers.append(random.random())
        raise KeyError

    with Queue.open(database_url, principal="shop") as shop:
        shop.note_worker("rival")
        shop.send(draw.message())
        random.seed(42)
        Worker(shop, app).run(drain=True)
    expected = random.Random(42)
    assert numbers == [expected.random() for _ in range(3)]


DYING_HOOK = """
import os, recovery
app = recovery.App()
app.on_failure(lambda error, claim: os._exit(3))

@app.handler("default")
def charge(payload):
    raise recovery.Permanent("stolen card")
"""


@pytest.mark.slow
def test_4_28_a_permanent_failure_survives_a_death_in_its_hook(command, database_url):
    (command.folder / "dying.py").write_text(DYING_HOOK)
    with Queue.open(database_url, principal="shop") as queue:
        task_id = queue.send("default", {}).task_id
        command.run("work", "--app", "dying:app", "--drain")
        task = queue.task(task_id)
    assert (task.state, task.attempts) == ("failed", 1)
    assert task.reason.startswith("Permanent at dying.py")
