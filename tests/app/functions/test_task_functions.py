"""Functions as tasks (clauses 4.19 to 4.22, and 13.9)."""

from __future__ import annotations

import asyncio
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Literal, NotRequired, TypedDict

import pytest

from recovery import App, InvalidEnvelope, Message, Misconfigured, PayloadCollision
from recovery.handlers import Finish, Postponed
from recovery.testing import run_claimable, run_request, sent
from recovery.worker import Worker
from tests.plugins.databases import only_sqlite


@dataclass
class Order:
    number: int
    due: date


class Colour(Enum):
    RED = "red"


class Address(TypedDict):
    city: str
    floor: NotRequired[int]


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def app():
    return App()


def attention(queue):
    return {concern.kind: concern.count for concern in queue.overview().attention if concern.kind != "no_worker"}


def test_4_19_a_queue_has_any_number_of_functions(queue, app):
    """Plain and async ones side by side, and a call of one is a plain call."""

    @app.task(queue="mail", max_attempts=5)
    def export(user_id: int, kind: str = "csv") -> str:
        return f"{user_id}.{kind}"

    @app.task(queue="mail")
    async def greet(name: str):
        return Finish(f"hello {name}", then=[export.message(8, "pdf")])

    many = [app.task(lambda n=n: n, queue="mail", name=f"f{n}") for n in range(100)]
    assert export.message(7) == export.message(user_id=7)
    assert export.message(7) == Message("mail", {"recovery:function": "export", "user_id": 7}, max_attempts=5)
    assert (export(7), export.__name__) == ("7.csv", "export")
    queue.send(export.message(user_id=7))
    queue.send_all([greet.message("Ann"), many[99].message()])
    run_claimable(queue, app)
    assert [(task.function, task.result, task.max_attempts) for task in sent(queue)] == [
        ("export", "7.csv", 5),
        ("greet", "hello Ann", 10),
        ("f99", 99, 10),
        ("export", "8.pdf", 5),
    ]


def test_4_19_options_and_duplicates(queue, engine, app, clock):
    first, second = (app.task(lambda n: n, name=name, max_attempts=5) for name in ("first", "second"))
    options = first.using(delay=60, key="7", message_id="m")
    with engine.begin() as connection:
        queue.on(connection).send(options.message(1))
    assert queue.send(options.message(n=1)).duplicate
    with pytest.raises(PayloadCollision):
        queue.send(second.using(delay=60, key="7", message_id="m").message(1))
    assert queue.task(queue.send(first.message(1), max_attempts=3).task_id).max_attempts == 3
    assert [(task.key, task.available_at - clock.now) for task in sent(queue)] == [("7", 60), (None, 0)]
    with pytest.raises(InvalidEnvelope, match="already has a payload"):
        queue.send(first.message(1), {})
    with pytest.raises(InvalidEnvelope, match="Pass its message"):
        queue.send(first)
    with pytest.raises(AttributeError, match=r"function\.send"):
        first.delay(1)


def test_4_20_arguments_arrive_equal(queue, app):
    calls = []

    @app.task
    def typed(order: Order, /, price: Decimal, *tags: Colour, raw: bytes, to: list[Address], **more: tuple[int, ...]):
        calls.append((order, price, tags, raw, to, more))

    order, to = Order(7, date(2030, 1, 2)), [{"city": "Oslo"}]
    queue.send(typed.message(order, Decimal("1.10"), Colour.RED, raw=b"x", to=to, self=(1, 2)))
    run_claimable(queue, app)
    assert calls == [(order, Decimal("1.10"), (Colour.RED,), b"x", to, {"self": (1, 2)})]


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"n": "c4n4ry"}, "argument n of f must be int"),
        ({"n": "7"}, "argument n of f must be int"),
        ({}, "missing a required argument: 'n'"),
        ({"n": 1, "m": 1}, "unexpected keyword argument 'm'"),
        ({"n": 1, "ids": [1, "c4n4ry"]}, r"must be list\[int\] \| None"),
        ({"n": 1, "mode": "c4n4ry"}, "must be Literal"),
        ({"n": 1, "free": date(2030, 1, 2)}, "Annotate the parameter"),
        ({"n": 1, "free": object()}, "must contain only"),
        ({"n": 1, "order": {"number": 7, "due": "2030-01-02"}}, "must be Order"),
        ({"n": 1, "order": Order("7", date(2030, 1, 2))}, r"str at order\.number would arrive as int"),
    ],
)
def test_4_20_other_arguments_are_refused_at_once(app, arguments, text):
    @app.task
    def f(n: int, ids: list[int] | None = None, mode: Literal["a"] = "a", order: Order | None = None, free=None): ...

    with pytest.raises(InvalidEnvelope, match=text) as refusal:
        f.message(**arguments)
    assert "c4n4ry" not in str(refusal.value)


@only_sqlite
@pytest.mark.parametrize(
    ("payload", "text"),
    [
        ({"n": 1}, "names no function"),
        ({"recovery:function": ["f"]}, "names no function"),
        ({"recovery:function": "f"}, "invalid payload (n)"),
        ({"recovery:function": "f", "n": "1"}, "invalid payload (n)"),
    ],
)
def test_4_20_a_payload_that_does_not_fit_fails_at_once(queue, app, payload, text):
    @app.task
    def f(n: int): ...

    queue.send("default", payload)
    run_claimable(queue, app)
    (task,) = sent(queue)
    assert (task.state, task.attempts) == ("failed", 1)
    assert text in task.reason


@pytest.mark.slow
def test_4_19_each_function_has_its_own_limits(queue, app, clock):
    seen = []

    @app.task(claim=True, max_attempts=2, backoff=77)
    def flaky(claim, n: int):
        seen.append((claim.function, n, claim.is_last_attempt))
        raise OSError

    @app.task(permanent=LookupError)
    def lost():
        raise KeyError

    @app.task(timeout_seconds=30, max_attempts=1)
    async def slow():
        clock.advance(31)
        await asyncio.Event().wait()

    queue.send_all([slow.message(), lost.message(), flaky.message(1)])
    run_claimable(queue, app)
    timed_out, failed, pending = sent(queue)
    assert (timed_out.reason, failed.state, failed.attempts) == ("timed out after 30 s", "failed", 1)
    assert pending.available_at == clock.now + 77
    clock.advance(77)
    run_claimable(queue, app)
    queue.retry(pending.task_id)
    run_claimable(queue, app)
    assert seen == [("flaky", 1, False), ("flaky", 1, True), ("flaky", 1, False)]


@pytest.mark.slow
def test_4_19_a_function_takes_steps(queue, open_queue, app):
    double = app.task(lambda n: 2 * n, name="double")

    @app.task(steps=True)
    def total(task, numbers: list[int]):
        return sum(task.call_all(map(double.message, numbers)))

    @app.task(claim=True, steps=True)
    async def report(claim, task, n: int):
        await task.sleep(60)
        return [claim.function, *await task.call_all([total.message([n, 1])])]

    assert run_request(queue, app, queue.send(report.message(20)).task_id).result == ["report", 42]
    with pytest.raises(Misconfigured, match="--as NAME"):
        Worker(open_queue(), app)


@pytest.mark.slow
def test_4_21_an_unknown_name_is_put_off_at_no_cost(queue, app, clock):
    """Also with one attempt. It needs attention until a worker knows the name, here as an alias."""
    app.task(lambda: "other", name="other")
    task_id = queue.send(App().task(lambda: 0, name="old", max_attempts=1).message()).task_id
    for _ in range(2):
        assert [outcome.state for outcome in run_claimable(queue, app)] == ["pending"]
        assert (attention(queue), queue.task(task_id).attempts) == ({"function_unknown": 1}, 0)
        clock.advance(5)
    assert "no function 'old'" in queue.overview().attention[-1].sentence
    app.task(lambda: "renamed", name="new", aliases=["old"])
    run_claimable(queue, app)
    assert (queue.task(task_id).result, attention(queue)) == ("renamed", {})


def test_4_21_a_function_that_has_moved_can_be_registered_in_its_old_queue_too(queue, app, clock, caplog):
    task_id = queue.send(App().task(lambda user_id: 0, name="remind").message(7)).task_id
    app.task(lambda: "other", name="other")

    @app.task(queue="reminders", claim=True)
    def remind(claim, user_id: int):
        return [claim.queue, user_id]

    run_claimable(queue, app)
    assert "If it has moved to another queue" in caplog.text
    app.task(remind, queue="default", claim=True)
    clock.advance(5)
    run_claimable(queue, app)
    assert queue.task(task_id).result == ["default", 7]
    assert remind.message(7).to == "reminders"


@pytest.mark.slow
@pytest.mark.parametrize(("error", "attempts"), [(OSError, 5), (Postponed, 0)])
def test_4_21_a_failing_function_pauses_only_itself(queue, app, clock, error, attempts):
    """Its other tasks keep their attempts, and run once it works again."""
    seen = []

    @app.task(max_attempts=1 if error is OSError else 3)
    def bad():
        if not seen:
            raise error

    @app.task
    def good():
        seen.append((sum(task.attempts for task in sent(queue)[:8]), attention(queue)["function_paused"]))

    queue.send_all([*(bad.message() for _ in range(8)), good.message()])
    worker = Worker(queue, app, report=lambda _: queue.has_open() or worker.stop())
    worker.run()
    assert seen == [(attempts, 8 - attempts)]
    assert [task.state for task in sent(queue)] == ["failed"] * attempts + ["done"] * (9 - attempts)


@only_sqlite
def test_4_19_the_functions_of_a_queue_share_its_slots(queue, app):
    app.queue("default", slots=2)
    both = threading.Barrier(2)
    queue.send_all([app.task(lambda: both.wait(30), name=name).message() for name in "ab"])
    assert [outcome.state for outcome in run_claimable(queue, app)] == ["done"] * 2


def test_13_9_cron_makes_a_schedule(queue, open_queue, clock):
    """It follows the code, but that of a function which the worker does not know stays."""

    def deploy(**options):
        app = App()
        app.task(lambda: "swept", **options)
        run_claimable(queue, app)
        return app, [(schedule.name, schedule.cron, schedule.zone) for schedule in queue.schedules()]

    app, schedules = deploy(name="sweep", cron="@hourly")
    assert schedules == [("cron:default:sweep", "@hourly", "UTC")]
    clock.advance(3600)
    run_claimable(queue, app)
    assert [task.result for task in sent(queue)] == ["swept"]
    with pytest.raises(Misconfigured, match="--as NAME"):
        Worker(open_queue(), app)
    assert deploy(name="other")[1] == schedules
    renamed = deploy(name="clean", aliases=["sweep"], cron="0 3 * * *", zone="Europe/Oslo")[1]
    assert renamed == [("cron:default:clean", "0 3 * * *", "Europe/Oslo")]
    assert deploy(name="clean")[1] == []


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"queue": "handled"}, "already has a handler"),
        ({"name": "taken"}, "already has a function 'taken'"),
        ({"aliases": ["taken"]}, "already has a function 'taken'"),
        ({"aliases": "old"}, "list of names"),
        ({"name": "a\n"}, "printable"),
        ({"name": None}, "no name of its own"),
        ({"max_attempts": 0}, "max_attempts must be"),
        ({"permanent": "KeyError"}, "an exception class"),
        ({"claim": True, "steps": True}, "first parameters"),
        ({"cron": "@daily"}, "missing a required argument"),
        ({"cron": "daily", "claim": True}, "5 fields"),
    ],
)
def test_mistakes_are_refused_at_the_declaration(app, options, text):
    app.handler("handled")(lambda payload: None)
    app.task(lambda: None, name="taken")
    with pytest.raises(Misconfigured, match=text):
        app.task(lambda n: None, **{"name": "f", **options})
    with pytest.raises(Misconfigured, match="already has task functions"):
        app.handler("default")(lambda payload: None)


@only_sqlite
@pytest.mark.parametrize("kind", ["alone", "thread", "async", "hidden async"])
def test_4_22_around_is_entered_for_each_attempt(queue, app, kind):
    """It sees the handler's exception."""
    flask = pytest.importorskip("flask")
    site, ends = flask.Flask("site"), []
    site.teardown_appcontext(lambda error: ends.append(type(error)))
    app.around(site.app_context)

    def work(payload):
        assert "used" not in flask.g
        flask.g.used = True
        return 1 / payload["n"]

    async def work_async(payload):
        return work(payload)

    handler = {"async": work_async, "hidden async": lambda payload: work_async(payload)}.get(kind, work)
    app.handler("q", slots=2 if kind == "thread" else 1)(handler)
    queue.send_all([Message("q", {"n": n}, key="in order") for n in (1, 2, 0)])
    assert [outcome.state for outcome in run_claimable(queue, app)] == ["done", "done", "pending"]
    assert ends == [type(None), type(None), ZeroDivisionError]


@only_sqlite
def test_4_22_contexts_nest_and_can_fail_an_attempt(queue, app):
    events = []

    @app.around
    @contextmanager
    def outer():
        events.append("outer")
        with suppress(KeyError):
            yield

    @app.around
    @asynccontextmanager
    async def inner():
        events.append("inner")
        yield
        raise OSError("no commit")

    @app.task
    async def work(): ...

    queue.send_all([work.message(), app.task(lambda: None, name="plain").message()])
    run_claimable(queue, app)
    first, second = (task.last_error for task in sent(queue))
    assert events == ["outer", "inner", "outer"]
    assert "no commit" in first
    assert "needs an async handler" in second
    with pytest.raises(Misconfigured, match="Do not call it"):
        app.around(outer())


@only_sqlite
def test_a_worker_that_is_always_inline_runs_both_kinds_in_its_own_thread(queue, app):
    @app.task(queue="other")
    async def coroutine():
        await asyncio.sleep(0)
        return threading.get_ident()

    queue.send_all([coroutine.message(), app.task(lambda: threading.get_ident(), name="plain").message()])
    worker = Worker(queue, app)
    worker.is_always_inline = True
    worker.run(drain=True)
    assert [task.result for task in sent(queue)] == [threading.get_ident()] * 2


@pytest.mark.parametrize("event", ["stop", "cancel", "restore"])
def test_4_22_an_interrupted_function_leaves_its_context_and_runs_again(queue, app, clock, event):
    events = []

    @app.around
    @contextmanager
    def context():
        try:
            yield
        finally:
            events.append("left")

    @app.task(claim=True)
    async def work(claim, n: int):
        if events:
            return n
        actions = {"stop": worker.stop, "cancel": lambda: queue.cancel(claim.task_id), "restore": queue.restored}
        actions[event]()
        clock.advance(0 if event == "stop" else 4)
        return await asyncio.Event().wait()

    task_id = queue.send(work.using(key="k").message(7)).task_id
    worker = Worker(queue, app, grace_seconds=0)
    worker.run(once=True)
    queue.retry(task_id)
    run_claimable(queue, app)
    assert (queue.wait(task_id, 0).result, events) == (7, ["left", "left"])


def test_4_20_a_parameter_whose_default_is_none_takes_none(queue, app):
    @app.task
    def f(n: int = None, due: date = None):  # noqa: RUF013 - as many applications write it
        return [n, str(due)]

    acks = [queue.send(f.message(*arguments)) for arguments in ((None, None), (1, date(2030, 1, 2)))]
    run_claimable(queue, app)
    assert [queue.task(ack.task_id).result for ack in acks] == [[None, "None"], [1, "2030-01-02"]]
    with pytest.raises(InvalidEnvelope, match=r"must be int \| None"):
        f.message("1")


def test_a_test_can_leave_out_the_schedules(queue, app, clock):
    @app.task(cron="* * * * *")
    def poll(): ...

    run_claimable(queue, app)
    clock.advance(60)
    assert (len(run_claimable(queue, app, schedules=False)), len(run_claimable(queue, app))) == (0, 1)


def test_a_request_can_run_without_the_schedules(queue, app):
    @app.task(cron="* * * * *")
    def poll(): ...

    @app.task(steps=True)
    def nap(task):
        task.sleep(120)

    assert run_request(queue, app, queue.send(nap.message()).task_id, schedules=False).state == "done"
    assert not queue.tasks(function="poll")


@only_sqlite
def test_5_7_the_reason_says_that_sqlite_was_locked(queue, app, engine):
    @app.task(max_attempts=1)
    def f():
        with engine.connect() as first, engine.connect() as second:
            second.exec_driver_sql("PRAGMA busy_timeout = 1")
            for connection in (first, second):
                connection.exec_driver_sql("CREATE TABLE secret (id)")

    task_id = queue.send(f.message()).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).reason.startswith("OperationalError: database is locked. SQLite has one writer")


def test_17_4_a_task_of_an_unknown_function_uses_no_start(open_queue):
    queue = open_queue(principal="shop")
    app = App()
    mail = app.task(lambda: None, name="mail")
    queue.limit("default", rate="1/hour")
    queue.send("default", {"recovery:function": "newer"})
    run_claimable(queue, app)
    task_id = queue.send(mail.message()).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).state == "done"
