"""Section 10 of the contract: one class for each kind of error, and the limits of the settings.

Errors that need a broken server, network or disk are in tests/backends.
"""

from __future__ import annotations

import contextlib
import inspect
from typing import Any

import pytest
import sqlalchemy as sa

import recovery
from recovery import (
    Backoff,
    Busy,
    InvalidEnvelope,
    ManualClock,
    Misconfigured,
    PayloadCollision,
    Queue,
    ReadOnly,
    RecoveryError,
    StatementFailed,
    Unauthorized,
    Unavailable,
    open_engine,
)
from tests.plugins.databases import only_postgresql
from tests.plugins.ports import free_port
from tests.plugins.queues import AUTH, SETTINGS, envelope


def test_10_1_busy(open_queue, engine, claimed, unchanged):
    """A lock that is not free within `busy_seconds` is Busy; nothing is changed, and the call may be repeated."""
    claim = claimed()
    impatient = open_queue(busy_seconds=0.2)
    with engine.connect() as connection, connection.begin() as transaction:
        assert impatient.on(connection).cancel(claim.task_id)
        for call in (lambda: impatient.finish(claim, 1), lambda: impatient.cancel(claim.task_id)):
            with pytest.raises(Busy) as caught:
                call()
            assert caught.value.retryable
        transaction.rollback()
    impatient.finish(claim, 1)


def test_10_1_busy_connections(database_url):
    """If all connections of the pool are in use for `busy_seconds`, the call is Busy too."""
    engine = open_engine(database_url, busy_seconds=0.1)
    with contextlib.ExitStack() as stack:
        queue = stack.enter_context(Queue(engine, **SETTINGS))
        with pytest.raises(sa.exc.TimeoutError):
            while True:
                stack.enter_context(engine.connect())
        with pytest.raises(Busy):
            queue.counts()
    engine.dispose()


def test_10_1_unavailable(queue):
    """Where no server listens, the error says so without delay."""
    with pytest.raises(Unavailable) as caught:
        Queue.open(f"postgresql://me@127.0.0.1:{free_port()}/db")
    assert caught.value.retryable


@pytest.fixture
def claim(queue, claimed):
    """A claim from before, and a task that waits."""
    queue.receive(envelope("waiting"), AUTH)
    return claimed()


@pytest.fixture
def read_only_url(backend, database_url, engine):
    """The URL of the database for somebody who can only read it."""
    if backend == "sqlite":
        return f"{database_url}?mode=ro"
    with engine.begin() as connection:
        name = sa.make_url(database_url).database
        connection.exec_driver_sql(f'ALTER DATABASE "{name}" SET default_transaction_read_only = on')
    return database_url


def test_10_1_read_only(claim, read_only_url, clock, unchanged):
    """Methods that write raise ReadOnly; those that read work."""
    with unchanged(), Queue.open(read_only_url, **SETTINGS, clock=clock) as queue:
        for call in (
            lambda: queue.receive(envelope("new"), AUTH),
            lambda: queue.claim("w"),
            lambda: queue.finish(claim, 1),
            lambda: queue.cancel(claim.task_id),
        ):
            with pytest.raises(ReadOnly):
                call()
        assert (queue.counts().received, queue.has_open(("only m-1",))) == (2, True)


def test_10_1_a_closed_queue(database_url):
    """Every method of a closed queue is Misconfigured; closing it again is harmless."""
    queue = Queue.open(database_url, **SETTINGS)
    queue.close()
    queue.close()
    for call in (queue.counts, lambda: queue.claim("w"), queue.reconcile, lambda: queue.receive(envelope(), AUTH)):
        with pytest.raises(Misconfigured, match="closed"):
            call()


@only_postgresql
def test_10_1_a_missing_right(database_url, engine):
    """A role that may only look is told which kind of right is missing."""
    role = f"{sa.make_url(database_url).database}_reader"
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE ROLE {role} LOGIN PASSWORD 'x'")
        connection.exec_driver_sql(f"GRANT SELECT ON ALL TABLES IN SCHEMA public TO {role}")
    url = sa.make_url(database_url).set(username=role, password="x").render_as_string(hide_password=False)
    try:
        with Queue.open(url, **SETTINGS) as queue, pytest.raises(Misconfigured, match="privilege"):
            queue.receive(envelope(deadline=4e9), AUTH)
    finally:
        with engine.begin() as connection:
            connection.exec_driver_sql(f"DROP OWNED BY {role}")
            connection.exec_driver_sql(f"DROP ROLE {role}")


def test_10_1_statement_failed(queue, refuse, unchanged):
    """A trigger that refuses a row is StatementFailed; nothing is stored, and others are not affected."""
    refuse("INSERT", "tasks", "NEW.priority = 7")
    for call in (
        lambda: queue.receive(envelope(priority=7), AUTH),
        lambda: queue.receive_all([envelope("good"), envelope(priority=7)], AUTH),
    ):
        with unchanged(), pytest.raises(StatementFailed) as caught:
            call()
        assert "secret words" not in str(caught.value)
    assert queue.receive(envelope("good"), AUTH).duplicate is False


CALLS = {
    "receive": ("INSERT", "tasks", lambda queue, claim, delivery: queue.receive(envelope("new"), AUTH)),
    "claim": ("UPDATE", "tasks", lambda queue, claim, delivery: queue.claim("w")),
    "renew": ("UPDATE", "tasks", lambda queue, claim, delivery: queue.renew(claim)),
    "finish": ("INSERT", "outbox", lambda queue, claim, delivery: queue.finish(claim, 1)),
    "fail": ("INSERT", "journal", lambda queue, claim, delivery: queue.fail(claim, "no")),
    "settle": ("UPDATE", "outbox", lambda queue, claim, delivery: queue.settle(delivery, delivered=True)),
}


@pytest.mark.parametrize("method", CALLS)
def test_10_1_rows_that_are_left_out(queue, claim, delivering, refuse, unchanged, method):
    """If a trigger silently leaves out a row, the call fails as a whole, and never says that it is done."""
    delivery = delivering("m-2")
    event, table, call = CALLS[method]
    refuse(event, table, "1 = 1", silently=True)
    with unchanged(), pytest.raises(StatementFailed):
        call(queue, claim, delivery)


def test_10_2_classes():
    """All errors are RecoveryErrors; those about the caller's own arguments are ValueErrors too."""
    errors = [one for _, one in inspect.getmembers(recovery, inspect.isclass) if issubclass(one, Exception)]
    assert len(errors) >= 12
    others = {error.__name__ for error in errors if not issubclass(error, RecoveryError)}
    assert others == {"Later", "Permanent", "Postponed", "Retry"}  # Handlers raise these.
    values = {error for error in errors if issubclass(error, ValueError)}
    assert values == {InvalidEnvelope, Unauthorized, PayloadCollision, Misconfigured}


WEEK = 604_800
SETTING_LIMITS: dict[str, tuple[list[Any], list[Any]]] = {
    "lease_seconds": ([0.001, 60, WEEK], [0, -1, WEEK + 1, True, "x", None, float("nan"), float("inf")]),
    "delivery_lease_seconds": ([0.001, WEEK], [0, WEEK + 1, True, "x", float("nan")]),
    "backoff": ([0, 1.5, Backoff(1, 2, 300, jitter=True)], [-1, "x", True, float("inf")]),
    "delivery_backoff": ([0, Backoff(1, 2, 300)], [-1, "x", True, float("nan")]),
    "delivery_attempts": ([1, 1000], [0, 1001, 1.0, True, "3"]),
    "attempts_max": ([3, 1_000_000], [2, 1_000_001, 1.0, True, None]),
    "schema": (["", None, "jobs", "_1", "x" * 63], ["Jobs", "a.b", "x" * 64, "é", 'a"', "1a", "pg_a", "a\n", 0, []]),
    "max_hops": ([1, 2**31 - 1], [-1, 2**31, 1.0, True, None]),
    "allowed_sources": ([{"a"}, ["a", "b"], frozenset(), ()], ["agent-a", b"a", {""}, {"a\0"}, [7], None, 5]),
    "json_bytes_max": ([1, 67_108_864], [0, 67_108_865, 1.0, True, None]),
    "busy_seconds": ([0.001, 600], [0, 601, True, "x", float("nan")]),
    "clock": ([ManualClock(5.0), None], [5, 5.0, "now"]),
    "table_prefix": (["", "a_1", "x" * 24], ["A", "a-b", "x" * 25, "é", 'a"', "a;", 5, None]),
}


@pytest.mark.parametrize("name", SETTING_LIMITS)
def test_10_5_limits_of_settings(tmp_path, name):
    """Each setting has its limits; a value beyond them is refused before the database is opened."""
    accepted, refused = SETTING_LIMITS[name]
    url = f"sqlite:///{tmp_path}/missing.db"
    for value in accepted:
        with pytest.raises(recovery.SchemaMismatch):
            Queue.open(url, **{name: value})
    for value in refused:
        with pytest.raises(Misconfigured, match=name):
            Queue.open(url, **{name: value})
    with pytest.raises(TypeError):
        Queue.open(url, unknown_setting=1)


def test_10_5_other_leases_and_backoffs(open_queue, clock):
    """Deliveries have their own lease and backoff, and a Backoff serves for both."""
    queue = open_queue(
        lease_seconds=100, delivery_lease_seconds=5, backoff=Backoff(1, 3), delivery_backoff=7, delivery_attempts=2
    )
    task_id = queue.receive(envelope(), AUTH).task_id
    for wait in (1, 3):
        claim = queue.claim("w")
        assert claim.lease_until == clock.now + 100
        queue.fail(claim, "no")
        assert queue.task(task_id).available_at == clock.now + wait
        clock.advance(wait)
    queue.finish(queue.claim("w"), 1)
    delivery = queue.claim_reply("d")
    assert delivery.lease_until == clock.now + 5
    assert queue.settle(delivery, delivered=False) == "pending"
    assert queue.replies()[0].available_at == clock.now + 7
