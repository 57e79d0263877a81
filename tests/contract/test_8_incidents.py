"""An operator finds the cause of failures, of a backlog and of a hanging task (8.2, 8.14, 8.18 to 8.20)."""

import json
import re
import shlex
import time

import pytest
import sqlalchemy as sa
from typer.testing import CliRunner

from recovery import (
    App,
    CallFailed,
    InvalidEnvelope,
    ManualClock,
    Message,
    Queue,
    QueueFlow,
    TaskRepository,
    Unauthorized,
    WorkerSlots,
)
from recovery.cli.app import app as command_line
from recovery.handlers import Failed, Permanent, Retry
from recovery.http.views.links import query_of_concern
from recovery.model.exchange import Action, Declined, Exchange, Update
from recovery.model.failures import cause_of
from recovery.model.logs import Log
from recovery.operations import failure_groups, workload_statistics
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.plugins.service import ApiInThread

pytestmark = pytest.mark.long_module
MISSING = "KeyError: 'vat-{}' (at billing.py:12)"
REFUSED = 'ConnectionError: "tax" <b>refused</b> (at billing.py:12)'


@pytest.fixture
def clock():
    return ManualClock(time.time() - 1_000)


@pytest.fixture
def queue(database_url, clock):
    with Queue.open(database_url, principal="shop", clock=clock, lease_seconds=3_600) as opened:
        yield opened


@pytest.fixture
def run(database_url):
    def run(line):
        ran = CliRunner(env={"RECOVERY_URL": database_url}).invoke(command_line, shlex.split(line)[1:])
        assert ran.exit_code == 0, ran.output
        return ran.output

    return run


def send(queue, count, function="invoice", to="default", **options):
    payloads = ({"order": number} | ({"recovery:function": function} if function else {}) for number in range(count))
    return queue.send_all([Message(to, payload, **options) for payload in payloads])


def fail(queue, clock, count, error, function="invoice", to="default"):
    send(queue, count, function, to)
    for number, claim in enumerate(queue.claim_batch("w", count, [to])):
        clock.advance(1)
        queue.fail(claim, error.format(number), retryable=False)


def finish(queue, clock, count, seconds=0.0):
    claims = queue.claim_batch("w", count)
    clock.advance(seconds)
    queue.finish_batch([(claim, None) for claim in claims])


def concerns(queue):
    queue.note_worker("w", slots=[WorkerSlots(("default",), 2)])
    return {concern.kind: concern for concern in queue.overview().attention}


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        ("KeyError: 'a (at b.py:1)' (at shop.py:12) The code has changed.", "KeyError at shop.py:12"),
        ("TimeoutError (at shop.py:3)", "TimeoutError at shop.py:3"),
        ("exit code 65: no such order", "exit code 65"),
        ("first line\nsecond line", "first line"),
        (" \n", "(no message)"),
        ("x" * 500, "x" * 100),
    ],
)
def test_8_19_the_cause_of_an_error(error, cause):
    assert cause_of(error) == cause


@pytest.mark.slow
def test_8_19_the_largest_group_comes_first_and_its_command_retries_only_it(queue, clock, run):
    began = queue.overview().as_of
    fail(queue, clock, 5, MISSING)
    fail(queue, clock, 3, MISSING, "refund")
    fail(queue, clock, 2, REFUSED)
    fail(queue, clock, 1, "", None, "mail")
    concern = concerns(queue)["failed"]
    assert concern.sentence == f"11 failed in the last 24 hours, 5 of them with errors such as: {MISSING.format(4)}"
    assert [(group.count, group.function, group.queue, group.cause) for group in concern.groups] == [
        (5, "invoice", None, "KeyError at billing.py:12"),
        (3, "refund", None, "KeyError at billing.py:12"),
        (2, "invoice", None, "ConnectionError at billing.py:12"),
        (1, None, "mail", "(no message)"),
    ]
    assert (concern.groups[0].first_at, concern.groups[0].last_at) == pytest.approx((began + 1, began + 5), abs=0.01)
    assert concern.groups[0].retry_command in run("recovery status")
    for group in concern.groups:
        assert run(group.list_command).count(" failed ") == group.count
        assert run(group.retry_command).count("retried ") == group.count
    assert "failed" not in concerns(queue)


@pytest.mark.parametrize("state", ["failed", "retrying"])
def test_8_19_different_errors_from_one_line_are_counted_apart(queue, clock, run, state):
    send(queue, 10)
    for number, claim in enumerate(queue.claim_batch("w", 10)):
        error = f"HTTPError: status {(401, 503)[number % 2]} (at hooks.py:9)"
        queue.fail(claim, error, retryable=state == "retrying", delay=3_600)
    (group,) = concerns(queue)[state].groups
    assert sorted((text.count, text.error[18:21]) for text in group.texts) == [(5, "401"), (5, "503")]
    assert re.findall(r"(\d+) with HTTPError: status", run("recovery status")) == ["5", "5"]


@pytest.mark.slow
def test_8_19_the_command_of_waiting_retries_runs_just_those(queue, clock, run):
    for function in ("invoice", "refund"):
        send(queue, 2, function)
        for claim in queue.claim_batch("w", 2):
            queue.fail(claim, REFUSED, delay=3_600)
    send(queue, 1, delay=3_600)
    concern = concerns(queue)["retrying"]
    assert concern.groups[0].texts == ()
    status = run("recovery status")
    for command in (concern.groups[0].retry_command, *concern.other_commands):
        assert command in status
        run(command)
        clock.advance(1_500)  # The command has the real time.
        assert len(queue.claim_batch("w", 9)) == 2


@pytest.mark.slow
@pytest.mark.parametrize("is_call", [False, True])
def test_8_14_status_names_a_key_whose_task_keeps_failing_and_its_commands_work(queue, clock, run, is_call):
    app = App()
    charge = app.task(lambda: 1 / 0, name="charge", backoff=3_600)
    order = app.task(lambda task: task.call(charge.message()), name="order", steps=True)
    refund = app.task(lambda: None, name="refund", key="order 7")
    queue.send((order if is_call else charge).using(key="order 7").message())
    queue.send_all([refund.message(), refund.message(), charge.using(key="alone").message()])
    run_claimable(queue, app)
    assert "key_held" not in concerns(queue)
    clock.advance(3_600)
    run_claimable(queue, app)
    (concern,) = (each for each in queue.overview().attention if each.kind == "key_held")
    assert (concern.count, "'order 7'" in concern.sentence) == (2, True)
    cancel, list_blocked = concern.other_commands
    assert all(command in run("recovery status") for command in (concern.command, cancel, list_blocked))
    assert run(list_blocked).count("blocked") == 2
    run(concern.command)
    assert len(run_claimable(queue, app)) == 1
    run(cancel)
    clock.advance(1)
    run_claimable(queue, app)
    assert queue.count_tasks(state="done", function="refund") == 2


def test_8_19_groups_from_a_sample_say_so(queue, clock, monkeypatch):
    monkeypatch.setattr(failure_groups, "EXACT_FAILURES", 10)
    monkeypatch.setattr(failure_groups, "SAMPLES", 10)
    fail(queue, clock, 24, MISSING)
    fail(queue, clock, 6, REFUSED)
    concern = concerns(queue)["failed"]
    assert [group.count for group in concern.groups] == pytest.approx([24, 6], abs=3)
    assert all(group.is_estimate for group in concern.groups)
    assert "30 failed in the last 24 hours, about 2" in concern.sentence


def test_8_2_filters_by_error_and_their_counts(queue, clock):
    fail(queue, clock, 3, MISSING)
    fail(queue, clock, 2, REFUSED, "refund")
    send(queue, 2, None)
    queue.finish(queue.claim("w"), "KeyError in a result")
    queue.fail(queue.claim("w"), "KEYERROR: once", delay=60)
    expected = [
        ({"error": "keyerror"}, 4),
        ({"error": '"tax" <b>'}, 2),
        ({"error": "vat-.*"}, 0),
        ({"cause": "KeyError at billing.py:12"}, 3),
        ({"cause": "KeyError"}, 0),
        ({"cause": "KEYERROR", "state": "retrying"}, 1),
        ({"text": "REFUND"}, 2),
        ({"text": "refund()"}, 2),
        ({"text": "()"}, 0),
        ({"text": queue.tasks()[0].task_id[:12]}, 1),
        ({"text": "vat-1"}, 1),
        ({"text": "order"}, 0),
        ({"search": "refund"}, 0),
        ({}, 7),
    ]
    for criteria, count in expected:
        assert (len(queue.tasks(**criteria)), queue.count_tasks(**criteria)) == (count, count), criteria
    queue.retry(queue.tasks(state="failed")[0].task_id)
    assert [queue.count_tasks(state="failed", with_retried=flag) for flag in (True, False)] == [5, 4]
    with pytest.raises(InvalidEnvelope, match="error must be one line"):
        queue.tasks(error="two\nlines")


def test_8_2_a_list_has_arguments_and_says_how_many_match(queue, clock, run, monkeypatch):
    fail(queue, clock, 5, MISSING)
    listed = run("recovery list --error vat --limit 2")
    assert all(text in listed for text in ("invoice(order=4)", "invoice(order=3)", "5 tasks match."))
    monkeypatch.setattr("recovery.repositories.sql.tasks.lists.COUNTED_MAX", 2)
    assert queue.count_tasks() == queue.count_tasks(cause="KeyError at billing.py:12") == 3


@pytest.mark.slow
def test_8_20_tracebacks_and_errors_are_for_those_who_may_read_the_payload(database_url, monkeypatch):
    app = App()

    @app.task(max_attempts=2, backoff=0, reply_to="bob")
    def invoice(card):
        raise KeyError(f"<script>{card}")

    with Queue.open(database_url, principal="shop") as queue, ApiInThread(database_url) as api:
        task_id = queue.send_all([invoice.message("<i>47110815")])[0].task_id
        run_claimable(queue, app)
        first, second = queue.explain(task_id).tracebacks
        assert (first.attempt, second.attempt) == (1, 2)
        assert "in invoice" in second.text
        assert "47110815" not in second.text + str(queue.explain(task_id).task)
        tokens = {name: queue.create_token(name, operates=name == "ann") for name in ("ann", "shop", "bob")}
        for name, token in tokens.items():
            may_read = name != "bob"
            pages = [
                api.page(path, Cookie=f"recovery={token}")[1] for path in (f"/tasks/{task_id}", "/tasks?text=invo")
            ]
            assert ("in invoice" in pages[0]) == may_read
            assert ("card=" in pages[0]) == may_read
            assert ("card=" in pages[1]) == may_read
            assert not any(tag in "".join(pages) for tag in ("<i>", "<script>"))
            monkeypatch.setenv("RECOVERY_TOKEN", token)
            with Queue.open(api.url) as remote:
                assert len(remote.explain(task_id).tracebacks) == 2 * may_read
                for criteria in ({"error": "47110815"}, {"text": "invoice"}):
                    assert len(remote.tasks(root=task_id, **criteria)) == remote.count_tasks(**criteria) == may_read
                if name == "ann":
                    assert remote.overview().attention[0].groups == queue.overview().attention[0].groups
                    assert remote.workload().functions == queue.workload().functions
                else:
                    with pytest.raises(Unauthorized):
                        remote.overview()


def test_8_18_the_workload(queue, clock):
    send(queue, 20)
    finish(queue, clock, 10, 1)
    clock.advance(120)
    finish(queue, clock, 1, 5)
    queue.fail(queue.claim("w"), "broke", retryable=False)
    send(queue, 3, None)
    queue.emit("paid", to="default")
    queue.claim("w")
    queue.note_worker("w", ["default", "mail"], slots=[WorkerSlots(("default", "mail"), 4)])
    current = queue.workload()
    assert current.queues == (QueueFlow("default", 3, 2, 4, 1), QueueFlow("mail", 0, 0, 4, 1))
    (stats,) = current.functions
    assert (stats.function, stats.done, stats.failed, stats.is_estimate) == ("invoice", 11, 1, False)
    assert (stats.median_seconds, stats.p95_seconds) == pytest.approx((1, 5), abs=0.01)
    queue.note_worker("of an earlier release")
    assert queue.workload().queues[0].slots is None


def test_8_18_the_endings_at_the_start_of_a_long_backlog_are_exact(queue, clock, monkeypatch):
    monkeypatch.setattr(workload_statistics, "EXACT_TASKS", 20)
    send(queue, 300)
    clock.advance(120)
    finish(queue, clock, 5)
    queue.claim("w")
    assert queue.workload().queues == (QueueFlow("default", 0, 5),)


@pytest.mark.parametrize(("function", "option"), [("invoice", "--app"), (None, "--handler")])
def test_8_14_the_suggested_worker_fits_the_waiting_tasks(queue, function, option):
    send(queue, 1, function)
    (concern,) = queue.overview().attention
    assert concern.kind == "no_worker"
    assert option in concern.command


@pytest.mark.slow
def test_8_14_a_queue_that_keeps_falling_behind(queue, clock):
    for _ in range(10):
        send(queue, 10)
        finish(queue, clock, 2, 30)
    queue.claim_batch("w", 2)
    concern = concerns(queue)["falling_behind"]
    assert (concern.count, concern.queue) == (78, "default")
    assert "2 of 2 slots are busy" in concern.sentence
    assert "--slots" in concern.command
    assert queue.explain(queue.tasks()[0].task_id).next.endswith("but 2 of 2 slots are busy")
    finish(queue, clock, 40, 1)  # Workers were added.
    assert not concerns(queue)


@pytest.mark.slow
@pytest.mark.parametrize(("expires_in", "expiring"), [(3_600, None), (600, 60)])
def test_8_14_a_burst_needs_attention_only_if_it_does_not_drain_in_time(queue, clock, expires_in, expiring):
    send(queue, 100, expires_in=expires_in)
    for _ in range(10):
        finish(queue, clock, 2, 30)
    counts = {kind: concern.count for kind, concern in concerns(queue).items()}
    assert counts == ({"will_expire": pytest.approx(expiring, abs=6)} if expiring else {})


@pytest.mark.slow
def test_8_14_a_limit_that_is_too_low_for_the_deadlines(queue, clock):
    queue.limit("default", rate="1/minute")
    send(queue, 100, expires_in=600)
    finish(queue, clock, 1)
    concern = concerns(queue)["will_expire"]
    assert (concern.count, concern.command) == (pytest.approx(89, abs=1), "recovery limit default")
    assert concern.sentence.endswith("The queue is limited to 1/minute")


@pytest.mark.slow
def test_8_14_a_task_that_runs_far_longer_than_usual(queue, clock, run):
    send(queue, 6)
    finish(queue, clock, 5, 2)
    hanging = queue.claim("w")
    send(queue, 1, "never_seen")
    queue.claim("w")
    clock.advance(59)
    assert not concerns(queue)
    clock.advance(481)
    concern = concerns(queue)["running_long"]
    assert (concern.sentence, concern.task_ids) == (
        "1 running for 9 min, but invoice() usually takes 2.0 s",
        (hanging.task_id,),
    )
    story = queue.explain(hanging.task_id)
    assert "expires" not in story.work
    assert story.next.endswith(f"recovery cancel {hanging.task_id[:12]}")
    assert "(running for " in run("recovery list --state running")
    queue.cancel(hanging.task_id, "ann")
    assert not concerns(queue)
    assert queue.task(hanging.task_id).reason == "cancelled by scheduler"
    assert queue.explain(hanging.task_id).ending == "cancelled by 'ann'"
    assert "scheduler" not in run("recovery list") + run(f"recovery show {hanging.task_id}")


@pytest.mark.slow
def test_8_14_events_and_their_waits_are_no_tasks_for_people(queue, run):
    def order(_payload, task):
        for _ in range(2):
            task.wait_for("paid", sender="shop")

    send(queue, 3, None)
    run_claimable(queue, order)
    assert [(status.suspended, status.blocked, status.event_waits) for status in queue.queues()] == [(3, 3, 3)]
    assert "BLOCKED" not in run("recovery status")
    queue.emit("paid", to="default")
    assert not concerns(queue)
    run_claimable(queue, order)
    assert [(status.ended, status.events) for status in queue.queues()] == [(4, 1)]
    assert ["default", "0", "0", "0", "3"] in map(str.split, run("recovery status").splitlines())
    concern = concerns(queue)["event_repeated"]
    assert concern.count == 3
    assert "the same event" in run(concern.command)


@pytest.mark.slow
def test_8_19_a_sample_is_fair_to_each_of_three_tasks_of_an_order(queue, monkeypatch):
    monkeypatch.setattr(failure_groups, "EXACT_FAILURES", 100)
    monkeypatch.setattr(failure_groups, "SAMPLES", 100)
    names = ["charge", "ship", "mail"]
    queue.send_all([Message(name, {"order": order}) for order in range(100) for name in names])
    with queue.engine.begin() as connection:
        tasks = TaskRepository(connection, queue.settings)
        for claim in tasks.claim_batch("w", 300, names):
            tasks.fail(claim, "broken", retryable=False)
    counts = {group.queue: group.count for group in concerns(queue)["failed"].groups}
    assert counts == pytest.approx(dict.fromkeys(names, 100), abs=15)


@pytest.mark.slow
def test_8_18_duplicates_do_not_change_the_counts(queue, monkeypatch):
    monkeypatch.setattr(workload_statistics, "EXACT_TASKS", 120)
    feed = [Message("feed", {}, message_id=f"item {number}") for number in range(100)]
    for _ in range(20):
        queue.send_all(feed)
        queue.send("mail", {})
    assert queue.workload().queues == (QueueFlow("feed", 100, 0), QueueFlow("mail", 20, 0))
    monkeypatch.setattr(workload_statistics, "EXACT_TASKS", 5)
    feed_flow, mail_flow = queue.workload().queues
    assert feed_flow.is_estimate
    assert mail_flow.arrived == pytest.approx(20, abs=8)


@pytest.mark.slow
def test_8_19_retry_and_failed_are_grouped_by_their_line_and_long_errors_keep_theirs(database_url, run, monkeypatch):
    app = App()

    @app.task(max_attempts=1)
    def charge(order):
        if order < 4:
            raise Failed(f"order {order} was refused")
        if order < 7:
            raise Retry(1, f"order {order} is locked")
        if order == 9:
            raise Retry(1) from KeyError(order)
        raise RuntimeError("<p>Bad gateway</p>" * (order - 7) * 500)

    with Queue.open(database_url, principal="shop") as queue, ApiInThread(database_url) as api:
        first, *_ = queue.send_all([charge.message(order) for order in range(10)])
        monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("worker", works_on=["default"]))
        with Queue.open(api.url) as remote:
            Worker(remote, app).run(drain=True)
        groups = concerns(queue)["failed"].groups
        kinds = [(group.count, group.cause.partition(" at test_8_incidents.py:")[0]) for group in groups]
        assert kinds == [(4, "Failed"), (3, "Retry"), (2, "RuntimeError"), (1, "KeyError")]
        assert queue.task(first.task_id).reason == "order 0 was refused"
        for group in groups:
            assert queue.count_tasks(cause=group.cause) == group.count
            assert run(group.retry_command).count("retried ") == group.count


@pytest.mark.slow
def test_8_19_a_step_does_not_inherit_the_cause_of_an_earlier_retry(queue, clock):
    def fulfil(_payload, claim, task):
        if claim.fence == first_fence:
            raise Retry(1)
        task.sleep(1)
        try:
            return {}["vat"]
        except KeyError as error:
            raise Permanent from error

    send(queue, 1, None)
    claim = queue.claim("w")
    first_fence = claim.fence + 1
    queue.release(claim)
    for _ in range(3):
        run_claimable(queue, fulfil)
        clock.advance(5)
    (group,) = concerns(queue)["failed"].groups
    assert group.cause.startswith("Permanent at")


@pytest.mark.slow
def test_8_19_each_constraint_and_each_wrapped_error_has_its_own_group(queue):
    def store(payload):
        with queue.engine.begin() as connection:
            connection.exec_driver_sql("CREATE TEMPORARY TABLE cards (number int UNIQUE CHECK (number > 0))")
            try:
                connection.exec_driver_sql(f"INSERT INTO cards VALUES (1), ({1 // (payload['order'] % 3)})")
            except ZeroDivisionError as error:
                raise Failed("no card") from error

    send(queue, 5, None, max_attempts=1)
    run_claimable(queue, store)
    groups = concerns(queue)["failed"].groups
    assert sorted(group.count for group in groups) == [1, 2, 2]
    for group in groups:
        assert queue.count_tasks(cause=group.cause) == group.count


@pytest.mark.slow
@pytest.mark.parametrize(("backlog", "arrivals", "kinds"), [(100, 1, []), (0, 6, ["falling_behind"])])
def test_8_14_a_slow_queue_beside_a_busy_one(queue, clock, monkeypatch, backlog, arrivals, kinds):
    monkeypatch.setattr(workload_statistics, "EXACT_TASKS", 20)
    send(queue, backlog)
    for tick in range(20):
        send(queue, arrivals)
        finish(queue, clock, 2, 30)
        send(queue, 80, to="mail")
        queue.finish_batch([(claim, None) for claim in queue.claim_batch("w", 80, ["mail"])])
        if tick >= 15:
            attention = concerns(queue)
            assert list(attention) == kinds
            for concern in attention.values():
                start_rate = float(re.search(r"and ([\d.]+) start a minute", concern.sentence)[1])
                assert start_rate == pytest.approx(4, abs=1)


@pytest.mark.slow
def test_8_19_tasks_that_fail_together_and_their_workflows_keep_their_causes(database_url):
    app = App()

    @app.task(max_attempts=1)
    def charge(order):
        if order % 4:
            raise Failed(f"order {order} was refused")
        raise KeyError(order)

    @app.task(steps=True)
    def checkout(task, order):
        try:
            task.call(charge.message(order))
        except CallFailed as error:
            if order % 2:
                raise
            raise Failed(f"order {order} was not shipped") from error

    with Queue.open(database_url, principal="shop") as queue:
        queue.send_all([function.message(order) for function in (charge, checkout) for order in range(12)])
        Worker(queue, app, slots=8, pause_after=0).run(drain=True)
        assert sorted(group.count for group in concerns(queue)["failed"].groups) == [3, 3, 9, 9]


@pytest.mark.slow
@pytest.mark.parametrize("key_count", [1_000, 80, 6])
def test_8_14_keys_share_the_slots_when_a_batch_expires(queue, clock, key_count):
    queue.send_all([Message("default", {}, key=f"k{order % key_count}", expires_in=1_800) for order in range(240)])
    for _ in range(10):
        finish(queue, clock, 5, 60)
    assert concerns(queue)["will_expire"].count == pytest.approx(90, rel=0.2)


@pytest.mark.slow
def test_8_14_expired_tasks_are_no_starts(queue, clock):
    for _ in range(24):
        send(queue, 12, expires_in=600)
        finish(queue, clock, 4, 60)
    assert concerns(queue)["will_expire"].count == pytest.approx(70, rel=0.2)


def test_8_14_the_time_without_workers_does_not_count_for_their_rate(queue, clock):
    send(queue, 100, expires_in=86_400)
    clock.advance(8 * 3_600)
    finish(queue, clock, 4, 300)
    assert not concerns(queue)


@pytest.mark.slow
def test_8_14_a_pause_counts_the_tasks_behind_its_keys_and_blames_no_key(queue, clock):
    paused = {"reason": "paused", "began": False, "delay": 60, "declined": Declined.PAUSED}
    for _ in range(8):
        clock.advance(60)
        for tenant in "abc":
            send(queue, 5, key=tenant)
        updates = [Update(claim, Action.RELEASE, **paused) for claim in queue.claim_batch("w", 3)]
        queue.runtime.exchange(Exchange("w", updates))
    (concern,) = concerns(queue).values()
    assert "3 held by a pause, and 117 more wait for their keys" in concern.sentence


@pytest.mark.slow
def test_8_14_several_keys_that_wait_for_their_retries_are_reported(queue, clock):
    for _ in range(20):
        for tenant in "abc":
            send(queue, 5, key=tenant, max_attempts=10)
        for claim in queue.claim_batch("w", 3):
            queue.fail(claim, REFUSED, delay=3_000)
        clock.advance(60)
    assert "falling_behind" in concerns(queue)


def test_8_14_a_pause_does_not_reset_the_age_of_a_task(queue, clock):
    send(queue, 1)
    clock.advance(300)
    put_off = Update(queue.claim("w"), Action.RELEASE, reason="429", began=False, delay=30, declined=Declined.PAUSED)
    queue.runtime.exchange(Exchange("w", [put_off]))
    clock.advance(30)
    assert queue.queues()[0].oldest_at == clock.now - 330


def test_8_19_a_group_shows_its_most_frequent_error(queue, clock):
    fail(queue, clock, 3, "HTTPError: Unauthorized for {} (at billing.py:12)")
    fail(queue, clock, 1, "HTTPError: Not Found (at billing.py:12)")
    (group,) = concerns(queue)["failed"].groups
    assert "Unauthorized" in group.error


def test_8_14_a_backlog_that_grows_every_night(queue, clock):
    for _ in range(5):
        send(queue, 30, expires_in=30 * 86_400)
        for _ in range(4):
            finish(queue, clock, 3)
            clock.advance(6 * 3_600)
    assert "falling_behind" in concerns(queue)


def test_8_14_tasks_behind_a_delayed_task_of_their_key_are_no_backlog(queue, clock):
    for order in range(40):
        send(queue, 1, key=f"order {order}", delay=3_600)
        send(queue, 1, key=f"order {order}")
        clock.advance(15)
    assert not concerns(queue)


def test_8_14_the_warning_ends_when_workers_are_fast_enough_again(queue, clock):
    for minute in range(24):
        send(queue, 0 if minute % 5 else 100)
        if minute > 20:
            finish(queue, clock, 40)
        clock.advance(60)
        if minute == 20:
            assert "falling_behind" in concerns(queue)
    assert not concerns(queue)


def test_8_14_a_paused_queue_counts_the_tasks_that_wait_for_their_key(queue):
    send(queue, 30, key="acme")
    queue.pause("default")
    sentence = concerns(queue)["queue_paused"].sentence
    assert sentence.startswith("30 waiting in 'default', most of them for the key 'acme', but the queue is paused")


def test_8_14_a_few_retries_among_many_successes_need_no_attention(queue, clock):
    send(queue, 30)
    finish(queue, clock, 25)
    for claim in queue.claim_batch("w", 2):
        queue.fail(claim, REFUSED, delay=3_000)
    assert not concerns(queue)
    queue.fail(queue.claim("w"), REFUSED, delay=3_000)
    assert concerns(queue)["retrying"].count == 3
    send(queue, 20)
    finish(queue, clock, 22)
    send(queue, 1, "export")
    queue.fail(queue.claim("w"), REFUSED, delay=3_000)
    assert [group.function for group in concerns(queue)["retrying"].groups] == ["export"]


@pytest.mark.slow
def test_8_14_tasks_that_sleep_between_two_runs_do_not_hide_a_backlog(queue, clock):
    for _ in range(60):
        send(queue, 6)
        for claim in queue.claim_batch("w", 8):
            if claim.available_at == queue.task(claim.task_id).received_at:
                queue.release(claim, delay=1_200)
            else:
                queue.finish(claim, None)
        clock.advance(60)
    assert "falling_behind" in concerns(queue)


@pytest.mark.slow
def test_8_14_a_large_key_that_drains_does_not_hide_one_that_grows(queue, clock):
    send(queue, 400, key="import")
    for _ in range(40):
        send(queue, 2, key="acme")
        finish(queue, clock, 2, 30)
    assert "for the key 'acme'" in concerns(queue)["falling_behind"].sentence


def test_8_14_a_claimable_task_does_not_wait_for_the_line_of_another_key(queue, clock):
    queue.limit("default", fair=True)
    send(queue, 100, key="newsletter")
    for _ in range(4):
        finish(queue, clock, 1, 30)
    send(queue, 1, key="login", expires_in=300)
    assert not concerns(queue)


@pytest.mark.slow
def test_8_14_a_key_that_falls_behind_in_a_fair_queue(queue, clock):
    queue.limit("default", fair=True)
    for _ in range(10):
        send(queue, 5, key="acme")
        send(queue, 1, key="other")
        finish(queue, clock, 2, 30)
    concern = concerns(queue)["falling_behind"]
    assert concern.sentence.startswith("39 waiting in 'default' for the key 'acme', for up to 4 min")
    assert concern.command == "recovery list --state open --queue default --key acme"
    (status,) = queue.queues()
    assert status.oldest_at == pytest.approx(queue.overview().as_of - 240, abs=1)


def test_8_14_a_task_hangs_from_its_last_progress_and_comes_before_its_backlog(queue, clock):
    send(queue, 1)
    claim = queue.claim("w")
    clock.advance(1_800)
    queue.runtime.exchange(Exchange("w", [Update(claim, Action.RENEW, log=Log("half"))]))
    clock.advance(3_000)
    assert not concerns(queue)
    queue.renew(claim)
    for _ in range(12):
        send(queue, 1)
        clock.advance(60)
    attention = concerns(queue)
    assert list(attention) == ["running_long", "falling_behind"]
    assert "since the last progress, but invoice() is not known to take that long" in attention["running_long"].sentence


def test_8_14_each_paused_function_has_its_own_line(queue, clock, run):
    for function, count, error in (("mail", 2, REFUSED), ("invoice", 5, MISSING.format(1))):
        send(queue, count, function)
        for claim in queue.claim_batch("w", count):
            queue.fail(claim, error, delay=10)
    clock.advance(10)
    paused = {"reason": "paused", "began": False, "delay": 42, "declined": Declined.PAUSED}
    updates = [Update(claim, Action.RELEASE, **paused) for claim in queue.claim_batch("w", 6)]
    queue.runtime.exchange(Exchange("w", updates))
    queue.note_worker("w")
    invoices, mails = queue.overview().attention
    advice = "Fix the cause, and they resume by themselves"
    assert invoices.sentence == f"invoice(): {MISSING.format(1)}. 5 held by a pause, next trial in 42 s. {advice}"
    assert (mails.count, query_of_concern(mails, None)) == (2, "queue=default&state=pending&function=mail")
    assert queue.workload().queues[0].arrived == 7
    assert run("recovery status").splitlines()[2] == "Needs attention"
    assert invoices.command.startswith("recovery show ")
    queue.unpause("default")
    assert list(concerns(queue)) == ["retrying"]
    assert len(queue.claim_batch("w", 10)) == 7


SIGN_UP = {"recovery:function": "sign_up", "password": "hunter2", "more": [{"apiKey": 47110815, "max_tokens": 99}]}


@pytest.mark.slow
def test_8_21_secrets_are_masked_for_people(database_url, run):
    with Queue.open(database_url, principal="shop") as queue, ApiInThread(database_url) as api:
        payloads = (SIGN_UP, {"login": {"user": "ann", "AUTH_TOKEN": "hunter2"}})
        task_ids = [queue.send("default", payload).task_id for payload in payloads]
        queue.claim_batch("w", 2)
        queue.note_worker("w")
        cookie = f"recovery={queue.create_token('ann', operates=True)}"
        texts = [run(f"recovery {command}") for command in ("list", "status", *(f"show {one}" for one in task_ids))]
        texts += [api.page(path, Cookie=cookie)[1] for path in ("/", "/tasks", *(f"/tasks/{one}" for one in task_ids))]
        for text in texts:
            assert "***" in text
            assert not re.search(r"hunter2|\b47110815\b", text)
        assert "max_tokens&#34;: 99" in texts[-2]
        assert "hunter2" in run("recovery list --json")


def test_8_21_an_approver_sees_only_numbers_and_short_texts_under_a_token(open_queue):
    shown = {"token": "USDC", "tokenId": 7, "tokens": ["DAI", {"amount": 1.5}]}
    shown |= {"token_price": "1500.25", "token_quantity": "250000", "token_amount": "2.5E+5"}
    secret = {
        "sms_token": "123456",
        "token_code": "123456",
        "token_secret": 1234,
        "pin_token": {"password": 1234},
        "by_token": {"k" * 20: 1},
    }
    queue = open_queue(principal="me")
    queue.send("default", shown | secret)
    Worker(queue, print, approval="boss").run(once=True)
    text = queue.questions("boss")[0].payload["question"]
    hidden = dict.fromkeys(secret, "***") | {"pin_token": {"password": "***"}}
    assert json.loads(text[text.index("{") : text.rindex("}") + 1]) == shown | hidden


def test_8_21_the_last_word_of_a_name_counts_in_any_style(queue, run):
    secrets = dict.fromkeys(["dbPass", "smtp-pass", "X-Auth", "Cookie"], "hunter2")
    queue.send("default", {"recovery:function": "f", "bypass": "shown", **secrets})
    listed = run("recovery list")
    assert "hunter2" not in listed
    assert "shown" in listed


def test_8_21_the_values_of_steps_are_masked(database_url, run):
    def sign_in(_payload, task):
        task.once(lambda: {"user": "ann", "access_token": "hunter2" * 100})

    with Queue.open(database_url, principal="shop") as queue:
        task_id = queue.send("default", {}).task_id
        run_claimable(queue, sign_in)
    shown = run(f"recovery show {task_id}")
    assert '"access_token":"***"' in shown
    assert "hunter2" not in shown


@pytest.mark.slow
def test_8_2_tasks_are_found_by_an_argument_but_not_by_a_secret(database_url, run, monkeypatch):
    with Queue.open(database_url, principal="shop") as queue, ApiInThread(database_url) as api:
        payloads = (SIGN_UP, {"order": 77}, {"order": 777}, {"cart": {"items": ["77", 'a "b"', "x=1"]}})
        queue.send_all([Message("default", payload) for payload in payloads])
        token = queue.create_token("ann", operates=True)
        monkeypatch.setenv("RECOVERY_TOKEN", token)
        expected = {"77": 2, "order=77": 1, 'items="77"': 1, "7": 0, 'a "b"': 1, "x=1": 1, "99": 1, "order": 0}
        expected |= dict.fromkeys(["hunter2", "password=hunter2", "47110815", "***", "sign_up"], 0)
        with Queue.open(api.url) as remote:
            for argument, count in expected.items():
                assert len(remote.tasks(argument=argument)) == count, argument
                assert remote.count_tasks(argument=argument) == count, argument
        assert "2 tasks match." in run("recovery list --argument 77")
        for searched, criterion in (("77", "argument=77"), ("hunter2", "text=hunter2")):
            _, _, headers = api.page(f"/tasks?q={searched}", Cookie=f"recovery={token}")
            assert headers["location"] == f"/tasks?{criterion}"


def test_8_19_an_error_in_a_compiled_library_has_its_place_in_the_users_code(queue):
    def load(_payload):
        with queue.engine.begin() as connection:
            connection.exec_driver_sql("SELECT 1 WHERE 1 = 0").one()

    (ack,) = send(queue, 1, None, max_attempts=1)
    run_claimable(queue, load)
    assert "(at test_8_incidents.py:" in queue.task(ack.task_id).reason


def test_8_6_a_database_error_names_its_constraint_and_no_values(queue):
    def insert_twice(_payload):
        with queue.engine.begin() as connection:
            connection.exec_driver_sql("CREATE TEMPORARY TABLE cards (number text CONSTRAINT one_card UNIQUE)")
            connection.exec_driver_sql("INSERT INTO cards VALUES ('4242'), ('4242')")

    (ack,) = send(queue, 1, None, max_attempts=1)
    run_claimable(queue, insert_twice)
    details = {
        "sqlite": "IntegrityError, SQLITE_CONSTRAINT_UNIQUE, constraint cards.number",
        "postgresql": "UniqueViolation, SQLSTATE 23505, constraint one_card",
    }
    expected = f"IntegrityError: from a database ({details[queue.engine.dialect.name]}) (at "
    assert queue.task(ack.task_id).reason.startswith(expected)


def test_8_14_a_delayed_task_in_a_fair_queue_has_waited_since_it_was_due(queue, clock):
    queue.limit("default", fair=True)
    send(queue, 2, key="acme", delay=3_600)
    clock.advance(3_660)
    queue.finish(queue.claim("w"), None)
    assert queue.overview().queues[0].oldest_at == pytest.approx(clock.now - 60, abs=1)


def test_8_21_neither_an_error_nor_a_step_gives_a_secret_away(queue, run):
    def get_token():
        return "hunter3"

    def sign_up(payload, task):
        task.once(get_token)
        raise ValueError(payload)

    ack = queue.send("default", {"form": {"name": "annabel", "password": "hunter2"}}, max_attempts=1)
    run_claimable(queue, sign_up)
    assert "{'name': 'annabel', 'password': '***'}" in queue.task(ack.task_id).reason
    assert "hunter" not in run(f"recovery show {ack.task_id}")


def test_8_2_a_named_argument_is_searched_at_any_depth(queue):
    ack = queue.send("default", {"order": {"id": 77}})
    queue.send("default", {"customer": {"id": 77}})
    assert [task.task_id for task in queue.tasks(argument="order=77")] == [ack.task_id]


def test_8_14_few_retries_need_attention_if_tasks_pile_up_behind_them(queue, clock):
    send(queue, 30)
    queue.finish_batch([(claim, None) for claim in queue.claim_batch("w", 30)])
    for key in ("acme", "globex"):
        send(queue, 7, key=key)
    for _ in range(2):
        assert "retrying" not in concerns(queue)
        clock.advance(10)
        for claim in queue.claim_batch("w", 2):
            queue.fail(claim, REFUSED, delay=10)
    assert "12 more wait for their keys" in concerns(queue)["retrying"].sentence


def test_8_14_one_slow_task_is_no_forecast_for_a_week(queue, clock):
    send(queue, 1, "report")
    send(queue, 900)
    queue.claim("w")
    clock.advance(1_800)
    queue.note_worker("w")
    assert not concerns(queue)


def test_8_18_the_newest_tasks_do_not_decide_the_median(queue, clock, monkeypatch):
    monkeypatch.setattr(workload_statistics, "EXACT_TASKS", 100)
    monkeypatch.setattr(workload_statistics, "SAMPLES", 20)
    for count, seconds in ((600, 30), (120, 0)):
        send(queue, count)
        claims = queue.claim_batch("w", count)
        clock.advance(seconds)
        queue.finish_batch([(claim, None) for claim in claims])
    assert queue.workload().functions[0].median_seconds == pytest.approx(30)


def test_8_2_a_second_argument_does_not_replace_the_first(queue, database_url):
    send(queue, 1)
    line = "cancel --as ann --state open --argument tenant=acme --argument order=0 --yes"
    ran = CliRunner(env={"RECOVERY_URL": database_url}).invoke(command_line, line.split())
    assert "only once" in ran.output
    assert queue.has_open()


@pytest.mark.parametrize("error", [ValueError, Failed])
@pytest.mark.parametrize("password", ["hunter2\n", "test_8_incidents"])
def test_8_21_a_secret_that_the_handler_removes_is_masked_but_the_place_is_not(queue, error, password):
    def log_in(payload):
        raise error(f"{payload.pop('password')!r} is wrong")

    ack = queue.send("default", {"password": password}, max_attempts=1)
    (outcome,) = run_claimable(queue, log_in)
    assert "'***' is wrong" in queue.task(ack.task_id).reason
    assert "hunter" not in outcome.error
    assert "at test_8_incidents.py:" in concerns(queue)["failed"].groups[0].cause


@pytest.mark.slow
def test_8_14_successes_before_an_outage_do_not_excuse_its_slow_failures(queue, clock):
    send(queue, 105)
    queue.finish_batch([(claim, None) for claim in queue.claim_batch("w", 100)])
    for _ in range(5):
        assert "retrying" not in concerns(queue)
        clock.advance(10)
        queue.fail(queue.claim("w"), REFUSED, delay=100)
    assert concerns(queue)["retrying"].count == 5


@pytest.mark.parametrize("error", [ValueError, Failed])
def test_8_21_a_secret_is_masked_where_a_long_error_is_cut(queue, error):
    def log_in(payload):
        raise error("." * 1_900 + payload["token"])

    ack = queue.send("default", {"token": "hunter2" + "x" * 300}, max_attempts=1)
    run_claimable(queue, log_in)
    assert "...***" in queue.task(ack.task_id).reason


def test_8_6_a_full_pool_and_a_failed_connection_are_named(queue, tmp_path):
    small = sa.create_engine(f"sqlite:///{tmp_path}/shop.db", pool_size=1, max_overflow=0, pool_timeout=0.01)
    absent = sa.create_engine(f"postgresql+psycopg:///shop?host={tmp_path}")
    with small.connect():
        for engine, expected in ((small, "no free connection in the pool"), (absent, "connection failed")):
            (ack,) = send(queue, 1, None, max_attempts=1)
            run_claimable(queue, lambda _, engine=engine: engine.connect())
            assert expected in queue.task(ack.task_id).reason
    small.dispose()


def test_8_14_tasks_behind_workflows_that_wait_for_slow_calls_are_a_backlog(queue, clock):
    app = App()
    app.handler("default")(lambda payload, task: task.call("shipping", {}))
    for _ in range(7):
        queue.send_all([Message("default", {}, key=f"customer-{number}") for number in range(8)])
        run_claimable(queue, app)
        clock.advance(30)
    queue.note_worker("w")
    assert concerns(queue)["falling_behind"].count == 48


def test_8_14_a_task_that_has_recovered_and_delays_itself_is_not_retrying(queue):
    send(queue, 1)
    queue.fail(queue.claim("w"), REFUSED, delay=0)
    assert "retrying" in concerns(queue)
    queue.release(queue.claim("w"), delay=300)
    assert "retrying" not in concerns(queue)
    assert not queue.tasks(state="retrying")


@pytest.mark.slow
def test_8_14_a_batch_of_workflows_that_drains_needs_no_attention(queue, clock):
    reported = set()

    def work(_payload, task):
        clock.advance(10)
        queue.note_worker("w")
        reported.update(concerns(queue))
        task.sleep(1)
        task.sleep(1)

    send(queue, 20, None)
    run_claimable(queue, work)
    assert len(queue.tasks(state="done")) == 20
    assert not reported


def test_8_19_the_example_of_a_group_is_typical_even_if_each_error_has_an_id(queue, clock):
    for letter in "abcdefgh":
        fail(queue, clock, 1, f"HTTPError: order cus_{letter}: 503 Service Unavailable (at sync.py:7)")
    fail(queue, clock, 3, "HTTPError: order None: 404 Not Found, see the manual (at sync.py:7)")
    (group,) = concerns(queue)["failed"].groups
    assert "cus_h: 503" in group.error


def test_a_repeated_filter_is_refused(queue, database_url):
    send(queue, 1, to="sms")
    ran = CliRunner().invoke(command_line, ["cancel", "--url", database_url, "--queue", "mail", "--queue=sms"])
    assert "only once" in ran.output
    assert [task.state for task in queue.tasks()] == ["pending"]


def test_8_19_waits_that_expire_at_one_line_are_one_group(queue, clock):
    app = App()

    @app.task(steps=True)
    def fulfil(task, order):
        task.wait_for(f"paid:{order}", sender="shop", expires_in=2)

    queue.send_all([fulfil.message(order) for order in range(3)])
    run_claimable(queue, app)
    clock.advance(100)
    run_claimable(queue, app)
    assert [group.count for group in queue.overview().attention[0].groups] == [3]


def test_a_bulk_cancellation_finds_a_task_that_changes_its_state_meanwhile(queue, run, monkeypatch):
    send(queue, 1)
    claims = [queue.claim("w")]
    list_tasks = Queue.tasks

    def release_and_list(self, **filters):
        if filters["state"] == "running" and claims:
            queue.release(claims.pop())
        return list_tasks(self, **filters)

    monkeypatch.setattr(Queue, "tasks", release_and_list)
    run("recovery cancel --function invoice --yes")
    assert (claims, queue.count_tasks(state="cancelled")) == ([], 1)


@pytest.mark.slow
def test_a_bulk_cancellation_does_not_wake_a_workflow_by_cancelling_its_wait(queue, run):
    queue.send("default", {}, message_id="order")
    run_claimable(queue, lambda _, task: task.wait_for("paid", sender="shop"))
    assert run("recovery cancel --queue default --yes").count("cancelled") == 1
    assert queue.count_tasks(state="open") == 0


def test_a_bulk_cancellation_of_pending_tasks_spares_one_that_has_started_since(queue, run, monkeypatch):
    send(queue, 2)
    monkeypatch.setattr("recovery.cli.commands.actions.confirm", lambda *_, **__: queue.claim("w"))
    assert "has started" in run("recovery cancel --state pending")
    assert sorted(task.state for task in queue.tasks()) == ["cancelled", "running"]


def test_a_bulk_cancellation_of_pending_tasks_spares_a_workflow_that_sleeps_by_now(queue, run, monkeypatch):
    def start(*_, **__):
        run_claimable(queue, lambda _, task: task.sleep(60))

    send(queue, 1)
    monkeypatch.setattr("recovery.cli.commands.actions.confirm", start)
    assert "has started" in run("recovery cancel --state pending")
    assert [task.state for task in queue.tasks()] == ["pending"]


@pytest.mark.parametrize("if_open", ["skip", "replace", "unique", "debounce"])
def test_a_bulk_retry_leaves_out_what_if_open_has_dropped(queue, run, if_open):
    for _ in range(3):
        send(queue, 1, key="7", if_open=if_open, delay=5)
    queue.cancel(send(queue, 1, key="8")[0].task_id)
    run("recovery retry --state cancelled")
    assert [task.key for task in queue.tasks() if task.retry_of] == ["8"]
