"""An operator finds the cause of failures, of a backlog and of a hanging task (8.2, 8.14, 8.18 to 8.20)."""

import shlex
import time

import pytest
from typer.testing import CliRunner

from recovery import App, InvalidEnvelope, ManualClock, Message, Queue, QueueFlow, Unauthorized, WorkerSlots
from recovery.cli.app import app as command_line
from recovery.model.failures import cause_of
from recovery.operations import failure_groups, workload
from recovery.testing import run_claimable
from tests.plugins.service import ApiInThread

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


def test_8_19_the_largest_group_comes_first_and_its_command_retries_only_it(queue, clock, run):
    began = queue.overview().as_of
    fail(queue, clock, 5, MISSING)
    fail(queue, clock, 3, MISSING, "refund")
    fail(queue, clock, 2, REFUSED)
    fail(queue, clock, 1, "", None, "mail")
    concern = concerns(queue)["failed"]
    assert concern.sentence == f"11 failed in the last 24 hours, 5 of them with: {MISSING.format(4)}"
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


def test_8_19_groups_from_a_sample_say_so(queue, clock, monkeypatch):
    monkeypatch.setattr(failure_groups, "EXACT_FAILURES", 10)
    monkeypatch.setattr(failure_groups, "SAMPLES", 10)
    fail(queue, clock, 24, MISSING)
    fail(queue, clock, 6, REFUSED)
    concern = concerns(queue)["failed"]
    assert [(group.count, group.is_estimate) for group in concern.groups] == [(24, True), (6, True)]
    assert "30 failed in the last 24 hours, about 24 of them" in concern.sentence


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
    monkeypatch.setattr("recovery.repositories.tasks.lists.COUNTED_MAX", 2)
    assert queue.count_tasks() == queue.count_tasks(cause="KeyError at billing.py:12") == 3


def test_8_20_tracebacks_and_errors_are_for_those_who_may_read_the_payload(database_url, monkeypatch):
    app = App()

    @app.task(max_attempts=2, backoff=0, reply_to="bob")
    def invoice(secret):
        raise KeyError(f"<script>{secret}")

    with Queue.open(database_url, principal="shop") as queue, ApiInThread(database_url) as api:
        task_id = queue.send_all([invoice.message("<i>4711")])[0].task_id
        run_claimable(queue, app)
        first, second = queue.explain(task_id).tracebacks
        assert (first.attempt, second.attempt) == (1, 2)
        assert "in invoice" in second.text
        assert "4711" not in second.text + str(queue.explain(task_id).task)
        tokens = {name: queue.create_token(name, operates=name == "ann") for name in ("ann", "shop", "bob")}
        for name, token in tokens.items():
            may_read = name != "bob"
            pages = [
                api.page(path, Cookie=f"recovery={token}")[1] for path in (f"/tasks/{task_id}", "/tasks?text=invo")
            ]
            assert ("in invoice" in pages[0], "secret=" in pages[0], "secret=" in pages[1]) == (may_read,) * 3
            assert not any(tag in "".join(pages) for tag in ("<i>", "<script>"))
            monkeypatch.setenv("RECOVERY_TOKEN", token)
            with Queue.open(api.url) as remote:
                assert len(remote.explain(task_id).tracebacks) == 2 * may_read
                for criteria in ({"error": "4711"}, {"text": "invoice"}):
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
    monkeypatch.setattr(workload, "EXACT_TASKS", 20)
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


@pytest.mark.parametrize(("expires_in", "expiring"), [(3_600, None), (600, 60)])
def test_8_14_a_burst_needs_attention_only_if_it_does_not_drain_in_time(queue, clock, expires_in, expiring):
    send(queue, 100, expires_in=expires_in)
    for _ in range(10):
        finish(queue, clock, 2, 30)
    counts = {kind: concern.count for kind, concern in concerns(queue).items()}
    assert counts == ({"will_expire": pytest.approx(expiring, abs=6)} if expiring else {})


def test_8_14_a_limit_that_is_too_low_for_the_deadlines(queue, clock):
    queue.limit("default", rate="1/minute")
    send(queue, 100, expires_in=600)
    finish(queue, clock, 1)
    concern = concerns(queue)["will_expire"]
    assert (concern.count, concern.command) == (pytest.approx(89, abs=1), "recovery limit default")
    assert concern.sentence.endswith("The queue is limited to 1/minute")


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
    assert run("recovery status").splitlines()[3].split() == ["default", "0", "0", "0", "3"]
    concern = concerns(queue)["event_repeated"]
    assert concern.count == 3
    assert "the same event" in run(concern.command)
