"""The defaults of a worker do no harm to healthy tasks."""

import asyncio
import dataclasses
import enum
from datetime import UTC, datetime

import pydantic
import pytest

from recovery import App, Message, Misconfigured, Postponed, Queue, Retry
from recovery.handlers import should_stop
from recovery.testing import run_claimable, run_request, sent
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.processes import is_alive
from tests.worker.running import running


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop", lease_seconds=600)


def attention(queue):
    return {concern.kind: concern.count for concern in queue.overview().attention}


@pytest.mark.slow
@pytest.mark.parametrize("has_successes", [True, False])
def test_4_17_the_retries_of_bad_records_pause_nothing(open_queue, caplog, has_successes):
    """Their second attempts come one after the other. Without a success in between, that is an outage."""
    queue, app = open_queue(principal="shop", clock=None), App(defaults={"pause_all": True})
    sync = app.task(lambda n: 1 / (n % 2 * has_successes), name="sync", backoff=0, max_attempts=2)
    queue.send_all(map(sync.message, range(12)))
    with running(queue, app):
        wait_for(lambda: "in a row" in caplog.text or not queue.has_open())
    assert ("in a row" in caplog.text) != has_successes


def test_4_16_a_pause_of_no_time_does_not_spin(queue, caplog):
    def postpone(payload):
        raise Postponed("not now", seconds=-1)

    queue.send("default", {})
    assert len(run_claimable(queue, postpone)) == 1
    assert "for 1 s" in caplog.text


@pytest.mark.slow
def test_4_28_hooks_have_a_time_of_their_own(queue, way, clock, caplog):
    """The handler's timeout is long past when the first hook ends. The second one outlasts its 60 seconds."""
    seen = []

    async def until_stopped():
        while not should_stop():
            await asyncio.sleep(0.01)

    @way.app.on_failure
    async def slow(error, claim):
        clock.advance(59)
        await asyncio.sleep(0.5)  # The worker looks five times a second.
        seen.append((type(error), should_stop()))

    @way.app.on_failure
    async def endless(error, claim):
        clock.advance(1)
        try:
            await until_stopped()
            await asyncio.sleep(600)
        finally:
            seen.append("interrupted")

    def function():
        clock.advance(2)
        wait_for(should_stop)

    async def coroutine():
        clock.advance(2)
        await asyncio.sleep(600)

    fetch = way.app.task(coroutine if way.name == "coroutines" else function, timeout_seconds=1, max_attempts=1)
    task_id = queue.send(fetch.message()).task_id
    run_claimable(queue, way.app)
    assert (seen, queue.task(task_id).reason) == ([(TimeoutError, False), "interrupted"], "timed out after 1 s")
    assert "still running" not in caplog.text


class Colour(enum.Enum):
    RED = "red"


class Item(pydantic.BaseModel):
    sku: str = pydantic.Field(alias="SKU")


@dataclasses.dataclass
class Refund:
    items: dict[int, list[Item]]


class Strict(pydantic.BaseModel, extra="forbid"):
    colour: Colour


@dataclasses.dataclass
class StrictData:
    __pydantic_config__ = pydantic.ConfigDict(extra="forbid")
    order: int


@on_sqlite
def test_4_21_a_field_that_is_dropped_gets_one_warning(queue, caplog):
    app = App()

    @app.task
    def refund(request: Refund, free: dict): ...

    known = {"recovery:function": "refund", "request": {"items": {"1": [{"SKU": "a"}]}}, "free": {"any": 1}}
    queue.send("default", known)
    run_claimable(queue, app)
    assert caplog.text == ""
    newer = known | {"request": {"dry_run": True, "items": {"1": [{"SKU": "a", "gift": "c4n4ry", "c4n4ry!": 1}]}}}
    queue.send_all([Message("default", newer)] * 2)
    assert [outcome.state for outcome in run_claimable(queue, app)] == ["done", "done"]
    assert [caplog.text.count(text) for text in ("'dry_run'", "'gift'", 'extra="forbid"', "c4n4ry")] == [1, 1, 2, 0]


@pytest.mark.parametrize(
    ("arguments", "part"),
    [
        ({"model": {"colour": "red", "dry_run": True}}, "field 'dry_run' in the argument 'model'"),
        ({"data": {"order": 1, "dry_run": True}}, "field 'dry_run' in the argument 'data'"),
        ({"model": {"colour": "c4n4ry"}}, "enum member for a value in the argument 'model'"),
        ({"data": {"order": "seven", "dry_run": True}}, None),
    ],
)
def test_4_21_a_forbidden_field_or_an_unknown_member_is_left_to_a_newer_worker(queue, way, caplog, arguments, part):
    failures = []
    way.app.on_failure(lambda error, claim: failures.append(error))

    @way.task()
    def paint(model: Strict | None = None, data: StrictData | None = None): ...

    task_id = queue.send("default", {"recovery:function": "paint", **arguments}).task_id
    run_claimable(queue, way.app)
    task = queue.task(task_id)
    if part is None:
        assert (task.state, len(failures)) == ("failed", 1)
    else:
        assert (task.state, task.attempts, failures) == ("pending", 0, [])
        assert part in task.last_error
        assert "function_unknown" in attention(queue)
        assert "c4n4ry" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("overlap", [False, True])
def test_13_9_cron_takes_the_options_of_a_schedule_and_skipping_needs_attention(queue, clock, overlap):
    app, runs = App(), []

    @app.task(cron="* * * * *", overlap=overlap, missed="skip")
    def poll():
        runs.append(clock.now)
        if len(runs) == 1:
            raise Retry(3_600)

    run_claimable(queue, app)
    assert [(schedule.missed, schedule.overlap) for schedule in queue.schedules()] == [("skip", overlap)]
    for minute in range(4):
        assert "schedules_skipping" not in attention(queue)
        clock.advance(60 if minute else 21)
        run_claimable(queue, app)
    assert len(runs) == (4 if overlap else 1)
    assert ("schedules_skipping" in attention(queue)) == (not overlap)
    queue.cancel(sent(queue)[0].task_id)
    assert "schedules_skipping" not in attention(queue)


@pytest.mark.parametrize("options", [{"overlap": True}, {"cron": "@daily", "missed": "all"}])
def test_13_9_wrong_options_of_cron_are_refused(options):
    with pytest.raises(Misconfigured, match="missed"):
        App().task(lambda: None, name="poll", **options)


@pytest.mark.slow
def test_11_6_once_takes_every_result_and_a_call_every_function(queue):
    """`run_request` also waits out the rate of the calls."""
    app = App()
    queue.limit("mail", rate="1/hour")

    def download() -> pydantic.Base64Bytes:
        return b"\xff"

    mail = app.task(lambda n: n, name="mail", queue="mail", reply_to="audit", expires_in=86_400)

    @app.task(steps=True)
    def request(task):
        values = [task.once(download).hex(), task.once({1: b"a"}.values), task.once(dict, {"1": range(2)})]
        tomorrow = datetime.fromtimestamp(90_000, UTC)
        return [*values, task.call(mail.message(1), deadline=tomorrow), *task.call_all(map(mail.message, (2, 3)))]

    task = run_request(queue, app, queue.send(request.message()).task_id)
    assert (task.result, task.ended_at) == (["ff", ["a"], {"1": [0, 1]}, 1, 2, 3], 1_000 + 7_200), task.reason


SHOP = """
import os, subprocess, recovery
app = recovery.App()
app.task(os.getpid, name="plain")
app.task(os.getpid, name="plain", queue="mail")

@app.task(max_attempts=1)
def broken():
    raise KeyError

@app.task(timeout_seconds=2, max_attempts=1)
def convert(command: str):
    subprocess.run(command, shell=True)
"""


@pytest.fixture
def shop(command):
    (command.folder / "shop.py").write_text(SHOP)
    with Queue.open(command.url, principal="me") as queue:
        yield queue


def call(function, to="default", **arguments):
    return Message(to, {"recovery:function": function, **arguments})


@pytest.mark.slow
def test_4_30_few_tasks_left_starve_no_queue(command, shop):
    command.start("work", "--app", "shop:app", "--max-tasks", 1)
    for to in ("mail", "default", "mail", "mail"):
        assert shop.wait(shop.send(call("plain", to)).task_id, 60).state == "done"


@pytest.mark.slow
@on_sqlite
def test_4_30_the_next_process_keeps_the_pauses(command, shop):
    """No process lives to see two failures."""
    task_ids = [ack.task_id for ack in shop.send_all([call("broken")] * 4)]
    command.start("work", "--app", "shop:app", "--queue", "default", "--max-tasks", 1, "--pause-after", 2)
    wait_for(lambda: "has paused the function" in (shop.task(task_ids[3]).last_error or ""))
    assert [shop.task(task_id).state for task_id in task_ids] == ["failed", "failed", "pending", "pending"]


@pytest.mark.slow
@on_sqlite
def test_4_30_short_lived_processes_sweep(command, shop):
    """The App shortens the minute. Each process lives for less than that."""
    patch = "import recovery.worker.chores as chores\nchores.SWEEP_SECONDS = 3\nruntime = recovery.queue.runtime\n"
    (command.folder / "shop.py").write_text(f"{SHOP}{patch}runtime.sweep = lambda *_: open('swept', 'w').close()\n")
    shop.send_all([call("plain")] * 1_000)
    command.start("work", "--app", "shop:app", "--max-tasks", 1)
    wait_for((command.folder / "swept").exists)
    assert shop.has_open()


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize(("script", "processes"), [("(sleep 600 & echo $! > pid); sleep 600", 2), ("exec sleep 9", 1)])
def test_4_14_the_programs_of_a_timed_out_attempt_do_not_run_on(command, shop, script, processes):
    """The first has lost its parent. `subprocess.run` kills its own child, which leaves nothing."""
    shop.send_all([call("plain"), call("convert", command=script), call("plain")])
    command.start("work", "--app", "shop:app", "--queue", "default")
    wait_for(lambda: not shop.has_open())
    assert len({task.result for task in shop.tasks(state="done")}) == processes
    if processes == 2:
        assert not is_alive(int((command.folder / "pid").read_text()))


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("slots", [1, 2])
def test_9_19_threads_with_patched_sockets_get_a_warning(command, shop, slots):
    patch = "from gevent import monkey\nmonkey.patch_all(thread=False, queue=False)\n"
    (command.folder / "shop.py").write_text(patch + SHOP)
    ran = command.run("work", "--app", "shop:app", "--queue", "default", "--slots", slots, "--drain")
    assert ran.code == 0, ran
    assert ("gevent has patched sockets" in ran.err) == (slots > 1), ran
