"""An App holds the policy for its functions: defaults, hooks, carried values and intervals (4.34 to 4.37, 13.12)."""

import json
import logging
from collections import Counter
from collections.abc import Iterable, Sequence
from contextvars import ContextVar
from decimal import Decimal
from enum import Enum

import pytest
from typer.testing import CliRunner
from typing_extensions import TypedDict

from recovery import App, Finish, InvalidEnvelope, ManualClock, Message, Misconfigured, Queue, TaskLogFilter
from recovery.cli.app import app as command_line
from recovery.handlers import Retry
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite
from tests.plugins.service import ApiInThread

request_id = ContextVar("request_id")
Plan = Enum("Plan", "free paid")
MIDNIGHT = 1_800_057_600


@pytest.fixture
def clock():
    return ManualClock(MIDNIGHT + 1)


@pytest.fixture
def queue(database_url, clock):
    with Queue.open(database_url, principal="shop", clock=clock) as opened:
        yield opened


@pytest.fixture
def in_request():
    token = request_id.set("r-7")
    yield
    request_id.reset(token)


def test_4_34_a_functions_own_option_wins_even_if_it_is_the_usual_value():
    app = App(defaults={"keep": "1h", "reply_to": None, "max_attempts": 7, "queue": "jobs", "overlap": True})
    plain = app.task(name="plain")(lambda: None)
    own = app.task(lambda: None, name="own", keep=None, max_attempts=3, aliases=["former"])
    assert plain.message() == Message("jobs", plain.message().payload, keep=3_600, reply_to=None, max_attempts=7)
    assert own.message() == Message("jobs", own.message().payload, reply_to=None, max_attempts=3)
    assert list(app.tasks) == ["plain", "own"]
    assert app.tasks["former"] is own
    assert app.tasks.get("missing") is None


def test_4_34_a_default_approval_holds_for_functions_and_handlers(queue):
    app = App(defaults={"approval": "boss", "slots": 2})
    app.queue("default", pause_after=0)
    queue.send(app.task(name="export")(lambda: None).message())
    app.handler("mail")(lambda payload: None)
    queue.send("mail", {})
    run_claimable(queue, app)
    assert len(queue.questions("boss")) == 2


@pytest.mark.parametrize("defaults", [{"name": "f"}, {"retries": 3}, {"keep": 5}, {"slots": 0}, "keep"])
def test_4_34_wrong_defaults_are_refused_at_once(defaults):
    with pytest.raises(Misconfigured):
        App(defaults=defaults)


def test_4_28_a_hook_for_one_function_and_a_retry_with_its_backoff(queue, clock):
    app = App()
    failures = []

    @app.task(backoff=120, aliases=["former"])
    def export():
        raise Retry

    @app.task
    def mail():
        raise KeyError

    @export.on_failure
    async def tell_the_user(_error, claim):
        failures.append((claim.function, claim.received_at))

    task_id = queue.send("default", {"recovery:function": "former"}).task_id
    queue.send(mail.message())
    clock.advance(5)
    run_claimable(queue, app)
    assert failures == [("former", MIDNIGHT + 1)]
    assert queue.task(task_id).available_at == clock.now + 120


@pytest.mark.parametrize("is_async", [False, True])
def test_4_35_carried_values_are_set_in_the_attempt_its_hooks_and_what_it_sends(queue, database_url, caplog, is_async):
    app = App(url=database_url, principal="shop", clock=queue.settings.clock, carry=[request_id])
    seen = []

    def look(kind):
        seen.append((kind, request_id.get(None)))
        logging.getLogger("shop").warning(kind)
        if kind == "first":
            note.send("sent")
            app.get_queue().send("default", {"recovery:function": "note", "kind": "plain"})
            return Finish(None, [Message("default", {"recovery:function": "note", "kind": "then"})])
        if kind == "then":
            raise KeyError
        return None

    async def look_async(kind):
        return look(kind)

    note = app.task(name="note", max_attempts=1)(look_async if is_async else look)
    app.on_failure(lambda _error, _claim: seen.append(("hook", request_id.get(None))))
    caplog.handler.addFilter(TaskLogFilter())
    token = request_id.set("r-7")
    task_id = note.using(message_id="one").send("first").task_id
    request_id.reset(token)
    assert note.using(message_id="one").send("first").duplicate
    note.send("other")
    run_claimable(queue, app)
    assert dict(seen) == dict.fromkeys(["first", "sent", "plain", "then", "hook"], "r-7") | {"other": None}
    assert next(record for record in caplog.records if record.message == "first").request_id == "r-7"
    assert queue.task(queue.retry(queue.tasks(state="failed")[0].task_id).task_id).carried == {"request_id": "r-7"}
    shown = CliRunner(env={"RECOVERY_URL": database_url}).invoke(command_line, ["show", task_id]).output
    assert "carried   request_id=r-7" in shown


@pytest.mark.usefixtures("in_request")
def test_4_35_calls_carry_the_present_value_and_a_record_factory_may_set_its_name(queue, caplog, monkeypatch):
    def make_record(*arguments, **options):
        record = logging.LogRecord(*arguments, **options)
        record.request_id = None
        return record

    app = App(carry=[request_id])
    app.handler("echo")(lambda payload: request_id.get())

    @app.task(steps=True)
    def forward(task):
        request_id.set("r-8")
        return Finish(task.call("echo", {}), [Message("echo", {})])

    monkeypatch.setattr(logging, "_logRecordFactory", make_record)
    caplog.set_level(logging.INFO, "recovery.tasks")
    queue.send(forward.message())
    run_claimable(queue, app)
    assert [task.result for task in queue.tasks()] == ["r-8"] * 3
    assert {record.request_id for record in caplog.records} == {"r-7", "r-8"}


@pytest.mark.slow
@pytest.mark.usefixtures("in_request")
def test_4_35_values_pass_through_the_service(database_url, monkeypatch):
    app = App(carry=[request_id])
    echo = app.task(name="echo")(lambda: request_id.get())
    message = echo.message()
    request_id.set("another")
    with Queue.open(database_url) as queue, ApiInThread(database_url) as api:
        monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("bob", sends_to=["default"], works_on=["default"]))
        with Queue.open(api.url) as remote:
            task_id = remote.send(message).task_id
            Worker(remote, app).run(drain=True)
        assert queue.task(task_id).result == "r-7"


@pytest.mark.usefixtures("in_request")
def test_4_35_carried_values_are_limited(queue):
    echo = App(carry=[request_id]).task(name="echo")(lambda: None)
    request_id.set("x" * 5_000)
    with pytest.raises(InvalidEnvelope, match="4096 bytes"):
        queue.send(echo.message())
    with pytest.raises(Misconfigured, match="carry must be a list"):
        App(carry=["request_id"])


def test_4_36_with_warn_a_json_value_that_does_not_fit_is_passed_on(queue, caplog):
    app = App(check_arguments="warn")

    @app.task
    def resize(width: int):
        return repr(width)

    @app.task(check_arguments="raise")
    def crop(width: int): ...

    acks = queue.send_all([resize.message(width) for width in (1.5, "7", None, 3)])
    run_claimable(queue, app)
    assert [queue.task(ack.task_id).result for ack in acks] == ["1.5", "'7'", "None", "3"]
    assert caplog.text.count("does not match its type annotation") == 1
    for function, width in ((resize, object()), (crop, 1.5)):
        with pytest.raises(InvalidEnvelope):
            function.message(width)


class Line(TypedDict):
    price: Decimal


def test_4_36_with_warn_a_typed_dict_is_converted_and_keeps_undeclared_keys(queue):
    app = App(check_arguments="warn")

    @app.task(name="bill")
    def bill(first: Line, others: list[Line]):
        return [[str(line["price"] * 3), line["x-note"]] for line in (first, *others)]

    line = {"price": "25", "x-note": "new"}
    task_id = queue.send("default", {"recovery:function": "bill", "first": line, "others": [line]}).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).result == [["75", "new"]] * 2
    typed = line | {"price": Decimal(25)}
    assert bill.message(typed, [typed]).payload == queue.task(task_id).payload


def test_4_35_a_task_that_carries_no_value_does_not_see_the_surrounding_one(queue):
    app = App(carry=[request_id])
    task_id = queue.send(app.task(name="look")(lambda: request_id.get("unset")).message()).task_id
    token = request_id.set("r-7")
    run_claimable(queue, app)
    request_id.reset(token)
    assert queue.task(task_id).result == "unset"


def test_8_22_a_worker_refuses_a_keep_that_exceeds_its_retention(queue):
    app = App(defaults={"keep": "45d"})
    app.task(name="mail")(lambda: None)
    with pytest.raises(Misconfigured, match="keep option of mail is longer than this worker's retention"):
        Worker(queue, app)


def test_a_group_of_retries_is_not_permanent(queue):
    app = App(defaults={"permanent": Exception})

    @app.task
    def fetch():
        raise ExceptionGroup("children", [Retry(), Retry()])

    task_id = queue.send(fetch.message()).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).state == "pending"


def test_4_36_with_warn_an_unknown_type_counts_as_no_annotation(queue):
    app = App(check_arguments="warn")

    @app.task
    def greet(user: "OnlyForTypeCheckers", **options: "OnlyForTypeCheckers"):  # noqa: F821
        return user

    task_id = queue.send(greet.message("ann")).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).result == "ann"


@pytest.mark.parametrize("mode", ["raise", "warn"])
def test_4_36_an_iterable_can_be_read_twice(queue, mode):
    app = App(check_arguments=mode)

    @app.task
    def notify(addresses: Iterable[str] | None):
        return [*addresses, *addresses]

    task_id = queue.send(notify.message(["ann"])).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).result == ["ann", "ann"]


def test_4_36_none_is_passed_on_for_an_enum(queue):
    app = App(check_arguments="warn")

    @app.task
    def welcome(plan: Plan):
        return [plan]

    task_id = queue.send(welcome.message(None)).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).result == [None]


@pytest.mark.parametrize("way", ["send_all", "then", "call_all"])
def test_4_35_a_message_made_without_a_value_gets_no_later_one(queue, way):
    app = App(carry=[request_id])
    report = app.task(name="report")(lambda: request_id.get("unset"))

    @app.task(steps=True)
    def fan_out(task):
        messages = [report.message()]
        request_id.set("r-7")
        messages.append(report.message())
        if way == "then":
            return Finish(None, then=messages)
        (task.call_all if way == "call_all" else app.get_queue().send_all)(messages)
        return None

    queue.send(fan_out.message())
    run_claimable(queue, app)
    assert [task.result for task in queue.tasks(function="report", newest=False)] == ["unset", "r-7"]


def test_4_36_a_subclass_is_sent_as_its_base_type(queue):
    report = App(check_arguments="warn").task(name="report")(lambda summary: summary)
    task_id = queue.send(report.message({"letters": Counter("aa")})).task_id
    assert queue.task(task_id).payload["summary"] == {"letters": {"a": 2}}


@on_sqlite
def test_4_34_a_worker_warns_if_a_default_overrides_its_option(queue, caplog):
    app = App(defaults={"timeout_seconds": 2})
    app.task(name="poll")(lambda: None)
    Worker(queue, app, timeout_seconds=60)
    assert "override this worker's timeout_seconds" in caplog.text


@pytest.mark.parametrize("annotation", [Sequence[int], Worker | list, "a list of ids"])
def test_4_36_json_arrives_unchanged_whatever_the_annotation(queue, annotation):
    app = App(check_arguments="warn")

    @app.task
    def locate(codes: annotation):
        return codes

    task_id = queue.send(locate.message(["007"])).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).result == ["007"]


@pytest.mark.parametrize("value", [Enum("Region", {"EU": "eu"}, type=str).EU, b"eu"], ids=["enum", "bytes"])
def test_4_35_an_enum_or_bytes_are_carried_as_their_text(value):
    region = ContextVar("region")
    region.set(value)
    assert App(carry=[region]).task(name="store")(lambda: None).message().carried == {"region": "eu"}


@pytest.mark.parametrize("mode", ["raise", "warn"])
def test_4_36_an_accepted_argument_arrives_the_same_in_both_modes(queue, mode):
    app = App(check_arguments=mode)

    @app.task
    def double(cents: Sequence[int]):
        return 2 * cents[0]

    task_id = queue.send(double.message([Decimal(250)])).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).result == 500


def test_4_36_records_under_numeric_keys_are_not_mixed_up():
    @App(check_arguments="warn").task
    def update(changes: dict[int, dict[str, int]]):
        pass

    message = update.message({9: {"price": 5, "stock": 2}, 10: {"price": 7}})
    assert message.payload["changes"] == {"9": {"price": 5, "stock": 2}, "10": {"price": 7}}


@pytest.mark.slow
def test_13_12_an_interval_fires_at_its_multiples_since_the_epoch(queue, clock):
    app = App(defaults={"keep": "1h"})
    app.task(name="clean_up", every="90s")(lambda: None)
    for _ in range(20):
        run_claimable(queue, app)
        clock.advance(10)
    tasks = queue.tasks(newest=False)
    assert [task.message_id.partition("T")[2] for task in tasks] == ["00:01:30Z", "00:03:00Z"]
    assert {task.keep for task in tasks} == {3_600}
    (schedule,) = queue.schedules()
    assert schedule.every == 90
    assert schedule.next_at == MIDNIGHT + 270


@pytest.mark.parametrize(("missed", "sent"), [("once", 1), ("skip", 0)])
def test_13_12_missed_and_overlap_mean_what_they_do_for_cron(queue, clock, missed, sent):
    queue.add_schedule("poll", message=Message("default", {}), every="5m", missed=missed)
    clock.advance(1_000)
    assert len(queue.fire_schedules()) == sent
    clock.advance(200)
    assert len(queue.fire_schedules()) == 1 - sent
    assert queue.schedules()[0].skipped == 3


def test_13_12_a_schedule_can_change_between_an_interval_and_cron(queue, clock, database_url):
    runner = CliRunner(env={"RECOVERY_URL": database_url})
    add = ["schedule", "add", "poll", "--as", "shop", "--replace", "--json"]
    added = json.loads(runner.invoke(command_line, [*add, "--every", "5s", "--keep", "1m", "--no-reply"]).stdout)
    assert added["options"] == {"keep": 60}
    assert "Every 5 seconds" in runner.invoke(command_line, ["schedule", "list"]).stdout
    assert queue.add_schedule("poll", "@daily", Message("default", {}), replace=True).every is None
    queue.add_schedule("poll", Message("default", {}), every=10, replace=True)
    queue.pause_schedule("poll")
    clock.advance(100)
    queue.unpause_schedule("poll")
    assert queue.schedules()[0].next_at == MIDNIGHT + 110


@pytest.mark.parametrize(
    "options", [{"every": 4}, {"every": 7.5}, {"every": 5, "cron": "@daily"}, {"every": "1d", "zone": "Asia/Tokyo"}]
)
def test_13_12_a_wrong_interval_is_refused(options):
    with pytest.raises(Misconfigured, match="every"):
        App().task(name="poll", **options)(lambda: None)


CRASHING_APP = """
import contextvars, os, recovery

app = recovery.App(carry=[contextvars.ContextVar("request_id")])
app.task(name="crash")(lambda: os.kill(os.getpid(), 9))
"""


@on_sqlite
@pytest.mark.slow
def test_4_35_the_log_of_a_crash_has_the_carried_values(command):
    (command.folder / "jobs.py").write_text(CRASHING_APP)
    with Queue.open(command.url, principal="shop") as queue:
        queue.send(Message("default", {"recovery:function": "crash"}, max_attempts=1, carried={"request_id": "r-7"}))
    log = command.run("work", "--app", "jobs:app", "--drain", "--log-format", "json").err
    (record,) = [json.loads(line) for line in log.splitlines() if "SIGKILL" in line and "task_id" in line]
    assert record["request_id"] == "r-7"
