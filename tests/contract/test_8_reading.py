"""Section 8 of the contract: reading, explaining, and what is never told."""

from __future__ import annotations

import itertools
import logging
import traceback
from functools import partial
from typing import Any

import pytest
import sqlalchemy as sa

from recovery import (
    Busy,
    Fenced,
    InvalidEnvelope,
    ManualClock,
    Misconfigured,
    NotFound,
    PayloadCollision,
    Queue,
    QueueStatus,
    RecoveryError,
    StatementFailed,
    WorkerStatus,
    restore,
)
from tests.plugins.queues import AUTH, AUTH_B, BACKOFF_SECONDS, SETTINGS, also_async, envelope

SECRET = "hunter2-and-more"


@also_async
def test_8_1_task_and_replies(queue, clock, claimed):
    """`task` has everything about one task, `replies` the replies, oldest first."""
    for unknown in ("unknown", "", "a\0", "\ud800", None, 7):
        assert queue.task(unknown) is None
    claims = [claimed(f"m-{number}", payload={"n": number}, hops=2) for number in range(3)]
    for claim in (claims[1], claims[2], claims[0]):
        clock.advance(1)
        queue.finish(claim, [claim.payload])
    task = queue.task(claims[0].task_id)
    assert (task.sender, task.message_id, task.payload, task.result) == ("agent-a", "m-0", {"n": 0}, [{"n": 0}])
    assert (task.received_at, task.ended_at, task.deadline, task.hops) == (1000.0, 1003.0, 2000.0, 2)
    assert (task.owner, task.fence, task.attempts, task.max_attempts) == ("w", 1, 1, 3)
    order = [claims[number].task_id for number in (1, 2, 0)]
    assert [reply.task_id for reply in queue.replies()] == order
    assert [reply.task_id for reply in queue.replies(limit=2)] == order[:2]


@also_async
def test_8_1_counts(queue, clock, claimed):
    """`counts` has the messages, the tasks by state and the replies by state, with zeros."""
    empty = queue.counts()
    assert (empty.received, set(empty.open.values()), set(empty.ended.values())) == (0, {0}, {0})
    queue.finish(claimed("done"), 1)
    queue.settle(queue.claim_reply("d"), delivered=True)
    queue.cancel(claimed("cancelled").task_id)
    queue.claim_reply("d")
    queue.fail(claimed("failed"), "no", retryable=False)
    queue.receive_all([envelope("late", deadline=1.0), envelope("far", hops=4), envelope("pending")], AUTH)
    claimed("running")
    counts = queue.counts()
    assert (counts.received, dict(counts.open)) == (7, {"pending": 1, "running": 1})
    assert dict(counts.ended) == dict.fromkeys(("done", "cancelled", "failed", "expired", "hop_limit"), 1)
    assert dict(counts.delivery) == {"pending": 3, "sending": 1, "sent": 1, "dead": 0}


@also_async
def test_8_3_the_timeline_tells_all_changes(queue, clock):
    """Each change of the task and of its reply is there: when, from what, to what, by whom and why.

    Nobody gave the task back when the second lease ended.
    """
    task_id = queue.receive(envelope(max_attempts=4), AUTH).task_id
    clock.advance(1)
    queue.fail(queue.claim("one"), "no luck")
    clock.advance(BACKOFF_SECONDS)
    queue.claim("two")
    clock.advance(10)
    queue.release(queue.claim("three"))
    queue.finish(queue.claim("four"), 1)
    clock.advance(1)
    queue.settle(queue.claim_reply("d"), delivered=False, error="nobody there")
    clock.advance(BACKOFF_SECONDS)
    queue.settle(queue.claim_reply("e"), delivered=True)
    timeline = queue.explain(task_id).timeline
    assert [(step.at, step.subject, step.to_state, step.owner, step.fence) for step in timeline] == [
        (1000.0, "task", "pending", None, 0),
        (1001.0, "task", "running", "one", 1),
        (1001.0, "task", "pending", "one", 1),
        (1003.0, "task", "running", "two", 2),
        (1013.0, "task", "pending", None, 2),
        (1013.0, "task", "running", "three", 3),
        (1013.0, "task", "pending", "three", 3),
        (1013.0, "task", "running", "four", 4),
        (1013.0, "task", "done", "four", 4),
        (1013.0, "reply", "pending", None, 0),
        (1014.0, "reply", "sending", "d", 1),
        (1014.0, "reply", "pending", "d", 1),
        (1016.0, "reply", "sending", "e", 2),
        (1016.0, "reply", "sent", "e", 2),
    ]
    assert [step.attempt for step in timeline] == [0, 1, 1, 2, 2, 3, 3, 3, 3, 0, 1, 1, 2, 2]
    for subject in ("task", "reply"):
        steps = [step for step in timeline if step.subject == subject]
        assert all(one.to_state == two.from_state for one, two in itertools.pairwise(steps))
    assert (timeline[2].reason, timeline[11].reason) == ("no luck", "nobody there")


def test_8_1_and_8_3_one_moment(engine, own_queue, queue):
    """What is read belongs together, though others go on while it is read."""
    steps: list[Any] = []

    @sa.event.listens_for(engine, "after_cursor_execute")
    def go_on(connection, cursor, statement, *_):
        if steps and statement.startswith("SELECT"):
            steps.pop(0)()

    task_id = queue.receive(envelope(), AUTH).task_id
    claim = queue.claim("w")
    steps += [lambda: queue.finish(claim, 1), lambda: queue.settle(queue.claim_reply("d"), delivered=True)]
    story = own_queue.explain(task_id)
    assert (story.task.state, story.reply, story.timeline[-1].to_state) == ("running", None, "running")
    steps += [partial(queue.receive, envelope(f"m-{number}"), AUTH) for number in range(3)]
    counts = own_queue.counts()
    assert sum(counts.open.values()) + sum(counts.ended.values()) == counts.received == 1
    assert sum(counts.delivery.values()) == sum(counts.ended.values())


@pytest.mark.parametrize(
    ("end", "reason"),
    [
        (lambda queue, clock, claim: queue.fail(claim, "no luck", retryable=False), "no luck"),
        (lambda queue, clock, claim: queue.cancel(claim.task_id, why="not needed"), "not needed"),
        (lambda queue, clock, claim: (clock.advance(1000), queue.reconcile()), "deadline reached"),
    ],
)
def test_8_3_how_it_ended(queue, clock, claimed, end, reason):
    """The reason of the end stands in the sentence about the end, and in the timeline."""
    claim = claimed()
    assert "w" in queue.explain(claim.task_id).work
    end(queue, clock, claim)
    story = queue.explain(claim.task_id)
    assert reason in story.ending
    assert [step.reason for step in story.timeline if step.to_state == story.task.state] == [reason]


def test_8_3_every_stage_has_its_words(queue, clock):
    """The sentences change with what happens, each stage has one, and `str` shows them all."""
    task_id = queue.receive(envelope("order-7"), AUTH).task_id
    stories = [queue.explain(task_id)]
    for step in (
        lambda: queue.claim("w"),
        lambda: clock.advance(10),
        lambda: queue.finish(queue.claim("v"), 1),
        lambda: queue.claim_reply("d"),
        lambda: clock.advance(10),
        lambda: queue.settle(queue.claim_reply("d"), delivered=True),
    ):
        step()
        stories.append(queue.explain(task_id))
    assert len({(story.work, story.ending, story.delivery, story.next) for story in stories}) == len(stories)
    for story in stories:
        assert all(name in story.received for name in ("agent-a", "order-7"))
        words = (story.received, story.work, story.ending, story.delivery, story.next)
        assert all(text and text in str(story) for text in words)


def test_8_3_a_reply_that_nobody_has_claimed_is_kept_for_its_recipient(queue):
    """`recovery status` lists such replies as "kept until collected"."""
    task_id = queue.receive(envelope(), AUTH).task_id
    queue.finish(queue.claim("w"), 1)
    assert queue.explain(task_id).delivery == "reply is kept until 'agent-a' collects it"


def test_8_3_foreign_text_cannot_control_the_terminal(queue, claimed):
    """A reason with line ends or escape sequences is shown harmlessly."""
    claim = claimed()
    queue.fail(claim, "no\r\n\x1b[2J\u202e luck", retryable=False)
    shown = str(queue.explain(claim.task_id))
    assert not {"\r", "\x1b", "\u202e"} & set(shown)


def test_8_6_records_hide_their_content(queue, claimed, delivering):
    """The repr of everything that is handed out leaves out payloads, results and error texts."""
    claim = claimed(payload={"password": SECRET})
    shown = [envelope(payload={"password": SECRET}), claim, queue]
    queue.finish(claim, SECRET)
    delivery = queue.claim_reply("d")
    queue.settle(delivery, delivered=False, error=SECRET)
    shown += [delivery, queue.task(claim.task_id), *queue.replies(), queue.explain(claim.task_id)]
    for thing in shown:
        assert SECRET not in repr(thing)


def test_8_6_errors_and_logs_hide_content(backend, queue, engine, caplog):
    """What the database says about a row it refuses is not repeated, neither by the error nor by its causes."""
    caplog.set_level(logging.DEBUG)
    payload = {"password": SECRET}
    queue.receive(envelope("known", payload=payload), AUTH)
    with engine.begin() as connection:
        if backend == "postgresql":
            connection.execute(sa.text("ALTER TABLE inbox ADD CHECK (message_id <> 'bad')"))
        else:
            refuse = "BEGIN SELECT RAISE(ABORT, 'no'); END"
            statement = f"CREATE TRIGGER bad BEFORE INSERT ON inbox WHEN NEW.message_id = 'bad' {refuse}"
            connection.exec_driver_sql(statement)
    errors = []
    for message, kind in (("bad", StatementFailed), ("known", PayloadCollision)):
        with pytest.raises(kind) as caught:
            queue.receive(envelope(message, payload=payload, priority=1), AUTH)
        errors += traceback.format_exception(caught.value)
    assert SECRET not in "".join(errors) + caplog.text


def test_8_6_errors_hide_the_password():
    """A URL that cannot be used is not repeated with its password."""
    for url in (f"mysql://me:{SECRET}@host/db", f"postgresql://me:{SECRET}@127.0.0.1:1/db", f"nonsense:{SECRET}"):
        with pytest.raises(RecoveryError) as caught:
            Queue.open(url, **SETTINGS)
        assert SECRET not in "".join(traceback.format_exception(caught.value))


@also_async
def test_8_2_tasks_are_listed_in_pages(queue, clock):
    """The newest first, or the oldest; a page begins after the last task of the page before."""
    for number in range(5):
        queue.receive(envelope(f"m-{number}", queue="even" if number % 2 == 0 else "odd"), AUTH)
        clock.advance(10)
    queue.cancel(queue.tasks(message_id="m-3")[0].task_id)

    def names(**wanted):
        return "".join(task.message_id[-1] for task in queue.tasks(**wanted))

    assert (names(), names(newest=False), names(limit=2)) == ("43210", "01234", "43")
    assert names(after=queue.tasks(limit=2)[-1], limit=2) == "21"
    assert names(after=queue.tasks(limit=2, newest=False)[-1], newest=False) == "234"
    assert (names(queue="even"), names(state="pending"), names(state="cancelled")) == ("420", "4210", "3")
    assert (names(since=1010, until=1030), names(sender="agent-b"), names(message_id="-2")) == ("21", "", "2")
    for wrong in ({"limit": 0}, {"limit": 1001}, {"state": "lost"}, {"queue": ""}, {"since": "today"}):
        with pytest.raises(InvalidEnvelope):
            queue.tasks(**wrong)


@also_async
def test_8_5_explain_finds_a_task(queue):
    """By its id, 8 or more first characters of it, or the message id, if exactly one task matches."""
    first = queue.receive(envelope("m-1"), AUTH).task_id
    second = queue.receive(envelope("m-1", sender="agent-b"), AUTH_B).task_id
    only = queue.receive(envelope("only"), AUTH).task_id
    assert [queue.explain(text).task_id for text in (only, only[:8], "only")] == [only] * 3
    with pytest.raises(NotFound) as several:
        queue.explain("m-1")
    assert set(several.value.matches) == {first, second}
    for unknown in ("unknown", only[:7], "", None, 7):
        with pytest.raises(NotFound) as none:
            queue.explain(unknown)
        assert none.value.matches == ()


@also_async
def test_8_2_replies_are_listed_in_pages(queue, clock):
    """By state and recipient, the oldest first; a page begins after the last reply of the page before."""
    for number in range(5):
        fields = {"reply_to": "agent-b" if number % 2 else "agent-a"}
        queue.cancel(queue.receive(envelope(f"m-{number}", **fields), AUTH).task_id)
        clock.advance(number % 2)
    everything = queue.replies()
    assert queue.replies(limit=2) + queue.replies(after=everything[1]) == everything
    assert queue.replies(recipient="agent-b") == [everything[1], everything[3]]
    queue.settle(queue.claim_reply("d"), delivered=True)
    assert [len(queue.replies(state=state)) for state in ("pending", "sending", "sent")] == [4, 0, 1]
    for wrong in ({"state": "kept"}, {"recipient": ""}, {"limit": 0}):
        with pytest.raises(InvalidEnvelope):
            queue.replies(**wrong)


@also_async
def test_8_2_a_lost_task_waits(queue, clock, claimed):
    """A task whose lease has ended counts as waiting, not as running, in every list and count."""
    claim = claimed()
    assert (queue.counts().open, len(queue.tasks(state="running"))) == ({"pending": 0, "running": 1}, 1)
    clock.advance(10)
    assert (queue.counts().open, queue.tasks(state="running")) == ({"pending": 1, "running": 0}, [])
    assert [(task.task_id, task.state) for task in queue.tasks(state="pending")] == [(claim.task_id, "pending")]
    (status,) = queue.queues()
    assert (status.queue, status.waiting, status.running, status.oldest_at) == ("only m-1", 1, 0, 1000.0)


@also_async
def test_8_13_queues(queue, clock, claimed):
    """Each queue has its numbers, and says whether it is paused."""
    queue.receive(envelope("later", queue="mail", delay=60), AUTH)
    queue.receive(envelope("now", queue="mail"), AUTH)
    queue.cancel(queue.receive(envelope("never", queue="mail"), AUTH).task_id)
    queue.pause("empty", why="not yet")
    assert queue.queues() == [
        QueueStatus("empty", 0, 0, 0, 0, None, "paused: not yet"),
        QueueStatus("mail", waiting=1, later=1, running=0, ended=1, oldest_at=1000.0, paused=None),
    ]


MONTH = 2_592_000.0


@also_async
def test_8_7_purge(queue, clock, engine):
    """A task goes 30 days after its end, with everything about it. Open and younger ones stay."""
    old, young = (queue.receive(envelope(name, deadline=None), AUTH).task_id for name in ("old", "young"))
    queue.receive(envelope("open", deadline=1e9), AUTH)
    queue.fail(queue.claim("w"), "once")
    clock.advance(BACKOFF_SECONDS)
    assert queue.cancel(old)
    clock.advance(1)
    queue.cancel(young)
    clock.advance(MONTH - 1.001)
    assert queue.purge() == 0
    clock.advance(0.001)
    assert queue.purge() == 1
    assert (queue.task(old), queue.task(young).state, queue.task(young).sender) == (None, "cancelled", "agent-a")
    assert [task.message_id for task in queue.tasks()] == ["open", "young"]
    with engine.connect() as connection:
        left = [connection.execute(sa.text(f"SELECT count(*) FROM {name}")).scalar() for name in ("inbox", "outbox")]
    assert left == [2, 1]


@also_async
def test_8_7_a_chain_goes_as_a_whole(queue, clock):
    """A task stays until its last retry has ended for long enough."""
    first = queue.receive(envelope(deadline=None), AUTH).task_id
    queue.cancel(first)
    clock.advance(MONTH - 10)
    second = queue.retry(first).task_id
    clock.advance(100)
    assert queue.purge() == 0
    queue.cancel(second)
    clock.advance(MONTH)
    assert (queue.purge(), queue.tasks()) == (2, [])


@pytest.mark.slow
def test_8_7_many_tasks_and_a_long_chain(queue, clock):
    """More than fit one transaction are deleted too."""
    queue.receive_all([envelope(f"m-{number}", deadline=1.0) for number in range(1_990)], AUTH)
    task_id = queue.receive(envelope("again", deadline=None), AUTH).task_id
    for _ in range(20):
        queue.cancel(task_id)
        task_id = queue.retry(task_id).task_id
    queue.cancel(task_id)
    clock.advance(MONTH)
    assert (queue.purge(), queue.counts().received) == (2_011, 0)


@pytest.mark.parametrize("count", [1, 1_001])
def test_8_7_a_clock_that_was_ahead_keeps_no_later_task(queue, clock, engine, count):
    """The tasks of that time stay until they are old."""
    ahead = Queue(engine, **SETTINGS, clock=ManualClock(clock.now + 12 * MONTH))
    ahead.receive_all([envelope(f"ahead-{number}", deadline=1.0) for number in range(count)], AUTH)
    queue.receive_all([envelope(f"m-{number}", deadline=1.0) for number in range(3)], AUTH)
    clock.advance(MONTH)
    assert (queue.purge(), queue.counts().received) == (3, count)


@also_async
def test_8_8_fences_go_on_after_a_purge(queue, clock):
    """The same message creates a new task. Claims and deliveries from before the purge stay invalid."""
    old = envelope(deadline=None)
    queue.receive(old, AUTH)
    for _ in range(3):
        queue.release(queue.claim("w"))
    claim = queue.claim("w")
    queue.cancel(claim.task_id)
    delivery = queue.claim_reply("d")
    queue.settle(delivery, delivered=True)  # A reply that is still being tried would keep its task.
    clock.advance(MONTH)
    assert queue.purge() == 1
    assert queue.receive(old, AUTH).duplicate is False
    again = queue.claim("w")
    assert (again.task_id, again.fence, again.attempt) == (claim.task_id, 5, 1)
    with pytest.raises(Fenced):
        queue.finish(claim, 1)
    queue.finish(again, 1)
    assert queue.claim_reply("d").fence > delivery.fence
    with pytest.raises(Fenced):
        queue.settle(delivery, delivered=True)
    assert [step.fence for step in queue.explain(claim.task_id).timeline] == [0, 5, 5, 0, 5]


def test_8_8_receipts_are_kept_twice_as_long(queue, receiver, clock):
    """A reply that is delivered late still has one effect."""
    receiver.accept("reply:1", "{}")
    clock.advance(2 * MONTH - 1)
    queue.purge()
    assert receiver.accept("reply:1", "{}").duplicate
    clock.advance(1)
    queue.purge()
    assert not receiver.accept("reply:1", "{}").duplicate


def test_8_9_backup(backend, queue, tmp_path, claimed):
    """SQLite: the copy has everything that was stored. On PostgreSQL the error names pg_dump."""
    file = tmp_path / "copy.db"
    claimed()
    if backend == "postgresql":
        with pytest.raises(Misconfigured, match="pg_dump"):
            queue.backup(file)
        return
    queue.backup(file)
    assert file.stat().st_mode & 0o777 == 0o600
    for wrong in (file, tmp_path / "missing" / "copy.db"):
        with pytest.raises(Misconfigured):
            queue.backup(wrong)
    restore(f"sqlite:///{tmp_path}/new.db", file)
    with Queue.open(f"sqlite:///{tmp_path}/new.db") as copy:
        assert [task.message_id for task in copy.tasks()] == ["m-1"]


def test_8_10_restore(new_migrated, backend, tmp_path):
    """The database is as it was, and every claim from before is invalid. Nobody may have it open."""
    url = new_migrated()
    if backend == "postgresql":
        with pytest.raises(Misconfigured, match="recovery restored"):
            restore(url, tmp_path / "copy.db")
        return
    with Queue.open(url, **SETTINGS) as queue:
        queue.receive_all([envelope("done", deadline=4e9), envelope("running", deadline=4e9)], AUTH)
        done, running = queue.claim_batch("w", 2)
        queue.finish(done, 1)
        queue.backup(tmp_path / "copy.db")
        queue.finish(running, 2)
        queue.receive(envelope("after"), AUTH)
        with pytest.raises(Busy, match="open"):
            restore(url, tmp_path / "copy.db")
        assert queue.counts().received == 3
    restore(url, tmp_path / "copy.db")
    with Queue.open(url, **SETTINGS) as queue:
        assert [(task.message_id, task.state) for task in queue.tasks()] == [("running", "pending"), ("done", "done")]
        queue.finish(done, 1)
        with pytest.raises(Fenced):
            queue.finish(running, 2)
        assert queue.claim("w").fence > 10**12
    (tmp_path / "text").write_text("no database")
    for wrong in ("text", "missing"):
        with pytest.raises(Misconfigured):
            restore(url, tmp_path / wrong)
    with Queue.open(url, **SETTINGS) as queue:
        assert queue.counts().received == 2


@also_async
def test_8_11_restored(queue, clock, claimed):
    """Claims and deliveries from before are invalid for ever, even if the same worker claims again."""
    running, once, done = claimed(), claimed("once", max_attempts=1), claimed("done")
    queue.finish(done, 1)
    delivery = queue.claim_reply("d")
    waiting = queue.receive(envelope("waiting"), AUTH).task_id
    queue.restored()
    assert [queue.task(claim.task_id).state for claim in (running, once)] == ["pending", "failed"]
    new = queue.claim("w", ("only m-1",))
    assert (new.task_id, new.attempt) == (running.task_id, 1)
    assert new.fence > 1000
    assert queue.claim("w").task_id == waiting
    for invalid in (running, once):
        with pytest.raises(Fenced):
            queue.finish(invalid, 2)
    queue.finish(done, 1)
    with pytest.raises(Fenced):
        queue.settle(delivery, delivered=True)
    again = next(
        reply for reply in (queue.claim_reply("d"), queue.claim_reply("d")) if reply.reply_id == delivery.reply_id
    )
    assert again.attempt == 1
    assert again.fence > delivery.fence
    queue.restored()
    assert queue.claim("w", ("only m-1",)).fence > new.fence


@also_async
def test_8_12_workers(queue, clock, claimed):
    """Each worker of the last hour is listed, with its queues and the tasks that it has claimed."""
    queue.note_worker("w", ["mail", "code"])
    claim = claimed()
    clock.advance(5)
    queue.note_worker("v")
    queue.note_worker("w", ["mail"])
    assert queue.workers() == [
        WorkerStatus("v", ("default",), 1005.0, ()),
        WorkerStatus("w", ("mail",), 1005.0, (claim.task_id,)),
    ]
    clock.advance(10)
    assert queue.workers()[1].claims == ()
    clock.advance(3590)
    assert queue.workers() == []


def test_8_3_why_a_task_waits(queue, clock):
    """It says when a task can be claimed, and if nobody works on its queue."""
    task_id = queue.receive(envelope(delay=60), AUTH).task_id
    assert "in 60.0 s" in queue.explain(task_id).next
    clock.advance(60)
    assert "'default', but no worker serves the queue" in queue.explain(task_id).next
    queue.note_worker("w")
    assert queue.explain(task_id).next == "a worker claims the task"
