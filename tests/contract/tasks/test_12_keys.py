"""Section 12: tasks with the same key run one at a time, in order."""

import pytest
import sqlalchemy as sa

from recovery import InvalidEnvelope, Message, PayloadCollision
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.plugins.queues import AUTH, AUTH_B, LEASE_SECONDS, envelope


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="agent-a")


def send(queue, name, key="k", to="default", **options):
    return queue.send(to, {"name": name}, message_id=name, key=key, **options).task_id


def claimable(queue):
    return [claim.message_id for claim in queue.claim_batch("w", 9, ["default", "other"])]


def states(queue):
    return [task.state for task in queue.tasks(newest=False)]


def test_12_1_one_at_a_time_in_order_of_receipt(queue, engine, clock):
    """Priority does not reorder a key's tasks. Other keys and queues go on, and a free key leaves no row."""
    for priority, name in enumerate("abc"):
        send(queue, name, priority=priority)
    first = queue.claim("w")
    others = [send(queue, "x", key="K"), send(queue, "y", to="other"), send(queue, "z", key=None)]
    assert (first.key, claimable(queue)) == ("k", ["x", "y", "z"])
    assert [task.message_id for task in queue.tasks(key="k", state="blocked")] == ["c", "b"]
    assert (queue.queues()[0].blocked, queue.queues()[0].waiting) == (2, 0)
    queue.finish(first, 1)
    for name in "bc":
        (claim,) = queue.claim_batch("w", 9)
        queue.finish(claim, 1)
        assert claim.message_id == name
    assert all(map(queue.cancel, others))
    clock.advance(10)  # They keep their keys until their leases expire.
    assert claimable(queue) == []
    with engine.connect() as connection:
        assert connection.scalar(sa.text("SELECT count(*) FROM task_keys")) == 0


def test_12_2_the_holder_keeps_its_key_until_it_ends(queue, clock):
    """Through a delay, a backoff and a lost lease. The next task keeps its own delay."""
    send(queue, "a", delay=1)
    send(queue, "b", delay=100)
    send(queue, "c")
    assert claimable(queue) == []
    clock.advance(1)
    queue.fail(queue.claim("w"), "no")
    for expected in ([], ["a"], ["a"], []):
        assert claimable(queue) == expected
        clock.advance(LEASE_SECONDS)
    assert states(queue) == ["failed", "pending", "blocked"]


def test_12_3_a_blocked_task_that_ends_passes_nothing_on(queue, clock):
    send(queue, "never holds", deadline=1)
    send(queue, "a", expires_in=9)
    queue.cancel(send(queue, "b"))
    send(queue, "c", expires_in=5)
    send(queue, "d")
    clock.advance(5)
    queue.reconcile()
    assert states(queue) == ["expired", "pending", "cancelled", "expired", "blocked"]
    clock.advance(4)
    assert claimable(queue) == ["d"]


@pytest.mark.parametrize(
    ("if_open", "expected", "remaining"),
    [("skip", ["blocked", "cancelled", "cancelled"], 0), ("replace", ["cancelled", "cancelled", "blocked"], 2)],
)
def test_12_4_if_open_counts_only_the_senders_blocked_tasks(queue, unchanged, if_open, expected, remaining):
    """The reason names the task that remains, the sender gets a reply, and a duplicate has no effect."""
    send(queue, "holder", if_open=if_open)
    queue.receive(envelope("of another", sender="agent-b", key="k"), AUTH_B)
    ids = [send(queue, "a", if_open=if_open)]
    ids += [ack.task_id for ack in queue.send_all([Message("default", {}, key="k", if_open=if_open)] * 2)]
    assert states(queue) == ["pending", "blocked", *expected]
    assert queue.wait(ids[1], 0).reason.endswith(ids[remaining])
    assert [reply.status for reply in queue.replies()] == ["cancelled"] * 2
    with unchanged():
        send(queue, "a", if_open=if_open)


def test_12_4_a_task_that_will_never_run_displaces_none(queue, clock):
    send(queue, "holder")
    send(queue, "late", expires_in=1)
    clock.advance(1)
    kept = send(queue, "kept", if_open="skip")
    send(queue, "too late", if_open="replace", deadline=1)
    assert queue.task(kept).state == "blocked"


def test_12_5_what_is_refused(queue, unchanged):
    queue.cancel(send(queue, "a"))
    with unchanged():
        send(queue, "a")
        for other in ({"key": "other"}, {"key": None}, {"if_open": "skip"}):
            with pytest.raises(PayloadCollision):
                send(queue, "a", **other)
        for wrong in ({"key": ""}, {"key": 7}, {"key": "a\x1fb"}, {"if_open": "no"}, {"if_open": "skip", "key": None}):
            with pytest.raises(InvalidEnvelope) as error:
                send(queue, "b", **wrong)
            assert error.value.field == next(iter(wrong))


def test_12_6_a_retry_and_then_join_the_end_of_the_line(queue):
    """The retry of an old message does not replace newer ones."""
    first = send(queue, "a", if_open="replace")
    send(queue, "b")
    send(queue, "c")
    queue.cancel(first)
    queue.retry(first)
    queue.finish(queue.claim("w"), 1, then=[Message("default", {"name": "d"}, key="k")])
    ran = []
    Worker(queue, lambda payload: ran.append(payload["name"]), slots=3).run(drain=True)
    assert ran == ["c", "a", "d"]


def asks(payload, task):
    return task.ask("boss", payload["name"])


def test_12_6_a_retry_goes_on_with_its_calls_only_in_its_turn(queue):
    """A suspended task holds its key. A retry that was cancelled while blocked has lost nothing."""
    first, _ = send(queue, "a"), send(queue, "b")
    run_claimable(queue, asks)
    assert states(queue) == ["suspended", "blocked", "asked"]
    for _ in range(2):
        queue.cancel(first)
        queue.retry(first)
    for name in "ba":
        run_claimable(queue, asks)
        (question,) = queue.questions()
        assert question.payload["question"] == name
        queue.answer(question.task_id, name, "boss")
    run_claimable(queue, asks)
    assert queue.wait(first, 0).result == "a"


def test_12_5_a_call_takes_no_key(queue):
    task_id = send(queue, "a")
    run_claimable(queue, lambda payload, task: task.call_all([Message("other", {}, key="k")]))
    assert "Give the key to the calling task" in queue.task(task_id).reason


def test_12_2_a_key_passes_twice_in_one_transaction(queue, clock):
    """Its holder expires and the next task is cancelled, with their chain."""
    root = send(queue, "root", key=None)
    queue.finish(queue.claim("w"), 1, then=[Message("default", {}, key="k", expires_in=span) for span in (1, 9)])
    send(queue, "last")
    clock.advance(1)
    queue.cancel(root, chain=True)
    assert states(queue) == ["done", "expired", "cancelled", "pending"]


def test_12_8_the_sweep_passes_on_what_an_earlier_release_has_ended(queue, engine, clock):
    """Also if the holder was purged meanwhile. Blocked tasks are never purged."""
    for name in "abc":
        send(queue, name, expires_in=30_000_000)
    with engine.begin() as connection:
        connection.execute(sa.text("UPDATE tasks SET state = 'done', ended_at = 1000 WHERE state = 'pending'"))
    clock.advance(queue.settings.retention_seconds)
    assert queue.purge() == 1
    for _ in range(2):
        queue.reconcile()
        assert states(queue) == ["pending", "blocked"]


def test_12_9_explain_says_what_a_task_waits_for(queue, clock):
    """It names the holder only to the holder's own sender."""
    first, second, third = (send(queue, name) for name in "abc")
    story = queue.explain(third)
    assert "key 'k'" in story.received
    assert f"task {first[:12]}, which is pending, and 1 blocked task" in story.next
    assert first[:12] not in str(queue.explain(queue.receive(envelope(sender="agent-b", key="k"), AUTH_B).task_id))
    skipped = send(queue, "d", if_open="skip")
    clock.advance(1)
    assert queue.cancel(third) and queue.cancel(first)
    timelines = [queue.explain(task_id).timeline for task_id in (second, third, skipped)]
    assert [[change.to_state for change in timeline if change.subject == "task"] for timeline in timelines] == [
        ["blocked", "pending"],
        ["blocked", "cancelled"],
        ["cancelled"],
    ]


def test_a_task_without_a_key_costs_no_statement_for_keys(own_queue, engine):
    own_queue.receive(envelope("keyed", queue="other", key="k"), AUTH)
    statements = []
    sa.event.listen(engine, "before_cursor_execute", lambda *call: statements.append(call[2]))
    own_queue.receive(envelope(), AUTH)
    own_queue.finish(own_queue.claim("w"), 1)
    assert statements and not [text for text in statements if "task_keys" in text]


def test_12_10_unique_skips_for_any_open_task_of_the_sender(queue, clock):
    queue.receive(envelope("theirs", sender="agent-b", key="k"), AUTH_B)
    first = send(queue, "a", if_open="unique", expires_in=100)
    skipped = [send(queue, "while blocked", if_open="unique")]
    queue.finish(queue.claim("w"), 1)
    skipped.append(send(queue, "while pending", if_open="unique"))
    claim = queue.claim("w")
    skipped.append(send(queue, "while running", if_open="unique", parent=claim))
    assert {queue.task(task_id).reason for task_id in skipped} == {f"skipped for the open task {first}"}
    clock.advance(100)
    send(queue, "after its deadline", if_open="unique")
    assert claimable(queue) == ["after its deadline"]


def test_12_10_unique_counts_a_retry_and_its_own_batch_but_not_the_task_that_ends(queue):
    again = Message("default", {}, key="k", if_open="unique")
    first, _ = queue.send_all([again] * 2)
    queue.cancel(first.task_id)
    queue.retry(first.task_id)
    queue.send(again)
    assert states(queue) == ["cancelled", "cancelled", "pending", "cancelled"]
    queue.finish(queue.claim("w"), 1, then=[again] * 2)
    assert states(queue)[4:] == ["pending", "cancelled"]


def debounce(queue, name):
    return send(queue, name, if_open="debounce", delay=5)


def test_12_11_only_the_last_of_a_burst_runs(queue, clock):
    task_ids = []
    for number in range(10):
        task_ids.append(debounce(queue, f"v{number}"))
        clock.advance(4)
        assert claimable(queue) == []
    debounce(queue, "v0")  # A duplicate has no effect.
    clock.advance(1)
    assert (claimable(queue), queue.task(task_ids[0]).reason) == (["v9"], f"replaced by task {task_ids[1]}")
    assert (states(queue), len(queue.replies())) == (["cancelled"] * 9 + ["running"], 9)


def test_12_11_a_batch_is_a_burst(queue, clock):
    queue.send_all([Message("default", {}, message_id=name, key="k", if_open="debounce", delay=5) for name in "abc"])
    clock.advance(5)
    assert (claimable(queue), states(queue)) == (["c"], ["cancelled", "cancelled", "running"])


@pytest.mark.slow
def test_12_11_a_steady_stream_waits_for_ten_delays(queue, clock):
    ran = []
    for second in range(105):
        debounce(queue, f"at {second}")
        if claim := queue.claim("w"):
            ran.append(claim.message_id)
            queue.finish(claim, 1)
        clock.advance(1)
    assert ran == ["at 50", "at 101"]


def test_12_11_work_that_has_begun_and_other_senders_are_spared(queue, clock):
    first = send(queue, "begun")
    queue.fail(queue.claim("w"), "not yet")
    queue.receive(envelope("theirs", sender="agent-b", key="k"), AUTH_B)
    for name in "ab":
        debounce(queue, name)
    assert states(queue) == ["pending", "blocked", "cancelled", "blocked"]
    queue.cancel(first)
    queue.retry(first)
    debounce(queue, "c")
    assert states(queue) == ["cancelled", "pending", "cancelled", "cancelled", "blocked", "blocked"]


@pytest.mark.parametrize("times", [{}, {"delay": 0}, {"run_at": 2000}])
def test_12_11_debounce_needs_a_delay(queue, times):
    with pytest.raises(InvalidEnvelope, match="needs a delay"):
        send(queue, "a", if_open="debounce", **times)


def test_12_11_a_task_that_has_reached_its_longest_wait_is_not_replaced(queue, clock):
    """Otherwise senders that overlap would keep it locked, and no claim would ever get it."""
    debounce(queue, "first")
    clock.advance(51)
    for name in ("second", "third"):
        debounce(queue, name)
    assert (states(queue), claimable(queue)) == (["pending", "cancelled", "blocked"], ["first"])
