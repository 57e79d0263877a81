"""A pause holds back retries, and never a first attempt (clause 4.17)."""

import random
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from recovery import App, Message, Postponed, Retry
from recovery.agents.command import CommandHandler
from recovery.storage.settings import DEFAULT_BACKOFF
from recovery.testing import sent
from recovery.worker import Worker
from recovery.worker.execution.pauses import FailureRecord
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.databases import only_sqlite
from tests.plugins.seeds import new_seeds
from tests.worker.execution.billing import TICK_SECONDS, Billing, Fleet
from tests.worker.execution.billing import shop as shop


@pytest.fixture
def start(shop, clock, monkeypatch):
    with ExitStack() as stack:

        def start(handler, count=1):
            workers = [Worker(shop, handler, owner=f"w{number}") for number in range(count)]
            return stack.enter_context(Fleet(clock, workers, monkeypatch).running())

        yield start


both_kinds = pytest.mark.parametrize("kind", ["function", "handler"])


@pytest.mark.slow
@both_kinds
@pytest.mark.parametrize(("seed", "rounds"), [(0, 1), *new_seeds(1, 4)])
@pytest.mark.parametrize("workers", [1, 3])
def test_4_17_runs_of_bad_records_and_outages(shop, clock, start, kind, workers, seed, rounds):
    chance = random.Random(f"{seed} {kind} {workers}")
    billing = Billing(shop, kind, slots=chance.choice([1, 4]))
    fleet = start(billing.app, workers)
    for _ in range(rounds):
        healthy = []
        for _ in range(3):
            billing.send(chance.randint(1, 12), is_bad=True)
            fleet.live(chance.choice([0, 20, 100]))
            healthy += billing.send(chance.randint(1, 3))
            fleet.live()
        assert {shop.task(task_id).state for task_id in healthy} == {"done"}
        while shop.has_open():
            billing.send()
            fleet.live(20)
        for _ in range(workers):  # A bad record may have failed last, and only a success ends its pause.
            billing.send()
            fleet.live()

        fleet.live(600, tick_seconds=600)  # The workers forget the bad records.
        billing.error = ConnectionError
        minutes = chance.randint(3, 6)
        in_outage = billing.send(chance.randint(30, 40))
        for _ in range(minutes):
            in_outage += billing.send(chance.randint(0, 4))
            fleet.live(60)
        until_paused = (workers - 1) * 12  # Each other worker needs five different failures, in up to four slots.
        assert sum(shop.task(task_id).attempts - 1 for task_id in in_outage) <= workers * minutes + until_paused
        billing.error = None
        fleet.live(60 + 4 * TICK_SECONDS)
        assert not shop.has_open()
    assert max(billing.first_started_at[task.task_id] - task.received_at for task in sent(shop)) <= TICK_SECONDS


@pytest.mark.slow
@both_kinds
def test_4_17_a_retry_that_is_put_off_keeps_its_error_until_unpause_frees_it(shop, start, kind):
    billing = Billing(shop, kind)
    billing.error = ConnectionError("the mailbox is full")
    task_ids = billing.send(8)
    fleet = start(billing.app)
    fleet.live(130)
    assert sum(task.attempts for task in sent(shop)) == 8 + 2
    assert shop.count_tasks(error="mailbox is full") == 8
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
def test_4_17_one_success_in_an_outage_does_not_use_up_the_retries(shop, start):
    billing = Billing(shop)
    billing.send(is_bad=True, max_attempts=1)
    billing.send()
    for tenant in range(20):
        billing.send(is_bad=True, key=str(tenant))
    billing.send()
    start(billing.app).live(60)
    assert sum(task.attempts for task in sent(shop)) == 23 + 5


@only_sqlite
def test_4_17_a_task_with_attempts_to_spare_is_the_trial_before_one_without(shop, start):
    app = App()
    charge = app.task(lambda: 1 / 0, name="charge", backoff=10, max_attempts=3)
    first = shop.send(charge.message()).task_id
    fleet = start(app)
    fleet.live(12, tick_seconds=1)
    assert shop.task(first).attempts == 2
    others = shop.send_all(charge.message() for _ in range(10))
    fleet.live(70, tick_seconds=1)
    assert shop.task(first).state == "pending"
    assert sum(shop.task(ack.task_id).attempts for ack in others) == 11


@only_sqlite
def test_4_17_a_retry_with_another_error_does_not_wait_behind_bad_records(shop, start):
    billing = Billing(shop)
    billing.send(8, is_bad=True)
    fleet = start(billing.app)
    billing.error = ConnectionError
    (healthy,) = billing.send()
    fleet.live()
    billing.error = None
    fleet.live(20)
    assert shop.task(healthy).state == "done"


@pytest.mark.slow
@only_sqlite
def test_4_17_after_unpause_all_retries_run_even_if_they_fail(shop, start):
    billing = Billing(shop)
    billing.send(12, is_bad=True)
    fleet = start(billing.app)
    fleet.live(20)
    shop.unpause("default")
    fleet.live()
    assert {task.attempts for task in sent(shop)} == {2}


@pytest.mark.slow
def test_4_17_unpausing_a_mended_function_does_not_use_up_anothers_retries(shop, start):
    billing = Billing(shop)
    templates = {}
    mail = billing.app.task(lambda: templates["welcome"], name="mail", backoff=15)
    billing.send(20, is_bad=True)
    shop.send_all(mail.message() for _ in range(8))
    fleet = start(billing.app)
    fleet.live(20)
    templates["welcome"] = "Hello"
    shop.unpause("default")
    fleet.live(20)
    assert shop.count_tasks(state="done") == 8
    assert sum(task.attempts for task in shop.tasks(function="bill")) == 20 + 5


@pytest.mark.slow
@only_sqlite
def test_4_17_the_next_trial_of_a_large_pause_is_within_a_minute(shop, start, monkeypatch):
    monkeypatch.setattr("recovery.worker.execution.pauses.SPACING_SECONDS_MIN", 2)  # As if claims were slow.
    billing = Billing(shop)
    billing.send(60, is_bad=True)
    start(billing.app).live(80)
    (pause,) = [concern for concern in shop.overview().attention if concern.kind == "function_paused"]
    assert "next trial in 40 s" in pause.sentence


@pytest.mark.slow
def test_4_17_a_success_frees_retries_that_were_put_off_for_long(shop, start, monkeypatch):
    monkeypatch.setattr("recovery.worker.execution.pauses.SPACING_SECONDS_MIN", 2)  # As if claims were slow.
    billing = Billing(shop)
    billing.error = ConnectionError
    billing.send(40)
    fleet = start(billing.app)
    fleet.live(20)
    billing.error = None
    fleet.live(50)
    assert not shop.has_open()


def count_put_off(queue):
    return sum(task.fence - task.attempts for task in sent(queue))


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 4])
def test_4_17_a_trial_claims_few_of_many_paused_retries_and_its_success_frees_all(shop, start, slots):
    billing = Billing(shop, slots=slots)
    billing.error = ConnectionError
    billing.send(150)
    fleet = start(billing.app)
    fleet.live(20)
    fleet.live(600, tick_seconds=10)
    assert count_put_off(shop) <= 150 + 10 * 40
    assert sum(task.attempts - 1 for task in sent(shop)) in (9, 10)
    assert shop.count_tasks(state="failed") == 0
    billing.error = None
    fleet.live(80)
    assert shop.count_tasks(state="done") == 150


def test_4_17_a_new_worker_frees_the_retries_that_an_earlier_one_has_put_off(shop, start, clock):
    billing = Billing(shop)
    billing.error = ConnectionError
    billing.send(26)
    with pytest.MonkeyPatch.context() as patches, Fleet(clock, [Worker(shop, billing.app)], patches).running() as fleet:
        fleet.live(20, tick_seconds=20)
    assert max(task.available_at for task in sent(shop)) > clock.now + 300
    billing.error = None
    start(billing.app).live(60, tick_seconds=20)
    assert shop.count_tasks(state="done") == 26


def test_4_17_a_worker_frees_the_retries_of_another_again_after_a_minute():
    """In a rolling deploy, the old worker may put off again what the new one has just freed."""
    was_put_off = SimpleNamespace(attempt=2, fence=3)
    record = FailureRecord()
    assert [record.free_after(was_put_off, now) for now in (0, 30, 60)] == [True, False, True]


@pytest.mark.slow
@only_sqlite
def test_4_17_a_large_pause_lets_no_retry_expire_even_if_its_worker_is_late(open_queue, clock, monkeypatch):
    shop = open_queue(principal="shop", lease_seconds=60)
    billing = Billing(shop)
    billing.send(60, is_bad=True, expires_in=4_000)
    for claim in shop.claim_batch("earlier worker", 60):
        shop.fail(claim, "refused", delay=0)
    clock.advance(3_400)
    with Fleet(clock, [Worker(shop, billing.app)], monkeypatch).running() as fleet:
        fleet.live(610)
    assert {task.state for task in sent(shop)} == {"failed"}


@pytest.mark.release(part="soaks")
@pytest.mark.timeout(1_200)
@only_sqlite
def test_4_17_with_the_defaults_an_outage_of_eight_hours_fails_no_task(shop, start):
    app = App()
    provider = {}
    charge = app.task(lambda: provider["answer"], name="charge")
    fleet = start(app)
    for _ in range(8 * 60):
        shop.send_all(charge.message() for _ in range(10))
        fleet.live(60, tick_seconds=20)
    assert count_put_off(shop) <= 15 * 4_800
    provider["answer"] = "paid"
    fleet.live(120)
    fleet.live(4 * 3_600, tick_seconds=600)  # The last trials wait for their own backoff.
    assert shop.count_tasks(state="done") == 4_800


@pytest.mark.slow
@only_sqlite
def test_4_17_an_outage_may_change_its_error(shop, start, monkeypatch):
    monkeypatch.setattr("recovery.worker.execution.pauses.SPACING_SECONDS_MIN", 2)  # Some are due after the trial.
    billing = Billing(shop)
    billing.error = ConnectionError
    billing.send(8)
    fleet = start(billing.app)
    billing.error = TimeoutError
    fleet.live(100)
    assert sum(task.attempts for task in sent(shop)) == 8 + 1


@only_sqlite
def test_4_17_an_outage_may_have_two_errors(shop, start):
    def handler(payload):
        raise (ConnectionError, TimeoutError)[payload["n"] % 2]

    for number in range(12):
        shop.send("default", {"n": number})
    start(handler).live(30)
    assert sum(task.attempts for task in sent(shop)) == 12 + 1


@only_sqlite
def test_4_17_a_new_workflow_that_only_waits_ends_no_pause(shop, start):
    def handler(payload, task):
        task.sleep(1)
        raise ConnectionError

    Billing(shop).send(8)
    fleet = start(handler)
    for _ in range(6):
        fleet.live()
        shop.send("default", {})
    assert max(task.attempts for task in sent(shop)) == 1


def test_4_17_retries_that_are_put_off_do_not_use_up_a_rate(shop, start):
    billing = Billing(shop)
    billing.send(8, is_bad=True)
    fleet = start(billing.app)
    shop.limit("default", rate="1/minute")
    fleet.live(20)
    (healthy,) = billing.send()
    fleet.live()
    assert shop.task(healthy).state == "done"


@pytest.mark.slow
@only_sqlite
def test_4_17_a_pause_lets_no_retry_expire(shop, start):
    billing = Billing(shop)
    billing.send(8, is_bad=True, expires_in=200)
    start(billing.app).live(210)
    assert {task.state for task in sent(shop)} == {"failed"}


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
    assert ("--pause-all" in caplog.text) == (where is None)


@only_sqlite
def test_4_17_pause_all_also_begins_if_only_retries_are_waiting(shop, start):
    billing = Billing(shop)
    billing.app.queue("default", pause_all=True)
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

    return handler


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


def sending_reports(shop, count, max_attempts, is_ready):
    """Send tasks that raise `Retry(2)` until `is_ready(claim)`, and return their App."""
    app = App()

    @app.task(claim=True, max_attempts=max_attempts)
    def report(claim):
        if not is_ready(claim):
            raise Retry(2)

    shop.send_all([report.message() for _ in range(count)])
    return app


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 3])
@pytest.mark.parametrize(("max_attempts", "seconds"), [(4, 6), (3, 70)])
def test_4_17_a_named_time_wins_over_a_pause(shop, start, workers, max_attempts, seconds):
    ran = []

    def is_third_run(claim):
        ran.append(claim.task_id)
        return ran.count(claim.task_id) == 3

    start(sending_reports(shop, 20, max_attempts, is_third_run), workers).live(seconds, tick_seconds=2)
    assert shop.counts().ended["done"] == 20


@pytest.mark.slow
@pytest.mark.parametrize("max_attempts", [3, 5])
@pytest.mark.parametrize("restarts", [False, True])
def test_4_17_an_outage_fails_no_task_that_names_its_times(shop, clock, monkeypatch, restarts, max_attempts):
    ends_at = clock.now + 300
    app = sending_reports(shop, 20, max_attempts, lambda claim: clock.now >= ends_at)
    hook_calls = []
    app.on_failure(lambda error, claim: hook_calls.append((type(error), claim.is_last_attempt)))
    for seconds in (50, 330) if restarts else (380,):
        with monkeypatch.context() as patch, Fleet(clock, [Worker(shop, app)], patch).running() as fleet:
            fleet.live(seconds, tick_seconds=10)
    assert (shop.counts().ended["failed"], shop.counts().ended["done"]) == (0, 20)
    assert set(hook_calls) == {(Retry, False)}


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize(("count", "attempts"), [(1, [1, 2, 3]), (5, [1, 2, 2, 3])])
def test_4_17_tasks_that_always_name_a_time_have_their_last_attempt_once(shop, start, count, attempts):
    ran = []
    start(sending_reports(shop, count, 3, lambda claim: ran.append(claim.attempt))).live(900, tick_seconds=20)
    assert shop.counts().ended["failed"] == count
    assert sorted(ran) == sorted(attempts * count)


@only_sqlite
def test_4_17_a_named_time_does_not_free_other_retries_or_end_a_pause_of_all(shop, start):
    billing = Billing(shop)
    billing.error = ConnectionError()
    plain = billing.send(6, max_attempts=5)
    fleet = start(billing.app)
    billing.error = Retry(2)
    (named,) = billing.send(max_attempts=5)
    fleet.live(30)
    assert [shop.task(task_id).attempts for task_id in (*plain, named)] == [1] * 6 + [3]

    billing.error = Retry(10)
    (held,) = billing.send(max_attempts=5)
    fleet.live()
    billing.send(max_attempts=1)
    fleet.live(20)
    assert shop.task(held).attempts == 1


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


@only_sqlite
def test_13_12_a_pause_holds_back_the_tasks_that_others_send_to_a_function_with_an_interval(shop, start):
    app = App()
    sync = app.task(lambda: 1 / 0, name="sync", every="1h")
    shop.send_all([sync.message() for _ in range(10)])
    start(app).live(30)
    assert [task.attempts for task in shop.tasks()] == [1] * 10


@pytest.mark.slow
def test_13_12_a_pause_does_not_hold_back_a_function_with_an_interval(shop, clock, start):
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
