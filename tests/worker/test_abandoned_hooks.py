"""`on_abandoned` hooks (clause 4.40)."""

import asyncio
import contextvars
import os
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from pathlib import Path

import pytest
import sqlalchemy as sa

from recovery import App, Misconfigured, Permanent, Queue
from recovery.model.filters import TaskFilter
from recovery.queue.selection import to_cancel
from recovery.testing import run_claimable, run_claimable_async, run_request, sent
from recovery.worker import Worker
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql
from tests.worker.sessions.shop import Point
from tests.worker.sessions.shop import shop as shop

tenant = contextvars.ContextVar("tenant", default=None)


class Exports:
    def __init__(self, queue):
        self.queue = queue
        self.app = App(principal="shop", carry=[tenant])
        self.heard = []

        @self.app.task(max_attempts=1, reply_to=None, aliases=["dump"])
        def export(row):
            if row == "bad":
                raise Permanent("no")

        self.export = export
        export.on_abandoned(lambda task: self.heard.append((task.payload["row"], task.state)))

    def send(self, row, **options):
        return self.queue.send(self.export.using(**options).message(row)).task_id

    def cancelled(self, row, **options):
        task_id = self.send(row, **options)
        assert self.queue.cancel(task_id)
        return task_id

    def run(self):
        run_claimable(self.queue, self.app)
        return sorted(self.heard)


@pytest.fixture
def exports(open_queue):
    return Exports(open_queue(principal="shop"))


@pytest.mark.slow
def test_4_40_each_ending_but_done_is_heard_once(exports, clock):
    exports.run()
    exports.send("killed")
    exports.queue.claim("dies")
    exports.cancelled("unwanted", key="k")
    exports.send("late", expires_in=5)
    exports.send("bad")
    exports.send("good")
    clock.advance(86_400)
    expected = [("bad", "failed"), ("killed", "failed"), ("late", "expired"), ("unwanted", "cancelled")]
    assert exports.run() == exports.run() == expected


@pytest.mark.slow
def test_4_40_earlier_retried_resolved_and_dropped_tasks_are_left_out(exports, clock):
    exports.cancelled("before the deploy")
    clock.advance(1)
    exports.run()
    exports.queue.retry(exports.cancelled("retried"))
    exports.queue.resolve(exports.cancelled("closed"))
    for mode in ("unique", "unique", "skip", "skip", "replace"):
        first = exports.send(mode, key="k", if_open=mode)
    exports.queue.cancel(exports.send("pretends", key="other"), why=f"replaced by task {first}")
    assert exports.run() == [("pretends", "cancelled")]


def test_4_40_a_retry_while_the_hook_task_waits_spares_the_row(exports):
    task_id = exports.cancelled("row")
    exports.queue.pause("default.abandoned")
    exports.run()
    assert len(sent(exports.queue)) == 2
    exports.queue.retry(task_id)
    exports.queue.unpause("default.abandoned")
    assert exports.run() == []


def test_4_40_the_hook_task_inherits_context_but_no_restrictions(exports):
    exports.app.queue("default", approval="ada")
    exports.app.on_abandoned(lambda _: exports.heard.append(("tenant", tenant.get())))
    context = contextvars.copy_context()
    context.run(tenant.set, "acme")
    context.run(exports.cancelled, "row", key="k", keep=60, budget_usd=1)
    exports.send("fills the queue", delay=60)
    exports.queue.limit("default", backlog=1, rate="1/h")
    exports.queue.pause("default")
    assert exports.run() == [("row", "cancelled"), ("tenant", "acme")]
    assert {(task.key, task.keep, task.budget_usd, task.reply_to) for task in sent(exports.queue)[2:]} == {(None,) * 4}


def test_4_40_a_failing_hook_is_retried_and_has_no_hook_itself(exports):
    exports.app.on_abandoned(lambda _: 1 / 0, backoff=0, max_attempts=2)
    exports.cancelled("row")
    exports.run()
    (failed,) = exports.queue.tasks(state="failed")
    assert (failed.function, failed.attempts, len(sent(exports.queue))) == ("export.app_on_abandoned", 2, 3)
    retry = exports.queue.retry(failed.task_id)
    exports.run()
    assert "ZeroDivisionError" in exports.queue.task(retry.task_id).reason


def test_4_40_aliases_and_handlers_are_covered_but_not_the_functions_of_others(exports):
    queues = []
    exports.app.handler("mail")(lambda _: pytest.fail("The handler got a hook's task."))

    @exports.app.on_abandoned
    async def note(task):
        queues.append(task.queue)

    for queue, function in (("default", "dump"), ("default", "foreign"), ("mail", None), ("other", "export")):
        exports.queue.cancel(exports.queue.send(queue, {"recovery:function": function, "row": function}).task_id)
    asyncio.run(run_claimable_async(exports.queue, exports.app))
    assert (exports.heard, sorted(queues)) == ([("dump", "cancelled")], ["default", "mail"])


def test_4_40_a_function_keeps_its_hook_in_its_former_queue(exports):
    former = exports.app.task(exports.export, queue="former")
    exports.queue.send(former.message("bad"))
    assert exports.run() == [("bad", "failed")]


def test_4_40_a_hook_gets_the_arguments_as_its_function_does_and_passes_the_backlog(exports):
    @exports.app.task(max_attempts=1)
    def build(day: date, run: int = 1): ...

    build.on_abandoned(lambda task: exports.heard.append((task.payload["day"], task.payload["run"])))
    exports.send("earlier")
    exports.queue.cancel(exports.queue.send(build.message(date.min)).task_id)
    exports.send("urgent", priority=8)
    assert [outcome.function for outcome in run_claimable(exports.queue, exports.app)][1] == "build.on_abandoned"
    assert exports.heard == [(date.min, 1)]


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 4])
def test_4_40_hooks_take_turns_within_their_priority(exports, clock, slots):
    """The hooks come first in one priority, and last in the other. The order of the claims is the same."""
    exports.run()
    for priority in (2, 1) * 4:
        exports.cancelled("unwanted", priority=priority)
    for _ in range(4):
        exports.send("earlier", priority=2)
    clock.advance(5)
    claims = []
    worker = Worker(exports.queue, exports.app, slots=slots, on_claim=claims.append)
    worker.hook_tasks.send_some()
    clock.advance(5)
    for priority in (0, 1, 1, 1, 1, 3):
        exports.send("later", priority=priority)
    worker.run(drain=True)
    tasks = [exports.queue.task(claim.task_id) for claim in claims if claim]
    order = [task.priority for task in tasks]
    assert order == sorted(order, reverse=True) or slots > 1
    lead = 0
    for task in tasks:
        if task.priority in (1, 2):
            lead += 1 if task.queue.endswith(".abandoned") else -1
            assert abs(lead) <= slots
    assert len(tasks) == 18


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 4])
def test_4_40_behind_higher_priorities_hooks_get_one_start_in_four(exports, slots):
    exports.run()
    for _ in range(8):
        exports.cancelled("unwanted")
    for _ in range(16):
        exports.send("urgent", priority=1)
    claims = []
    Worker(exports.queue, exports.app, slots=slots, on_claim=claims.append).run(drain=True)
    hooks = [claim.queue.endswith(".abandoned") for claim in claims if claim][:16].count(True)
    assert hooks == 4 or (slots, hooks) == (4, 3)  # The fourth can be the last task of a claim of several.


@pytest.mark.slow
def test_4_40_hooks_that_appear_during_a_slow_task_all_run_after_it(exports, clock):
    order = []

    @exports.app.task
    def build():
        order.append("t")
        for task_id in task_ids[3:]:
            exports.queue.cancel(task_id)
        worker.hook_tasks.send_some()
        clock.advance(2)

    build.on_abandoned(lambda _: order.append("h"))
    task_ids = [exports.queue.send(build.message()).task_id for _ in range(7)]
    worker = Worker(exports.queue, exports.app)
    worker.run(drain=True)
    assert "".join(order) == "thhhhtt"


@pytest.mark.slow
def test_4_40_quick_hooks_do_not_wait_for_one_slow_task_each(exports, clock):
    order = []
    build = exports.app.task(lambda: order.append("t") or clock.advance(20), name="build")
    build.on_abandoned(lambda _: order.append("h") or clock.advance(1))
    exports.run()
    for task_id in [exports.queue.send(build.message()).task_id for _ in range(11)][:8]:
        exports.queue.cancel(task_id)
    exports.run()
    assert "".join(order) == "hthhhhhthht"


@pytest.mark.slow
def test_4_40_an_alert_that_fails_does_not_alert_forever(exports):
    exports.app.on_abandoned(lambda _: exports.export.send("bad"))
    exports.send("bad")
    assert len(exports.run()) == 4


def test_4_40_a_hook_leaves_a_handler_in_the_thread_that_can_be_interrupted(exports):
    app = App()
    app.handler("default")(lambda _: threading.get_ident())

    @app.on_abandoned
    async def note(task):
        exports.heard.append(task.state)

    exports.cancelled("row")
    task_id = exports.send("good")
    run_claimable(exports.queue, app)
    assert (exports.queue.task(task_id).result, exports.heard) == (threading.get_ident(), ["cancelled"])


def test_4_40_run_request_runs_the_hook(exports):
    run_request(exports.queue, exports.app, exports.send("bad"))
    assert exports.heard == [("bad", "failed")]


def test_4_40_a_sender_cannot_call_the_hook(exports):
    payload = {"recovery:function": "export.on_abandoned", "task_id": exports.send("good")}
    forged = exports.queue.send("default", payload).task_id
    assert (exports.run(), exports.queue.task(forged).state) == ([], "failed")


def test_4_40_a_session_is_committed_once(shop, way):
    failures = [RuntimeError()]
    export = shop.app.task(lambda: 1 / 0, name="export", max_attempts=1)

    def mark(session, task):
        session.add(Point(order_id=task.attempts))
        session.flush()
        if failures:
            raise failures.pop()

    async def mark_async(session, task):
        await session.run_sync(mark, task)

    export.on_abandoned(session=True, backoff=0)(mark_async if way.name == "coroutines" else mark)
    shop.run(export.message())
    assert (shop.points(), failures) == ([1], [])


@only_postgresql
@pytest.mark.parametrize("seconds", [30, 1_000, 100_000])
def test_4_40_an_ending_that_commits_late_is_found(exports, engine, clock, seconds):
    worker = Worker(exports.queue, exports.app)
    task_id = exports.send("row", delay=10**6)
    worker.step()
    with engine.begin() as connection:
        exports.queue.on(connection).cancel(task_id)
        clock.advance(seconds)
        assert not worker.step()
    clock.advance(seconds / 10)
    assert worker.step()
    assert exports.heard == [("row", "cancelled")]


@pytest.mark.parametrize(
    ("options", "text"), [({"session": True}, "takes a session first"), ({"queue": "q"}, "no option queue")]
)
def test_4_40_a_wrong_hook_is_refused(options, text):
    with pytest.raises(Misconfigured, match=text):
        App().on_abandoned(lambda _: None, **options)


def test_4_40_a_bulk_cancel_spares_hook_tasks(exports):
    exports.cancelled("row")
    exports.queue.pause("default.abandoned")
    exports.run()
    assert not list(to_cancel(exports.queue, TaskFilter(state="pending")))
    assert list(to_cancel(exports.queue, TaskFilter(function="export.on_abandoned")))


@pytest.mark.slow
def test_4_40_competing_workers_send_each_hook_once(exports):
    for row in range(100):
        exports.cancelled(row)
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: exports.run(), range(4)))
    assert exports.run() == [(row, "cancelled") for row in range(100)]


JOBS = """
import time, recovery, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker
app = recovery.App(principal="shop", session=sessionmaker(sa.create_engine(URL)))
END = sa.text("UPDATE jobs SET endings = endings + 1 WHERE id = :row")

@app.task(session=True, max_attempts=1)
def export(session, row):
    time.sleep(0.2)
    session.execute(END, {"row": row})

@export.on_abandoned(session=True, max_attempts=10)
def mark(session, task):
    session.execute(END, {"row": task.payload["row"]})
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "expiring", [50, pytest.param(10_000, marks=[pytest.mark.release(part="tortures"), pytest.mark.timeout(900)])]
)
def test_4_40_kills_cancels_and_expiries_end_each_row_once(command, database_url, engine, expiring):
    (command.folder / "jobs.py").write_text(JOBS.replace("URL", repr(engine.url.render_as_string(hide_password=False))))
    work = ("work", "--app", "jobs:app", "--slots", "4", "--lease-seconds", "2")
    rows = range(80 + expiring)
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE jobs (id int PRIMARY KEY, endings int)")
        connection.execute(sa.text("INSERT INTO jobs VALUES (:row, 0)"), [{"row": row} for row in rows])
    assert command.run(*work, "--drain").code == 0
    export = App().task(lambda row: row, name="export", max_attempts=1)
    chance = random.Random(1)
    with Queue.open(database_url, principal="shop", lease_seconds=2) as queue:
        acks = queue.send_all([export.message(row) for row in rows[:80]])
        queue.send_all([export.using(expires_in=1).message(row) for row in rows[80:]])
        acks.pop(0)
        queue.claim("lost")  # A kill may hit only hooks, so make sure that a last attempt is lost.
        for _ in range(3):
            done = queue.count_tasks(state="done")
            worker = command.start(*work)
            wait_for(lambda done=done: queue.count_tasks(state="done") > done)
            for ack in chance.sample(acks, 8):
                queue.cancel(ack.task_id)
            time.sleep(chance.random() / 4)
            children = Path(f"/proc/{worker.pid}/task/{worker.pid}/children").read_text().split()
            for process_id in (worker.pid, *map(int, children)):
                os.kill(process_id, signal.SIGKILL)
        command.start(*work, "--drain").communicate(timeout=900)
        assert all(queue.count_tasks(state=state) for state in ("failed", "cancelled", "expired"))
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT DISTINCT endings FROM jobs").all() == [(1,)]
