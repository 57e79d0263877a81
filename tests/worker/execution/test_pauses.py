"""A pause holds back the tasks that cannot afford a failure, and no others (clause 4.17)."""

import pytest

from recovery import App, Message, Postponed
from recovery.agents.command import CommandHandler
from recovery.storage.settings import DEFAULT_BACKOFF
from recovery.testing import sent
from recovery.worker import Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.databases import only_sqlite
from tests.worker.execution.billing import Billing
from tests.worker.execution.billing import shop as shop
from tests.worker.execution.billing import start as start

both_kinds = pytest.mark.parametrize("kind", ["function", "handler"])


def pausing_all(billing):
    billing.app.queue("default", pause_all=True)
    return billing


@pytest.mark.slow
def test_4_17_a_task_that_is_put_off_keeps_its_error_until_unpause_frees_it(shop, start):
    billing = pausing_all(Billing(shop))
    billing.error = ConnectionError("the mailbox is full")
    task_ids = billing.send(5)
    fleet = start(billing.app)
    fleet.live(130, tick_seconds=10)
    assert sum(task.attempts for task in sent(shop)) == 5 + 2
    assert shop.count_tasks(error="mailbox is full") == 5
    concerns = {concern.kind: concern for concern in shop.overview().attention}
    assert "retrying" not in concerns
    concern = concerns["function_paused"]
    assert concern.count == shop.count_tasks(state="pending")
    assert "mailbox is full" in concern.sentence
    assert len([change for change in shop.explain(task_ids[-1]).timeline if "paused" in (change.reason or "")]) == 1
    billing.error = None
    assert shop.unpause("default")
    fleet.live()
    assert shop.count_tasks(state="pending") <= 1  # The last trial waits for its own backoff.


def test_4_17_tasks_that_are_put_off_do_not_use_up_a_rate(shop, start):
    billing = Billing(shop)
    other = billing.app.task(lambda: None, name="other")
    billing.send(8, is_bad=True, max_attempts=1)
    fleet = start(billing.app)
    shop.limit("default", rate="1/minute")
    fleet.live(20)
    healthy = shop.send(other.message()).task_id
    fleet.live()
    assert shop.task(healthy).state == "done"


@only_sqlite
def test_4_17_a_failure_that_its_task_can_afford_ends_the_pause(shop, start):
    billing = Billing(shop)
    billing.send(5, is_bad=True, max_attempts=1)
    fleet = start(billing.app)
    task_ids = billing.send(8, is_bad=True)
    fleet.live(50)
    assert {shop.task(task_id).attempts for task_id in task_ids} == {0}
    fleet.live(20)
    assert {shop.task(task_id).attempts for task_id in task_ids} == {1}


@both_kinds
def test_4_16_unpause_ends_a_postponement_whose_message_is_not_logged(shop, start, kind, caplog):
    assert not shop.unpause("default")  # An earlier call ends no later pause.
    billing = Billing(shop, kind)
    billing.error = Postponed("key=4711", seconds=600)
    billing.send(3)
    fleet = start(billing.app)
    billing.error = None
    fleet.live(10)
    assert shop.count_tasks(state="done") == 0
    assert "key=4711" in sent(shop)[0].last_error
    assert "Postponed at billing.py" in caplog.text
    assert "4711" not in caplog.text
    assert shop.unpause("default")
    fleet.live()
    assert shop.count_tasks(state="done") == 3


@pytest.mark.slow
@only_sqlite
def test_4_17_the_pause_of_a_program_holds_back_new_tasks(shop, start, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    Billing(shop).send(8)
    start(CommandHandler(shop, ["false"])).live(70)
    assert sum(task.attempts for task in sent(shop)) == 5 + 1


@only_sqlite
@pytest.mark.parametrize("where", [None, "handler", "queue", "defaults"])
def test_4_17_pause_all_holds_back_new_tasks(shop, start, caplog, where):
    def bill(_payload=None):
        raise PermissionError

    app = App(defaults={"pause_all": True} if where == "defaults" else None)
    if where == "handler":
        app.handler("default", pause_all=True, backoff=600)(bill)
    else:
        app.task(bill, backoff=600)
        app.queue("default", pause_all=where == "queue" or None)
    shop.send_all([Message("default", {"recovery:function": "bill"})] * 8)
    start(app).live(70)
    assert sum(task.attempts for task in sent(shop)) == (8 if where is None else 5 + 1)
    assert ("worker pauses" in caplog.text) == (where is not None)


@only_sqlite
def test_4_17_pause_all_also_begins_if_only_retries_are_waiting(shop, start):
    billing = pausing_all(Billing(shop))
    billing.send(20, is_bad=True)
    for claim in shop.claim_batch("earlier worker", 20):
        shop.fail(claim, "refused", delay=0)
    start(billing.app).live(30)
    assert sum(task.attempts for task in sent(shop)) == 20 + 5


@pytest.mark.slow
@only_sqlite
def test_4_17_unpause_reaches_a_worker_with_a_token(remote, queue):  # noqa: F811
    def handler(payload, claim):
        if claim.fence == 1:
            raise Postponed(seconds=3600)

    remote.send("code", {})
    Worker(remote, handler, queues=["code"], report=lambda _: queue.unpause("code")).run(drain=True)
    assert [task.state for task in sent(queue)] == ["done"]


@pytest.mark.slow
@only_sqlite
def test_4_30_tasks_that_are_put_off_do_not_count(command):
    source = "import recovery\nprint('imported')\napp = recovery.App()\napp.task(lambda: 7, name='export')\n"
    (command.folder / "jobs.py").write_text(source)
    for name in ["unknown"] * 4 + ["export"]:
        command.run("send", "--as", "me", "--expires-in", "4s", "--payload", f'{{"recovery:function": "{name}"}}')
    ran = command.run("work", "--app", "jobs:app", "--max-tasks", "2", "--drain")
    assert (ran.out + ran.err).count("imported") == 1


def invoice(billing):
    def handler(payload, claim, task):
        task.once(lambda: billing.bill(claim))
        task.sleep(86_400)

    app = App()
    app.handler("default", pause_all=True)(handler)
    return app


@pytest.mark.slow
def test_4_17_a_workflow_that_passes_a_step_and_waits_breaks_a_run_of_failures(shop, start, caplog):
    billing = Billing(shop)
    for _ in range(6):
        billing.send(is_bad=True)
        billing.send()
    start(invoice(billing)).live()
    assert len(billing.first_started_at) == 12
    assert "in a row" not in caplog.text


@pytest.mark.slow
def test_4_17_a_trial_that_passes_its_step_and_waits_ends_the_pause(shop, start, caplog):
    billing = Billing(shop)
    billing.error = ConnectionError
    billing.send(6)
    fleet = start(invoice(billing))
    billing.error = None
    fleet.live(120)
    billing.send(is_bad=True)
    fleet.live()
    fleet.live(30)
    assert caplog.text.count("in a row") == 1


@pytest.mark.parametrize("has_hook", [False, True])
@pytest.mark.parametrize(("setting", "backoff", "seconds"), [(DEFAULT_BACKOFF, None, 5), (60, None, 60), (60, 40, 40)])
def test_13_12_the_default_backoff_is_at_most_the_interval(open_queue, clock, has_hook, setting, backoff, seconds):
    queue = open_queue(principal="shop", backoff=setting)
    app = App()
    app.task(lambda: 1 / 0, name="poll", every="5s", max_attempts=5, backoff=backoff)
    if has_hook:
        app.on_failure(lambda *_: None)
    worker = Worker(queue, app)
    worker.step()
    clock.advance(5)
    for _ in range(3):
        assert worker.step()
        (task,) = queue.tasks()
        assert task.available_at == clock.advance(seconds)

    direct = queue.send(app.tasks["poll"].using(priority=9).message()).task_id
    worker.step()
    assert queue.task(direct).available_at > clock.now + 5


def test_13_12_a_schedule_that_does_not_wait_for_its_task_keeps_the_default_backoff(open_queue, clock):
    queue = open_queue(principal="shop", backoff=DEFAULT_BACKOFF)
    queue.add_schedule("poll", Message("default", {}), every=5, overlap=True)
    clock.advance(5)
    (ack,) = queue.fire_schedules()
    Worker(queue, lambda _: 1 / 0).step()
    assert queue.task(ack.task_id).available_at > clock.now + 5


def test_13_12_a_hook_does_not_undo_the_limit_before_a_deadline(open_queue, clock):
    queue = open_queue(principal="shop", backoff=DEFAULT_BACKOFF)
    app = App()
    app.task(lambda: 1 / 0, name="poll", every="5s", max_attempts=5, expires_in=30)
    hook_calls = []
    app.on_failure(lambda error, claim: hook_calls.append((type(error), claim.is_final)))
    worker = Worker(queue, app)
    for _ in range(6):
        worker.step()
        clock.advance(5)
    assert [(task.state, task.attempts) for task in queue.tasks()] == [("failed", 5)]
    assert hook_calls == [(ZeroDivisionError, False)] * 4 + [(ZeroDivisionError, True)]


@pytest.mark.slow
def test_13_12_a_function_with_an_interval_runs_as_soon_as_an_outage_ends(shop, clock, start):
    ends_at = clock.now + 90
    succeeded_at = []
    app = App()

    @app.task(every="5s")
    def poll():
        if clock.now < ends_at:
            raise ConnectionError
        succeeded_at.append(clock.now)

    start(app).live(100)
    assert shop.counts().ended["failed"] >= 5
    assert succeeded_at[0] <= ends_at + 5


def test_13_12_a_stored_schedule_limits_the_backoff_of_a_worker_with_a_token(shop, clock, remote):  # noqa: F811
    shop.add_schedule("poll", Message("default", {}), every=5)
    clock.advance(5)
    (ack,) = shop.fire_schedules()
    assert Worker(remote, lambda _: 1 / 0).step()
    assert shop.task(ack.task_id).available_at == clock.now + 5
