"""Fixtures: a queue and a receiver with a clock set by hand, and what the tests send."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import sqlalchemy as sa

from recovery import AsyncQueue, AuthContext, Envelope, ManualClock, Queue, Receiver, open_engine
from recovery.storage.backends import parse_url

AUTH = AuthContext("agent-a")
AUTH_B = AuthContext("agent-b")
SOURCES = frozenset({"agent-a", "agent-b"})
LEASE_SECONDS = 10.0
BACKOFF_SECONDS = 2.0
SETTINGS: dict[str, Any] = {
    "allowed_sources": SOURCES,
    "lease_seconds": LEASE_SECONDS,
    "delivery_lease_seconds": LEASE_SECONDS,
    "backoff": BACKOFF_SECONDS,
    "delivery_backoff": BACKOFF_SECONDS,
    "delivery_attempts": 3,
    "max_hops": 4,
}

also_async = pytest.mark.parametrize("queue", ["sync", "async"], indirect=True)
"""Run a test with a Queue and with an AsyncQueue."""


def envelope(message_id: str = "m-1", **changes: Any) -> Envelope:
    """A message of agent-a, with whatever the test wants to be different."""
    return Envelope(message_id=message_id, **{"sender": "agent-a", "payload": {"n": 1}, "deadline": 2000.0, **changes})


class Awaited:
    """An AsyncQueue whose methods are called like those of a Queue."""

    def __init__(self, runner: asyncio.Runner, url: str, settings: dict[str, Any]) -> None:
        async def open_queue() -> AsyncQueue:
            return await AsyncQueue.open(url, **settings)

        self._runner, self._queue = runner, runner.run(open_queue())

    def __getattr__(self, name: str) -> Callable[..., Any]:
        async def call(*args: Any, **kwargs: Any) -> Any:
            return await getattr(self._queue, name)(*args, **kwargs)

        return lambda *args, **kwargs: self._runner.run(call(*args, **kwargs))


@pytest.fixture
def plain_engine(database_url: str) -> Iterator[sa.Engine]:
    """An application's engine on the same database, with the defaults of SQLAlchemy and of the server."""
    made = sa.create_engine(parse_url(database_url))
    yield made
    made.dispose()


@pytest.fixture
def clock() -> ManualClock:
    """A clock that stands at 1000."""
    return ManualClock(1000.0)


@pytest.fixture
def open_queue(database_url: str, clock: ManualClock) -> Iterator[Callable[..., Queue]]:
    """Opens further queues on the same database, with the same settings except those given."""
    with contextlib.ExitStack() as stack:
        yield lambda **changes: stack.enter_context(
            Queue.open(database_url, **{**SETTINGS, "clock": clock, **changes}),
        )


@pytest.fixture
def queue(request: pytest.FixtureRequest, database_url: str, clock: ManualClock) -> Iterator[Any]:
    """A queue for agent-a and agent-b, with leases of 10 seconds and a backoff of 2."""
    settings = {**SETTINGS, "clock": clock}
    if getattr(request, "param", "sync") == "sync":
        with Queue.open(database_url, **settings) as opened:
            yield opened
        return
    with asyncio.Runner() as runner:
        awaited = Awaited(runner, database_url, settings)
        yield awaited
        awaited.close()


@pytest.fixture
def receiver(database_url: str, clock: ManualClock) -> Iterator[Receiver]:
    """A receiver on the same database."""
    with Receiver.open(database_url, clock=clock) as opened:
        yield opened


@pytest.fixture
def engine(database_url: str) -> Iterator[sa.Engine]:
    """An engine on the same database, for what a test does beside the library."""
    made = open_engine(database_url)
    yield made
    made.dispose()


@pytest.fixture
def own_queue(engine: sa.Engine, clock: ManualClock) -> Iterator[Any]:
    """A queue on that engine: a test can listen to its events."""
    with Queue(engine, **SETTINGS, clock=clock) as opened:
        yield opened


@pytest.fixture
def unchanged(engine: sa.Engine) -> Callable[..., contextlib.AbstractContextManager[None]]:
    """A context that fails if anything in the database is different afterwards.

    With `may_stop`, the lease of a cancelled task may end (clause 5.15).
    """

    @contextlib.contextmanager
    def compare(*, may_stop: bool = False) -> Iterator[None]:
        before = _contents(engine)
        yield
        after = _contents(engine)
        if may_stop and after != before:
            before["journal"] = [row for row in before["journal"] if "'stopping'" not in row]
        assert after == before

    return compare


def _contents(engine: sa.Engine) -> dict[str, list[str]]:
    """Every row of every table."""
    with engine.connect() as connection:
        names = sa.inspect(connection).get_table_names()
        rows = {name: connection.execute(sa.text(f'SELECT * FROM "{name}"')).all() for name in names}
        return {name: sorted(map(repr, found)) for name, found in rows.items()}


def check_callers_transaction(queue, engine, unchanged):
    """Check that a rollback undoes the calls of `queue.on(connection)`, and that a commit keeps them (9.4)."""

    def work(connection):
        bound = queue.on(connection)
        bound.receive(envelope(), AUTH)
        bound.finish(bound.claim("w"), 1)
        assert bound.settle(bound.claim_reply("d"), delivered=True) == "sent"

    with unchanged(), engine.connect() as connection, connection.begin() as transaction:
        work(connection)
        transaction.rollback()
    with engine.begin() as connection:
        work(connection)
    assert (queue.counts().ended["done"], queue.counts().delivery["sent"]) == (1, 1)


@pytest.fixture(autouse=True)
def backlog_limits_read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sender reads the backlog limits once a second, which would make the counts of statements depend on timing."""
    monkeypatch.setattr("recovery.repositories.sql.limits.backlog_limits.VALID_SECONDS", 1e9)
