"""`keep` deletes a task that has gone well early, and weakens no other promise (8.22)."""

import json
import time

import pytest
from typer.testing import CliRunner

from recovery import App, InvalidEnvelope, ManualClock, Message, NotFound, Queue, WorkerSlots, report_cost
from recovery.cli.app import app as command_line
from recovery.operations import maintenance
from recovery.repositories.sql.retention import purging
from recovery.testing import run_claimable
from tests.plugins.service import ApiInThread

pytestmark = pytest.mark.long_module
DAY = 86_400
SHORT = {"keep": "1m", "reply_to": None}


@pytest.fixture
def clock():
    return ManualClock(time.time())


@pytest.fixture
def queue(database_url, clock):
    with Queue.open(database_url, principal="shop", clock=clock, lease_seconds=3_600) as opened:
        yield opened


@pytest.fixture
def stored_after(queue, clock):
    """Lets time pass, purges, and returns the ids of the tasks that are left."""

    def stored_after(seconds):
        clock.advance(seconds)
        queue.purge()
        return {task.task_id for task in queue.tasks(limit=1_000)}

    return stored_after


def finish_all(queue, name="default"):
    queue.finish_batch([(claim, None) for claim in queue.claim_batch("w", 1_000, [name])])


@pytest.mark.parametrize("key", [None, "acme"])
def test_8_22_keep_counts_from_the_end_of_a_done_task(queue, stored_after, key):
    task_id = queue.send("default", {}, key=key, **SHORT).task_id
    other_id = queue.send("default", {}, reply_to=None).task_id
    assert stored_after(600) == {task_id, other_id}
    finish_all(queue)
    assert queue.task(task_id).keep == 60
    assert stored_after(59) == {task_id, other_id}
    assert stored_after(12) == {other_id}
    with pytest.raises(NotFound, match="keep, it may have finished and been deleted"):
        queue.wait(task_id, 0)
    assert "error" not in [finding.severity for finding in queue.doctor()]


def test_8_22_a_task_that_has_not_gone_well_stays_with_its_retry(queue, stored_after):
    failed = queue.send("default", {}, **SHORT).task_id
    queue.fail(queue.claim("w"), "no", retryable=False)
    retry = queue.retry(failed).task_id
    finish_all(queue)
    cancelled = queue.send("default", {}, **SHORT).task_id
    queue.cancel(cancelled, why="replaced by task " + retry)
    expired = queue.send("default", {}, deadline=1.0, **SHORT).task_id
    assert stored_after(29 * DAY) == {failed, retry, cancelled, expired}
    assert stored_after(2 * DAY) == set()


@pytest.mark.parametrize("at_once", [False, True])
def test_8_22_a_task_that_a_debounce_has_replaced_is_deleted(queue, stored_after, at_once):
    messages = [Message("default", {}, key="a", if_open="debounce", delay=3_600, **SHORT)] * 3
    acks = queue.send_all(messages) if at_once else list(map(queue.send, messages))
    assert stored_after(70) == {acks[-1].task_id}


def test_8_22_an_idempotency_key_lasts_three_days_and_keep_is_no_content(queue, stored_after):
    task_id = queue.send("default", {}, message_id="order-7", **SHORT).task_id
    finish_all(queue)
    assert stored_after(3 * DAY - 60) == {task_id}
    assert queue.send("default", {}, message_id="order-7", reply_to=None).duplicate
    assert stored_after(80) == set()


def test_8_22_a_task_stays_until_its_reply_is_delivered(queue, stored_after):
    task_id = queue.send("default", {}, keep=60).task_id
    finish_all(queue)
    assert stored_after(700) == {task_id}
    assert any("reply_to=None" in finding.command for finding in queue.doctor())
    queue.settle(queue.claim_reply("d"), delivered=True)
    assert stored_after(90) == set()


@pytest.mark.parametrize("child_ends", ["done", "failed"])
def test_8_22_a_task_stays_while_its_request_is_open_or_has_failed(queue, stored_after, child_ends):
    root = queue.send("default", {}, **SHORT).task_id
    queue.finish(queue.claim("w"), None, then=[Message("mail", {}, **SHORT), Message("index", {}, **SHORT)])
    finish_all(queue, "index")
    assert len(stored_after(100)) == 3
    claim = queue.claim("w", ["mail"])
    if child_ends == "done":
        queue.finish(claim, None)
    else:
        queue.fail(claim, "no", retryable=False)
    assert root in stored_after(50)
    assert len(stored_after(100)) == (0 if child_ends == "done" else 3)


@pytest.mark.parametrize(("root_keep", "call_keep", "left"), [(60, 60, 0), (None, 60, 2), (60, None, 3)])
def test_8_22_a_workflow_goes_from_its_leaves_and_a_question_with_its_caller(
    queue, stored_after, root_keep, call_keep, left
):
    app = App(defaults={"reply_to": None})

    @app.task(keep=call_keep)
    def charge():
        return 5

    @app.task(steps=True, keep=root_keep)
    def checkout(task):
        return [task.call(charge.message()), task.ask("boss", "Ship?")]

    task_id = queue.send(checkout.message()).task_id
    run_claimable(queue, app)
    queue.answer(queue.questions()[0].task_id, "yes", by="boss")
    run_claimable(queue, app)
    assert len(stored_after(100)) == left
    if left:
        assert "done" in str(queue.explain(task_id))


@pytest.mark.slow
def test_8_22_the_ids_of_schedules_commands_and_clients_count_as_generated(
    queue, clock, stored_after, database_url, monkeypatch
):
    queue.add_schedule("poll", Message("default", {}, **SHORT), every=5)
    clock.advance(5)
    queue.fire_schedules()
    runner = CliRunner(env={"RECOVERY_URL": database_url})
    send = ["send", "--as", "ann", "--keep", "1m", "--no-reply"]
    assert runner.invoke(command_line, [*send, "Hello"]).exit_code == 0
    assert runner.invoke(command_line, [*send, "-"], input=json.dumps({"payload": {}})).exit_code == 0
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("bob", sends_to=["default"]))
    with ApiInThread(database_url) as api, Queue.open(api.url) as remote:
        remote.send("default", {}, **SHORT)
        own_id = remote.send("default", {}, message_id="order-7", **SHORT).task_id
    clock.advance(60)
    finish_all(queue)
    assert len(queue.tasks(state="done")) == 5
    assert stored_after(100) == {own_id}
    assert "keep has deleted in 'default'" in runner.invoke(command_line, ["status"]).output


@pytest.mark.parametrize("keep", [59, "31d", "soon", "1h30", True])
def test_8_22_keep_is_from_a_minute_up_to_the_retention(queue, keep):
    with pytest.raises(InvalidEnvelope, match="keep"):
        queue.send("default", {}, keep=keep)


@pytest.mark.slow
@pytest.mark.parametrize(("backlog", "arrivals", "kinds"), [(200, 18, []), (200, 20, []), (0, 30, ["falling_behind"])])
def test_8_22_deleted_tasks_cause_no_false_warning_and_hide_no_backlog(
    queue, clock, stored_after, backlog, arrivals, kinds
):
    message = Message("default", {}, **SHORT)
    queue.send_all([message] * backlog)
    for tick in range(24):
        queue.send_all([message] * arrivals)
        queue.finish_batch([(claim, None) for claim in queue.claim_batch("w", 20)])
        stored_after(30)
        if tick >= 20:
            queue.note_worker("w", slots=[WorkerSlots(("default",), 2)])
            assert [concern.kind for concern in queue.overview().attention] == kinds


def kinds_of_attention(queue):
    queue.note_worker("w", slots=[WorkerSlots(("default",), 2)])
    return [concern.kind for concern in queue.overview().attention]


@pytest.mark.slow
def test_8_22_a_key_that_falls_behind_is_still_reported(queue, stored_after):
    for _ in range(40):
        queue.send_all([Message("default", {}, key="acme", **SHORT)] * 3)
        finish_all(queue)
        stored_after(30)
    assert kinds_of_attention(queue) == ["falling_behind"]


@pytest.mark.slow
def test_8_22_a_backlog_that_grows_by_batches_is_still_reported(queue, stored_after):
    """Each hour, 60 tasks arrive and 40 start."""
    for _ in range(5):
        queue.send_all([Message("default", {}, **SHORT)] * 60)
        for _ in range(4):
            queue.finish_batch([(claim, None) for claim in queue.claim_batch("w", 10)])
            stored_after(900)
    queue.send_all([Message("default", {}, **SHORT)] * 60)
    stored_after(60)
    assert kinds_of_attention(queue) == ["falling_behind"]


def test_8_22_deleted_runs_that_started_together_show_the_usual_time(queue, clock, stored_after):
    queue.send_all([Message("default", {}, **SHORT)] * 10)
    slow, *quick = queue.claim_batch("w", 10)
    clock.advance(1)
    queue.finish_batch([(claim, None) for claim in quick])
    clock.advance(59)
    queue.finish(slow, None)
    assert stored_after(100) == set()
    queue.send("default", {}, **SHORT)
    queue.claim("w")
    clock.advance(200)
    queue.note_worker("w", slots=[WorkerSlots(("default",), 2)])
    (concern,) = queue.overview().attention
    assert "usually takes 1.0 s" in concern.sentence


@pytest.mark.slow
def test_8_22_large_requests_are_deleted_over_several_pages(queue, stored_after):
    queue.send_all([Message("default", {}, **SHORT)] * 12)
    for claim in queue.claim_batch("w", 12):
        queue.finish(claim, None, then=[Message("mail", {}, **SHORT)] * 100)
    finish_all(queue, "mail")
    finish_all(queue, "mail")
    assert stored_after(100) == set()


@pytest.mark.slow
def test_8_22_deleted_successes_and_long_runs_still_count(queue, clock, stored_after):
    queue.send_all([Message("default", {}, **SHORT)] * 32)
    slow, retried, *quick = queue.claim_batch("w", 32)
    queue.fail(retried, "no", delay=3_000)
    queue.finish_batch([(claim, None) for claim in quick[:20]])
    clock.advance(300)
    queue.finish_batch([(claim, None) for claim in quick[20:]])
    assert len(stored_after(100)) == 2
    assert kinds_of_attention(queue) == []
    queue.finish(slow, None)


def test_8_22_a_deliverer_that_has_stopped_is_still_noticed(queue, stored_after):
    for is_delivered in (True, False):
        queue.send("default", {}, keep=60)
        finish_all(queue)
        if is_delivered:
            queue.settle(queue.claim_reply("d"), delivered=True)
        assert len(stored_after(400)) == (not is_delivered)
    assert kinds_of_attention(queue) == ["replies_stalled"]


@pytest.mark.parametrize("newest", [True, False])
def test_8_22_a_list_goes_on_after_a_task_that_was_deleted(queue, clock, stored_after, newest):
    task_ids = []
    for options in ({}, SHORT, {}):
        task_ids.append(queue.send("default", {}, **options).task_id)
        clock.advance(1)
    finish_all(queue)
    last = queue.task(task_ids[1])
    stored_after(100)
    assert [task.task_id for task in queue.tasks(after=last, newest=newest)] == [task_ids[0 if newest else 2]]


@pytest.mark.slow
def test_8_22_repeated_deletions_leave_no_growing_record(queue, stored_after):
    """Each send reads the journal's entries about the whole database, so their number must stay constant."""
    counts = set()
    fences = []
    for _ in range(5):
        queue.send("default", {}, **SHORT)
        claim = queue.claim("w")
        fences.append(claim.fence)
        queue.finish(claim, None)
        assert stored_after(80) == set()
        with queue.engine.connect() as connection:
            counts.add(connection.exec_driver_sql("SELECT count(*) FROM journal").scalar())
    assert len(counts) == 1
    assert fences == [1, 2, 3, 4, 5]


def test_8_22_a_request_that_stays_keeps_its_whole_cost(queue, stored_after):
    app = App(defaults=SHORT)
    summarize = app.task(name="summarize")(lambda: report_cost(2.0))
    order = app.task(name="order", steps=True)(lambda task: task.call(summarize.message()))
    task_id = queue.send(order.using(message_id="order-7").message()).task_id
    run_claimable(queue, app)
    assert len(stored_after(600)) == 2
    assert "$2.00" in str(queue.explain(task_id))
    assert stored_after(4 * DAY) == set()


def test_8_22_a_workflow_with_a_warning_stays(queue, clock, stored_after):
    people = ["ada", "bob"]

    def payroll(_payload, task):
        task.sleep(1) if people.pop() == "bob" else None  # The replay does not reach its step.

    task_id = queue.send("default", {}, **SHORT).task_id
    for _ in range(2):
        run_claimable(queue, payroll)
        clock.advance(2)
    assert queue.task(task_id).state == "done"
    assert stored_after(3_600) == {task_id}
    assert queue.overview().attention


def test_8_22_a_long_purge_goes_on_deleting_early(queue, clock, monkeypatch):
    monkeypatch.setattr(maintenance, "EARLY_DELETION_SECONDS", 0)
    monkeypatch.setattr(purging, "DELETED_MAX", 2)
    queue.send_all([Message("default", {}, reply_to=None) for _ in range(6)])
    finish_all(queue)
    clock.advance(31 * DAY)
    queue.send("default", {}, **SHORT)
    finish_all(queue)
    assert queue.purge(report=lambda _: clock.advance(100)) == 7


@pytest.mark.release(part="soaks")
@pytest.mark.parametrize("second", [7, 27, 47])
def test_8_22_one_batch_on_a_level_load_is_no_growth(queue, clock, second):
    clock.advance(60 - clock.now % 60 + second)
    running = []
    for tick in range(60):
        queue.send_all([Message("default", {}, **SHORT) for _ in range(25 if tick else 1_000)])
        queue.finish_batch([(claim, None) for claim in running])
        running = queue.claim_batch("w", 25)
        if tick % 12 == 0:
            queue.purge()
        clock.advance(5)
        assert not queue.overview().attention


@pytest.mark.slow
def test_8_22_keep_on_other_tasks_does_not_hide_the_backlog_of_a_key(queue, clock):
    queue.send_all([Message("default", {}, key="acme", expires_in=3_600) for _ in range(200)])
    for _ in range(8):
        queue.send_all([Message("default", {}, **SHORT) for _ in range(20)])
        finish_all(queue)
        clock.advance(30)
        queue.purge()
    queue.note_worker("w")
    (concern,) = queue.overview().attention
    assert "for the key 'acme' will expire" in concern.sentence


def test_8_22_a_deleted_workflow_counts_with_its_longest_run(queue, clock, stored_after):
    def video(_payload, task):
        task.once(clock.advance, 75)
        task.sleep(1)

    queue.send_all([Message("default", {}, **SHORT) for _ in range(6)])
    for _ in range(2):
        run_claimable(queue, video)
        clock.advance(2)
    assert not stored_after(200)
    queue.send("default", {}, **SHORT)
    queue.claim("w")
    clock.advance(70)
    assert not queue.overview().attention


def test_8_22_a_list_of_replies_goes_on_after_a_deleted_one(queue, clock, stored_after):
    for _ in range(2):
        task_id = queue.send("default", {}, keep="1m").task_id
        finish_all(queue)
        clock.advance(1)
    (first,) = queue.replies(limit=1)
    queue.settle(queue.claim_reply("d"), delivered=True)
    assert stored_after(100) == {task_id}
    assert [reply.task_id for reply in queue.replies(after=first)] == [task_id]
