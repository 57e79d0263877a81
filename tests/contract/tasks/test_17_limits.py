"""Section 17: the limits of a queue bind all workers."""

import contextlib
import threading
import time

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

from recovery import App, Busy, InvalidEnvelope, Message, Postponed, Queue, QueueLimit, Unauthorized
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.queues import LEASE_SECONDS
from tests.plugins.service import ApiInThread
from tests.plugins.steps import attention


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


def send(queue, count, to="default", **options):
    return [ack.task_id for ack in queue.send_all([Message(to, {}, **options)] * count)]


def claims(queue, *queues):
    return queue.claim_batch("w", 100, queues or ["default"])


def test_17_1_limits_add_up(queue):
    send(queue, 5)
    queue.limit("default", rate="1/day", running=1, fair=True)
    assert queue.queues()[0].limit == QueueLimit("1/day", 1, True)
    assert len(claims(queue)) == 1
    queue.limit("default", running=3, per_tenant=2)
    assert (str(queue.queues()[0].limit), claims(queue)) == ("1/day, 3 at a time, 2 at a time for each tenant", [])
    queue.limit("default", rate=None, per_tenant=None)
    assert queue.queues()[0].limit == QueueLimit(None, 3, True)
    assert len(claims(queue)) == 2
    queue.limit("default")
    assert (queue.queues()[0].limit, len(claims(queue))) == (None, 2)


@on_sqlite
@pytest.mark.parametrize(
    ("field", "value"),
    [
        *(("rate", rate) for rate in ("0/minute", "5/week", "5", 5, "", "0.3/day", "9" * 1_000_000)),
        *(("running", running) for running in (0, -1, 10_001, True, "5")),
        ("fair", "yes"),
        ("queue", "q" * 1_000_000),
    ],
    ids=lambda value: repr(value)[:12],
)
def test_17_1_a_bad_limit_is_refused(queue, unchanged, field, value):
    with unchanged(), pytest.raises(InvalidEnvelope) as refusal:
        queue.limit(**{"queue": "default", field: value})
    assert refusal.value.field == field
    assert len(str(refusal.value)) < 200


def test_17_2_every_ending_frees_a_place(queue):
    send(queue, 20)
    claim = queue.claim("w")
    queue.limit("default", running=1)
    for end in (
        lambda claim: queue.finish(claim, None),
        lambda claim: queue.fail(claim, "no"),
        queue.release,
        lambda claim: queue.cancel(claim.task_id),
    ):
        assert claims(queue) == []
        end(claim)
        (claim,) = claims(queue)


def test_17_2_a_request_that_waits_takes_no_place(queue):
    queue.limit("default", running=1)
    (task_id,) = send(queue, 1)
    run_claimable(queue, lambda payload, task: payload.get("n") or task.call("default", {"n": 7}))
    assert queue.task(task_id).result == 7


def test_17_2_a_full_queue_recovers_ended_leases(queue, clock):
    queue.limit("default", running=2)
    send(queue, 2, max_attempts=2)
    for _ in range(2):  # The last attempt after a lost lease runs alone, and a worker claims it in another way.
        clock.advance(LEASE_SECONDS)
        assert len(claims(queue)) == 2
    clock.advance(LEASE_SECONDS)
    send(queue, 3)
    assert len(claims(queue)) == 2


def test_17_2_a_task_that_must_run_alone_obeys_the_limit_and_gets_its_turn(queue, clock):
    (alone,) = send(queue, 1, max_attempts=2)
    queue.claim("w")
    clock.advance(LEASE_SECONDS)
    queue.reconcile()
    queue.limit("default", rate="1/minute")
    send(queue, 3, priority=9)
    queue.finish(queue.claim("w"), None)
    assert run_claimable(queue, lambda payload: 1) == []
    clock.advance(60)
    assert [outcome.task_id for outcome in run_claimable(queue, lambda payload: 1)] == [alone]


def test_17_3_a_full_queue_delays_a_resume(queue, clock):
    queue.limit("default", running=1)
    send(queue, 3)
    late = queue.claim("w")
    clock.advance(LEASE_SECONDS)
    late = queue.resume(late)
    clock.advance(LEASE_SECONDS)
    (other,) = claims(queue)
    with pytest.raises(Busy, match="concurrency limit"):
        queue.resume(late)
    queue.finish(other, None)
    assert (queue.resume(late).attempt, claims(queue)) == (1, [])


@pytest.mark.parametrize("session", [False, True])
def test_17_3_a_full_queue_drops_no_result(queue, clock, engine, session):
    app = App(session=sessionmaker(engine))

    def outlives_its_lease():
        clock.advance(LEASE_SECONDS)
        assert len(claims(queue)) == 1
        return "done late"

    function = app.task(name="f", session=session)(
        (lambda session: outlives_its_lease()) if session else outlives_its_lease
    )
    queue.limit("default", running=1)
    task_id = queue.send(function.message()).task_id
    send(queue, 1)
    Worker(queue, app).step()
    assert (queue.task(task_id).result, queue.counts().open["running"]) == ("done late", 1)


@pytest.mark.parametrize(("rate", "burst", "in_a_minute"), [("600/minute", 10, 600), ("6/minute", 1, 6)])
def test_17_4_starts_are_even_and_an_idle_queue_saves_up_one_second(queue, clock, rate, burst, in_a_minute):
    queue.limit("default", rate=rate)
    send(queue, in_a_minute + 3 * burst)

    def start():
        return len(queue.finish_batch((claim, None) for claim in claims(queue)))

    assert (start(), start()) == (burst, 0)
    counts = [(clock.advance(1), start())[1] for _ in range(60)]
    assert (sum(counts), max(counts)) == (in_a_minute, burst)
    clock.advance(3_600)
    assert (start(), start()) == (burst, 0)


def test_17_4_setting_a_rate_again_gives_no_start(queue, clock):
    send(queue, 3)
    for expected in (1, 0):
        queue.limit("default", rate="1/hour")
        assert len(claims(queue)) == expected
    queue.limit("default", rate="1/second")
    clock.advance(1)
    assert len(claims(queue)) == 1


def test_17_5_keys_take_turns(queue, clock):
    queue.limit("default", fair=True)
    send(queue, 4, key="a")
    send(queue, 1, key="b")
    send(queue, 1, key="b")
    send(queue, 1, key="b", delay=100)
    order = []
    while clock.advance(1) and (claim := queue.claim("w")):
        order.append(claim.key)
        queue.finish(claim, None)
    assert "".join(order) == "ababaa"


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "held"), [(30, 30), (None, 60), (float("inf"), 3_600)])
def test_17_6_a_handler_holds_its_queue_for_everybody(queue, clock, way, seconds, held):
    @way.task()
    def mail():
        raise Postponed("The provider said 429.", seconds=seconds, everywhere=True)

    task_id = queue.send(mail.message()).task_id
    send(queue, 1, "other")
    with contextlib.suppress(ValueError):  # A pause without an end stops a worker that makes one step.
        Worker(queue, way.app).step()
    assert queue.task(task_id).attempts == 0
    assert [claim.queue for claim in claims(queue, "default", "other")] == ["other"]
    clock.advance(held - 1)
    assert claims(queue) == []
    assert "The provider said 429." in queue.queues()[0].limit.reason
    clock.advance(1)
    assert (len(claims(queue)), queue.queues()[0].limit) == (1, None)


def test_17_6_a_hold_outlasts_a_new_limit_and_ends_with_unpause(queue):
    def refused(payload):
        raise Postponed(everywhere=True)

    send(queue, 3)
    run_claimable(queue, refused)
    queue.limit("default", running=2)
    assert (claims(queue), queue.unpause("default"), queue.unpause("default")) == ([], True, False)
    assert len(claims(queue)) == 2


def test_17_7_a_claim_of_several_queues_keeps_its_order(queue):
    queue.limit("mail", running=2)
    queue.limit("sms", rate="1/day")
    for to, priority in [("default", 0), ("mail", 0), ("sms", 0), ("mail", 5), ("sms", 0), ("mail", 0), ("default", 0)]:
        send(queue, 1, to, priority=priority)
    names = ["default", "mail", "sms"]
    assert [claim.queue for claim in queue.claim_batch("w", 2, names)] == ["mail", "default"]
    assert [claim.queue for claim in claims(queue, *names)] == ["mail", "sms", "default"]


@pytest.mark.slow
@pytest.mark.parametrize("limits", [{"running": 1}, {"rate": "1/second", "running": 5}, {"rate": "20/second"}], ids=str)
def test_17_7_a_worker_waits_for_a_limit_without_spinning(engine, limits):
    """With one poll a second and no wake-ups, 60 tasks of a queue that runs one at a time would not end in time."""
    count = {None: 60, "1/second": 3, "20/second": 50}[limits.get("rate")]
    commits = []
    with Queue(engine, principal="shop") as queue:
        queue.limit("default", **limits)
        send(queue, count)
        worker = Worker(queue, lambda payload: None, slots=2)
        sa.event.listen(engine, "commit", commits.append)
        thread = threading.Thread(target=worker.run)
        thread.start()
        try:
            # Poll rarely, because the commits of these polls are counted too.
            wait_for(lambda: time.sleep(0.2) or not queue.has_open())
        finally:
            worker.stop()
            thread.join()
    assert len(commits) < 6 * count + 100


def test_17_8_the_limit_is_named_as_the_reason(queue):
    queue.note_worker("w", ["default"])
    task_id = send(queue, 2)[1]
    queue.limit("default", running=1)
    assert "but" not in queue.explain(task_id).next
    queue.claim("w")
    assert queue.explain(task_id).next.endswith("but the queue is limited to 1 at a time")
    assert attention(queue) == {}


@pytest.mark.slow
def test_17_1_only_an_operators_token_sets_limits_and_every_token_obeys(queue, command, clock, monkeypatch):
    def opened(name, **rights):
        monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token(name, **rights))
        return Queue.open(api.url)

    def refused(payload):
        raise Postponed("429", seconds=5, everywhere=True)

    send(queue, 3, "a/b")
    with (
        ApiInThread(command.url, clock=clock) as api,
        opened("worker", works_on=["a/b"]) as worker,
        opened("root", operates=True) as operator,
    ):
        with pytest.raises(Unauthorized, match="operator"):
            worker.limit("a/b", running=9)
        operator.limit("a/b", running=2)
        sender = queue.create_token("sender", sends_to=["a/b"])
        assert command.run("limit", "a/b", "--url", api.url, RECOVERY_TOKEN=sender).code == 2
        worker.claim("w", ["a/b"])
        run_claimable(worker, refused, queues=["a/b"])
        assert (worker.claim("w", ["a/b"]), worker.queues()[0].limit.held_until) == (None, clock.now + 5)
        clock.advance(5)
        assert [worker.claim("w", ["a/b"]) is None for _ in range(2)] == [False, True]
        operator.limit("a/b")
        assert worker.queues()[0].limit is None


@pytest.mark.slow
@on_sqlite
def test_17_1_the_command_sets_shows_and_removes_limits(command):
    assert (
        command.run("limit", "mail", "--rate", "9/hour", "--fair").out == "Limits of 'mail': 9/hour, keys take turns.\n"
    )
    assert command.run("limit", "mail", "--no-fair", "--per-tenant", 4).out.count("9/hour, 4 at a time for each") == 1
    changed = command.run("limit", "mail", "--running", 2, "--no-rate", "--no-per-tenant")
    assert changed.out == "Limits of 'mail': 2 at a time.\n"
    assert changed.err == "Before: 9/hour, 4 at a time for each tenant\n"
    assert "not both" in command.run("limit", "mail", "--running", 1, "--no-running").err
    assert changed.out in command.run("status").out
    for wrong in (["mail", "--rate", "0/minute"], ["--running", 1], ["mail", "--remove", "--fair"]):
        assert command.run("limit", *wrong).code == 2
    assert command.run("limit", "--json").json_lines()[0]["running"] == 2
    command.run("limit", "mail", "--remove")
    assert command.run("limit").out == "No queue has limits.\n"
