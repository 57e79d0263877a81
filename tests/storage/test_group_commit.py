"""Calls of several threads may share a COMMIT (1.4). A fault of one call never becomes a fault of another."""

from __future__ import annotations

import concurrent.futures
import contextlib
import random
import signal
import threading
import time

import pytest
import sqlalchemy as sa

from recovery import CommitUnknown, StatementFailed, Unavailable
from tests.plugins.databases import only_postgresql
from tests.plugins.processes import exit_code, fork
from tests.plugins.queues import AUTH, envelope
from tests.storage.commit_faults import at_commit

CALLERS = 16
INTERRUPTS = 10
MESSAGES = 50
NAMES = "abcdefgh"
PATIENCE_SECONDS = 30


@pytest.fixture
def pool():
    """Threads that call at the same time."""
    with concurrent.futures.ThreadPoolExecutor(CALLERS) as threads:
        yield threads


@only_postgresql
def test_1_4_a_lock_wait_delays_the_others_briefly(queue, engine, pool, rival):
    """While one thread waits for a locked task, the others finish theirs."""
    queue.receive_all([envelope(f"m-{number}") for number in range(50)], AUTH)
    locked, *claims = queue.claim_batch("w", 50)

    def finish(claim):
        began = time.monotonic()
        queue.finish(claim, 1)
        return time.monotonic() - began

    with engine.connect() as connection, connection.begin() as transaction:
        queue.on(connection).cancel(locked.task_id)
        waiting = rival.start(lambda: finish(locked))
        assert max(pool.map(finish, claims)) < 5  # Who waits for the lock gives up after 10 s.
        assert not waiting.done()
        transaction.rollback()
    waiting.result()


@pytest.mark.slow
def test_1_4_an_error_reaches_its_own_caller_only(queue, refuse, pool):
    """The database refuses some messages. Their senders are told, and all other messages are stored."""
    refuse("INSERT", "tasks", "NEW.priority = 7")

    def send(number):
        try:
            return queue.receive(envelope(f"m-{number}", priority=7 if number % 10 == 0 else 0), AUTH).duplicate
        except StatementFailed:
            return "refused"

    answers = list(pool.map(send, range(100)))
    assert answers == ["refused" if number % 10 == 0 else False for number in range(100)]
    assert queue.counts().received == 90


@pytest.mark.slow
def test_1_4_an_interrupt_stops_its_own_caller_only(queue):
    """One thread is interrupted again and again, wherever it is. The others go on, and later it does too."""
    interrupts = []

    def interrupt(number, _):
        interrupts.append(number)
        raise KeyboardInterrupt

    def program():
        with concurrent.futures.ThreadPoolExecutor(CALLERS) as pool:
            others = [pool.submit(send_many, queue, name) for name in NAMES]
            signal.signal(signal.SIGALRM, interrupt)
            for number in range(INTERRUPTS):
                with contextlib.suppress(KeyboardInterrupt):
                    signal.setitimer(signal.ITIMER_REAL, random.uniform(0.0001, 0.01))
                    # Not `signal.pause()`: another thread may get the signal, or a finalizer swallow the exception.
                    while len(interrupts) == number:
                        send_many(queue, f"interrupted {number}")
            for other in others:
                other.result(PATIENCE_SECONDS)
        queue.receive(envelope("at last"), AUTH)

    assert exit_code(fork(program)) == 0  # In a process of its own, pytest is not interrupted.
    assert queue.counts().received > len(NAMES) * MESSAGES


def send_many(queue, name):
    """Send some messages, one after the other."""
    for number in range(MESSAGES):
        queue.receive(envelope(f"{name} {number}"), AUTH)


@pytest.mark.parametrize("verb", ["receive", "finish"])
@pytest.mark.parametrize("is_answer_lost", [True, False])
def test_1_4_an_outage_after_a_shared_commit(queue, pool, verb, is_answer_lost):
    """The database goes down at a shared COMMIT. Callers get CommitUnknown if it may have stored their change."""
    queue.receive_all([envelope("first"), envelope("second")], AUTH)
    first, second = queue.claim_batch("w", 2)
    has_begun, may_go_on, is_down = threading.Event(), threading.Event(), threading.Event()

    def call(claim):
        if verb == "finish":
            return queue.finish(claim, 1)
        return queue.receive(envelope(f"after {claim.task_id}"), AUTH)

    def begin(_):
        if not has_begun.is_set():
            has_begun.set()
            may_go_on.wait(PATIENCE_SECONDS)
        if is_down.is_set():
            raise Unavailable

    def crash(_):
        is_down.set()
        raise CommitUnknown if is_answer_lost else Unavailable

    sa.event.listen(queue.engine, "begin", begin, insert=True)
    at_commit(queue.engine, "after" if is_answer_lost else "before", crash)
    alone = pool.submit(call, first)  # While this call is under way, the next one joins a group.
    assert has_begun.wait(PATIENCE_SECONDS)
    error = pool.submit(call, second).exception()
    may_go_on.set()
    assert (type(alone.exception()), type(error)) == (Unavailable, CommitUnknown if is_answer_lost else Unavailable)
    is_down.clear()
    counts = queue.counts()
    assert (counts.received - 2) + (2 - counts.open["running"]) == is_answer_lost
