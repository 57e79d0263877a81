"""What happened to the first users, each with the outcome that they wanted. An hour passes in a moment."""

from __future__ import annotations

import threading
import time
from typing import Any

import pytest
import sqlalchemy as sa

from recovery import CommitUnknown, Unavailable
from recovery.handlers import should_stop
from recovery.storage.settings import DEFAULT_BACKOFF
from recovery.worker import Worker
from recovery.worker.dispatcher import Dispatcher
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import AUTH, AUTH_B, LEASE_SECONDS, envelope

HOUR = 3600.0


class Away:
    """A queue or receiver that cannot be reached for an hour, from the moment of `begin`."""

    def __init__(self, subject, clock, error):
        self._subject, self._clock, self._error = subject, clock, error
        self._until = float("-inf")

    def begin(self):
        """Be away from now on."""
        self._until = self._clock.now + HOUR

    @property
    def runtime(self):
        """It is away with the queue."""
        runtime = Away(self._subject.runtime, self._clock, self._error)
        runtime._until = self._until
        return runtime

    def __getattr__(self, name):
        member = getattr(self._subject, name)

        def call(*arguments, **options):
            if self._clock.now < self._until:
                self._clock.advance(20)
                raise self._error
            return member(*arguments, **options)

        return call if callable(member) else member


@pytest.fixture
def defaults(open_queue, clock):
    """A queue with the default settings."""
    return open_queue(
        lease_seconds=60.0, backoff=30.0, delivery_backoff=60.0, delivery_attempts=None, delivery_lease_seconds=60.0
    )


@pytest.mark.slow
@pytest.mark.parametrize("error", [ConnectionRefusedError(), ValueError("503")])
def test_a_receiver_is_away_for_an_hour(defaults, receiver, clock, error):
    """All replies are delivered when it is back."""
    for number in range(5):
        defaults.cancel(defaults.receive(envelope(f"m-{number}"), AUTH).task_id)
    away: Any = Away(receiver, clock, error)
    away.begin()
    Dispatcher(defaults, away).run(drain=True)
    assert (defaults.counts().delivery["sent"], receiver.effect_count()) == (5, 5)


@pytest.mark.release(part="soaks")
def test_everything_fails_for_an_hour(open_queue, clock):
    """No task fails for good while an API key is wrong, and all are done once it is corrected."""
    defaults = open_queue(lease_seconds=60.0, backoff=DEFAULT_BACKOFF)
    defaults.receive_all([envelope(f"m-{number}", deadline=None) for number in range(80)], AUTH)
    until = clock.now + HOUR
    states = []
    failures = []

    def handler(payload):
        if clock.now < until:
            failures.append(clock.now)
            raise PermissionError("wrong key")

    def report(outcome):
        states.append(outcome.state)
        if states.count("done") + states.count("failed") == 80:
            worker.stop()

    worker = Worker(defaults, handler, report=report, slots=20)
    worker.run()
    assert (set(states), defaults.counts().ended["done"]) == ({"pending", "done"}, 80)
    assert len(failures) <= 80 * 6  # The wait after a sixth failure is longer than the outage.


@pytest.mark.slow
def test_clean_restarts_during_a_long_task(queue):
    """They cost no attempt: the task is done by the fourth worker."""
    queue.receive(envelope(), AUTH)
    outcomes: list[Any] = []

    def long(payload):
        worker.stop()
        while True:
            time.sleep(0.01)  # Until it is interrupted.

    for _ in range(3):
        worker = Worker(queue, long, grace_seconds=0.0, report=outcomes.append)
        worker.run()
    Worker(queue, lambda payload: "done at last", report=outcomes.append).run(once=True)
    assert [(outcome.state, outcome.attempt) for outcome in outcomes] == [("pending", 1)] * 3 + [("done", 1)]


@pytest.mark.parametrize("is_noticed", [False, True])
def test_4_11_a_laptop_sleeps_during_a_task(defaults, open_queue, clock, is_noticed):
    """The lease has ended, but nobody else has the task: its result counts, and the handler runs once."""
    defaults.receive(envelope(deadline=None), AUTH)
    other = open_queue()
    calls = []

    def handler(payload):
        calls.append(payload)
        for _ in range(3):
            clock.advance(HOUR)
            if is_noticed:
                other.reconcile()
        return 5

    Worker(defaults, handler).run(drain=True)
    task = defaults.wait(defaults.tasks()[0].task_id, 0)
    assert (len(calls), task.state, task.result, task.attempts) == (1, "done", 5, 1)


@pytest.mark.parametrize("error", [Unavailable(), CommitUnknown()])
def test_4_10_the_database_is_away_when_a_handler_ends(defaults, clock, caplog, error):
    """The worker keeps the result until it can be stored, says so once, and the work is not done again."""
    defaults.receive(envelope(deadline=None), AUTH)
    away: Any = Away(defaults, clock, error)
    calls = []

    def handler(payload):
        calls.append(payload)
        away.begin()
        return 5

    Worker(away, handler).run(drain=True)
    task = defaults.tasks()[0]
    assert (len(calls), task.state, task.result, task.attempts) == (1, "done", 5, 1)
    assert len(caplog.records) == 2  # And once that the database is back.


def test_a_worker_lets_others_resume_first(defaults, clock):
    """After an outage or a sleep, it claims nothing for half a lease."""
    defaults.receive(envelope(deadline=None), AUTH)
    away: Any = Away(defaults, clock, Unavailable())
    claimed_at = []
    away.begin()
    back_at = clock.now + HOUR
    Worker(away, lambda payload: claimed_at.append(clock.now)).run(drain=True)
    assert claimed_at[0] >= back_at + 30


@pytest.mark.slow
def test_replies_of_two_senders(queue, clock, new_migrated, open_queue):
    """Each of two receivers gets the replies to its own name."""
    for number in range(10):
        queue.receive(envelope(f"a-{number}"), AUTH)
        queue.receive(envelope(f"b-{number}", sender="agent-b"), AUTH_B)
    Worker(queue, lambda payload: None).run(drain=True)
    got: dict[str, list[str]] = {"agent-a": [], "agent-b": []}

    class Receiver:
        def __init__(self, name):
            self._name = name

        def accept(self, reply_id, payload):
            """Note the sender of the message that is answered."""
            got[self._name].append(queue.task(reply_id.removeprefix("reply:")).sender)
            raise Unavailable if len(got[self._name]) == 3 else ValueError

    for name in got:
        dispatcher = Dispatcher(open_queue(delivery_attempts=1), Receiver(name), recipients=[name])
        dispatcher.run(drain=True)
        assert dispatcher.has_failed
    assert got == {name: [name] * 11 for name in got}


def test_one_damaged_row(queue, engine):
    """The worker goes on with the healthy tasks."""
    queue.receive_all([envelope(f"m-{number}") for number in range(6)], AUTH)
    with engine.begin() as connection:
        connection.exec_driver_sql("UPDATE inbox SET payload = '{' WHERE message_id = 'm-3'")
    Worker(queue, lambda payload: None).run(drain=True)
    assert (queue.counts().ended["done"], queue.counts().ended["failed"]) == (5, 1)


def test_a_cancelled_task_interrupts_its_handler(queue, clock):
    """The handler can also ask whether it should stop."""
    task_id = queue.receive(envelope(), AUTH).task_id
    outcomes, answers = [], []

    def handler(payload):
        answers.append(should_stop())
        queue.cancel(task_id)
        clock.advance(LEASE_SECONDS / 2)
        try:
            while True:
                time.sleep(0.01)  # Until it is interrupted.
        finally:
            answers.append(should_stop())

    Worker(queue, handler, report=outcomes.append).run(once=True)
    assert ([outcome.state for outcome in outcomes], answers) == (["lost"], [False, True])
    assert queue.task(task_id).state == "cancelled"


def test_an_attempt_takes_too_long(queue, clock):
    """It has failed, with the limit in its reason."""
    queue.receive(envelope(max_attempts=1), AUTH)

    def handler(payload):
        clock.advance(2)
        time.sleep(60)  # Until it is interrupted.

    Worker(queue, handler, timeout_seconds=2.0).run(once=True)
    assert queue.tasks()[0].reason == "timed out after 2 s"


@only_postgresql
def test_4_10_a_claim_is_resumed_while_its_result_is_being_stored(own_queue, engine, clock):
    """The exchange has read the row before the resumption commits, and decides after it."""
    is_resuming, has_read, is_resumed, calls = threading.Event(), threading.Event(), threading.Event(), []

    @sa.event.listens_for(engine, "after_cursor_execute")
    def take_turns(connection, cursor, statement, *_):
        if threading.current_thread().name == "recovery-renew" and statement.startswith("UPDATE"):
            is_resuming.set()
            has_read.wait(30)
        elif is_resuming.is_set() and not has_read.is_set() and "inbox.payload" in statement:
            has_read.set()
            is_resumed.wait(30)

    def handler(payload):
        calls.append(payload)
        if len(calls) == 1:
            clock.advance(HOUR)
            is_resuming.wait(30)

    task_id = own_queue.receive(envelope(deadline=None), AUTH).task_id
    Worker(own_queue, handler, on_claim=lambda claim: claim and claim.fence > 1 and is_resumed.set()).run(drain=True)
    assert (len(calls), has_read.is_set(), own_queue.task(task_id).state) == (1, True, "done")
