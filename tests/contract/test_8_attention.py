"""There is one answer to "what needs attention?" (8.14)."""

import json
import shlex
import time

import pytest
from typer.testing import CliRunner

from recovery import AuthContext, Envelope, ManualClock, Queue
from recovery.cli.app import app
from recovery.model.messages import WorkerPause
from tests.plugins.service import ApiInThread

DAY = 86_400


@pytest.fixture
def clock():
    """Two days ago, so that a test can advance to the time of the commands."""
    return ManualClock(time.time() - 2 * DAY)


@pytest.fixture
def queue(database_url, clock):
    with Queue.open(database_url, principal="me", allowed_sources={"me"}, clock=clock, backoff=3600) as opened:
        yield opened


@pytest.fixture
def run(database_url):
    """Run a command line, and return what it prints."""

    def run(line, code=0):
        runner = CliRunner(env={"RECOVERY_URL": database_url})
        runner.mix_stderr = False  # Before 8.2, Click adds it to standard output.
        ran = runner.invoke(app, shlex.split(line)[1:], catch_exceptions=False)
        assert ran.exit_code == code, ran.output
        return ran.stdout

    return run


def send(queue, name, count, **fields):
    messages = [Envelope(f"{name}-{number}", "me", {}, queue=name, **fields) for number in range(count)]
    return [ack.task_id for ack in queue.receive_all(messages, AuthContext("me"))]


def counted(queue, **arguments):
    return {concern.kind: concern.count for concern in queue.overview(**arguments).attention}


@pytest.mark.slow
def test_8_14_every_view_has_the_same_answer(queue, clock, run, database_url):
    """A failure is dated by when it happened, and each line's command finds the tasks that it counts."""
    queue.resolve(send(queue, "long-ago", 1, deadline=1)[0])
    tasks = {"failed": send(queue, "bad", 3), "retrying": send(queue, "flaky", 2) + send(queue, "shaky", 1)}
    clock.advance(2 * DAY)
    tasks |= {"expired": send(queue, "late", 1, deadline=1), "hop_limit": send(queue, "far", 2, hops=99)}
    for claim in queue.claim_batch("w", 10, ["bad", "flaky", "shaky"]):
        queue.fail(claim, "broke <b>\x1b[2J", retryable=claim.queue != "bad")
    queue.cancel(queue.retry(tasks["failed"].pop()).task_id)
    assert counted(queue) == counted(queue, sender="me") == {kind: len(ids) for kind, ids in tasks.items()}
    assert counted(queue, sender="another") == {}
    with ApiInThread(database_url) as api:
        page = api.page("/", Cookie=f"recovery={queue.create_token('ann', operates=True)}")[1]
        assert "broke" not in api.page("/", Cookie=f"recovery={queue.create_token('another')}")[1]
    views = (run("recovery status"), run("recovery doctor", 1), page)
    assert "broke <b>" not in page
    assert all("max_hops" in view and "NextChunk" in view for view in views[:2])
    assert "\x1b" not in "".join(views)
    for concern in queue.overview().attention:
        listed = {json.loads(line)["task_id"] for line in run(f"{concern.command} --json").splitlines()}
        assert listed == set(concern.task_ids) == set(tasks[concern.kind])
        headline = concern.headline or concern.sentence.partition(":")[0]
        assert all(headline in view for view in views)
        # For groups, the page has buttons.
        assert all(concern.command in view for view in (views[:2] if concern.groups else views))
    assert len(json.loads(run("recovery status --json"))["attention"]) == 4
    assert "ENDED" not in run("recovery status --no-totals").partition("LAST MINUTE")[0]


@pytest.mark.slow
def test_8_14_older_bad_ends_are_one_line_until_they_are_settled(queue, clock, run):
    expired, failed = send(queue, "late", 3, deadline=1), send(queue, "bad", 1)
    queue.fail(queue.claim("w", ["bad"]), "broke", retryable=False)
    clock.advance(2 * DAY)
    (concern,) = queue.overview().attention
    assert (concern.kind, concern.count) == ("unsettled", 4)
    assert "1 failed, 3 expired more than 24 hours ago" in run("recovery status")
    assert {json.loads(line)["task_id"] for line in run(f"{concern.command} --json").splitlines()} == set(expired)
    assert run("recovery doctor") == ""
    queue.resolve(failed[0], "it went through")
    queue.cancel(queue.retry(expired[0]).task_id)
    assert run("recovery resolve --state expired --until 1d").count("closed") == 2
    assert counted(queue) == {}


@pytest.mark.slow
def test_8_14_more_than_a_page(queue):
    """All are counted, also those below newer ones that were retried."""
    task_ids = send(queue, "late", 1_020, deadline=1)
    assert counted(queue) == {"expired": 1_020}
    queue.retry_batch(task_ids[20:])
    assert counted(queue) == {"expired": 20, "no_worker": 1_000}


@pytest.mark.slow
def test_8_14_why_tasks_wait(queue, clock):
    """`explain` gives the same reason. A worker that has died is missed after half a minute."""
    (task_id,) = send(queue, "code", 1)

    def check(kind, words):
        (concern,) = queue.overview().attention
        assert (concern.kind, concern.queue) == (kind, "code")
        assert words in concern.sentence
        assert words in queue.explain(task_id).next

    check("no_worker", "no worker serves")
    until = queue.overview().as_of + 20
    queue.note_worker("a", ["code"], pauses=[WorkerPause("code", "out of credits", until)])
    check("workers_paused", time.strftime("%H:%M:%S: out of credits", time.localtime(until)))
    queue.note_worker("b", ["code"], pauses=[])
    assert counted(queue) == {}
    queue.forget_worker("b")
    clock.advance(21)
    assert counted(queue) == {}
    clock.advance(10)
    check("no_worker", "no worker serves")
    queue.note_worker("once a minute", ["code"])
    clock.advance(100)
    assert counted(queue) == {}
    queue.pause("code", why="lunch")
    check("queue_paused", "lunch")


def test_8_3_no_worker_is_left(queue, clock):
    """This is also said of a task whose worker has died, or that waits for its next attempt."""
    task_ids = send(queue, "default", 2)
    queue.fail(queue.claim_batch("w", 2)[0], "broke")
    assert not any("no worker" in queue.explain(task_id).next for task_id in task_ids)
    clock.advance(61)
    assert all("no worker serves" in queue.explain(task_id).next for task_id in task_ids)


def test_8_14_replies(queue, clock):
    """Those that nobody collects are no backlog, and can still be delivered. A dispatcher that stops is noticed."""
    send(queue, "default", 5)
    queue.finish_batch([(claim, 1) for claim in queue.claim_batch("w", 5)])
    clock.advance(DAY)
    assert (counted(queue), queue.overview().replies_to_deliver) == ({}, 0)
    queue.settle(queue.claim_reply("d"), delivered=True)
    queue.settle(queue.claim_reply("d"), delivered=False, error="refused", permanent=True)
    queue.settle(queue.claim_reply("d"), delivered=False, error="away", reached=False)
    assert counted(queue) == {"replies_dead": 1, "replies_retrying": 1, "replies_stalled": 2}
    assert queue.overview().replies_to_deliver == 3


def test_show_ends_with_the_latest_retry(queue, run):
    """The message id names the first task, but people ask how the work stands."""
    (first,) = send(queue, "default", 1)
    for _ in range(2):
        queue.fail(queue.claim("w"), "broke", retryable=False)
        latest = queue.retry(first).task_id
    queue.finish(queue.claim("w"), 42)
    assert f"{latest[:12]}, is done" in queue.explain(first).next
    assert run("recovery show default-0").splitlines()[-1] == f"Now: done, as task {latest[:12]}."
    story = json.loads(run("recovery show default-0 --json"))
    assert (story["task_id"], story["latest_retry"]["task"]["result"]) == (first, 42)


def test_8_14_ties_are_in_order_of_receipt(open_queue):
    queue = open_queue(principal="shop")
    task_ids = [queue.send("default", {}).task_id for _ in range(12)]
    for claim in reversed(queue.claim_batch("w", 12)):
        queue.fail(claim, "no", retryable=False)
    assert queue.overview().attention[0].task_ids == tuple(task_ids[:10])


def test_8_14_tokens_of_one_name_and_moment_are_listed_by_id(queue):
    for _ in range(8):
        queue.create_token("ann", operates=True)
    token_ids = [access.token_id for access in queue.tokens()]
    assert token_ids == sorted(token_ids)
