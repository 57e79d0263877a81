"""Fixtures: two connections that want the same row. The first has it, the second waits, then the first commits."""

from __future__ import annotations

import concurrent.futures
import contextlib
import threading
import time

import pytest
import sqlalchemy as sa

from recovery import Fenced, PayloadCollision

PATIENCE_SECONDS = 30
A_MOMENT_SECONDS = 0.1
WAITING = sa.text(
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
)


def outcome(call):
    """What a call returned, or the class of the refusal that it raised."""
    try:
        return call()
    except (Fenced, PayloadCollision) as refusal:
        return type(refusal)


class Rival:
    """Runs a call in another thread, on connections of its own."""

    def __init__(self, engine):
        self._engine = engine
        self._pool = concurrent.futures.ThreadPoolExecutor(1)

    def start(self, call):
        """Start the call, and return its future when it waits for a lock, or has ended without."""
        future = self._pool.submit(outcome, call)
        if self._engine.dialect.name == "sqlite":  # Nobody can see who waits for a SQLite file.
            concurrent.futures.wait([future], timeout=A_MOMENT_SECONDS)
            return future
        end = time.monotonic() + PATIENCE_SECONDS
        with self._engine.connect().execution_options(isolation_level="AUTOCOMMIT") as watcher:
            while not future.done() and not watcher.execute(WAITING).scalar():
                assert time.monotonic() < end, "the second call neither waits nor ends"
                time.sleep(0.001)
        return future

    def wait_until_blocked_by(self, connection):
        """On PostgreSQL, return once somebody waits for a lock of this connection."""
        blocked = sa.text("SELECT count(*) FROM pg_locks WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid))")
        end = time.monotonic() + PATIENCE_SECONDS
        while not connection.scalar(blocked):
            assert time.monotonic() < end, "nobody waits"
            time.sleep(0.001)

    def at_once(self, first, second):
        """Run two calls at the same moment, and return what both returned."""
        barrier = threading.Barrier(2, timeout=PATIENCE_SECONDS)
        future = self._pool.submit(lambda: (barrier.wait(), second())[1])
        barrier.wait()
        return first(), future.result(PATIENCE_SECONDS)

    def close(self):
        """End the thread."""
        self._pool.shutdown()


@pytest.fixture
def rival(engine):
    """Another thread."""
    made = Rival(engine)
    yield made
    made.close()


@pytest.fixture
def other(open_queue):
    """A second queue on the same database, with connections of its own."""
    return open_queue()


@pytest.fixture
def race(queue, engine, rival):
    """Runs `first(methods)` in an open transaction, starts `second()`, and ends the transaction. Returns both outcomes.

    With `commit=False`, the first one is rolled back, and must leave no trace.
    """

    def run(first, second, *, commit=True):
        with contextlib.ExitStack() as stack:
            connection = stack.enter_context(engine.connect())
            transaction = connection.begin()
            won = first(queue.on(connection))
            future = rival.start(second)
            if commit:
                transaction.commit()
            else:
                transaction.rollback()
        return won, future.result(PATIENCE_SECONDS)

    return run
