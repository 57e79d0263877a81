"""A database in which every method has something to do, and what can happen at its COMMIT."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Callable, Iterator
from typing import Any, NoReturn, Self

import psycopg
import sqlalchemy as sa

from recovery import ManualClock, Queue, Receiver, open_engine
from recovery.model.encoding.canonical import task_id
from tests.plugins.queues import AUTH, SETTINGS, envelope

DEADLINE = 1003.0
MESSAGES = ("answered", "late", "first", "second", "pending", "cancelled", "new")
DISK_ERROR = 10
"""SQLITE_IOERR."""


class Place:
    """A database with tasks and replies in most states. A clock set by hand makes two places equal."""

    def __init__(self, url: str) -> None:
        self.url = url
        with self.open(1000.0):
            self.execute("CREATE TABLE orders (id TEXT)")
            for name in MESSAGES[:6]:
                self.queue.receive(envelope(name, deadline=DEADLINE if name == "late" else 2000.0), AUTH)
            self.queue.cancel(task_id("agent-a", "cancelled"))
            answered, _, self.first, self.second = self.queue.claim_batch("w", 4)
            self.queue.finish(answered, "result")
            self.delivery = self.queue.claim_reply("d")

    @contextlib.contextmanager
    def open(self, now: float = DEADLINE) -> Iterator[Self]:
        """Open the queue and the receiver."""
        clock = ManualClock(now)
        self.engine = open_engine(self.url)
        self.queue = Queue(self.engine, **SETTINGS, clock=clock)
        self.receiver = Receiver(self.engine, clock=clock)
        try:
            yield self
        finally:
            self.engine.dispose()

    def execute(self, statement: str) -> Any:
        """Run a statement, and return its value if it has one."""
        with self.engine.begin() as connection:
            answer = connection.exec_driver_sql(statement)
            return answer.scalar() if answer.returns_rows else None

    def story(self) -> list[object]:
        """Everything that can be read about it. Two places with the same past have the same story."""
        with self.open():
            ids = [task_id("agent-a", name) for name in MESSAGES]
            stories = [self.queue.explain(one) if self.queue.task(one) else None for one in ids]
            return [*stories, self.receiver.effect_count(), self.execute("SELECT count(*) FROM orders")]

    def end_all(self) -> None:
        """After all leases: send every message again, do all work, and deliver all replies. Each must count once."""
        with self.open(1100.0):
            for name in MESSAGES:
                self.queue.receive(envelope(name, deadline=DEADLINE if name == "late" else 2000.0), AUTH)
            while claim := self.queue.claim("v"):
                self.queue.finish(claim, "result")
            while self.queue.dispatch_once(self.receiver):
                pass
            counts = self.queue.counts()
            assert (counts.received, sum(counts.open.values())) == (len(MESSAGES), 0)
            assert sum(counts.ended.values()) == sum(counts.delivery.values()) == len(MESSAGES)


def apply(connection: sa.Connection, reply_id: str, payload: str) -> None:
    """The effect of a reply: a row in a table of the receiver's own."""
    connection.execute(sa.text("INSERT INTO orders VALUES (:id)"), {"id": reply_id})


METHODS: dict[str, Callable[[Place], object]] = {
    "receive": lambda place: place.queue.receive(envelope("new"), AUTH),
    "claim": lambda place: place.queue.claim("v"),
    "renew": lambda place: place.queue.renew(place.first),
    "finish": lambda place: place.queue.finish(place.first, "result"),
    "finish_and_claim": lambda place: place.queue.finish_and_claim(place.first, "result"),
    "finish_batch": lambda place: place.queue.finish_batch([(place.first, 1), (place.second, 2)]),
    "fail": lambda place: place.queue.fail(place.first, "no", retryable=False),
    "release": lambda place: place.queue.release(place.first),
    "cancel": lambda place: place.queue.cancel(place.first.task_id),
    "claim_reply": lambda place: place.queue.claim_reply("v"),
    "settle": lambda place: place.queue.settle(place.delivery, delivered=True),
    "accept": lambda place: place.receiver.accept("reply:1", "{}", apply),
}
"""Each writes in one transaction."""


def at_commit(engine: sa.Engine, moment: str, event: Callable[[Any], object], times: int = 1) -> None:
    """Let something happen `before` or `after` the next COMMITs of an engine."""
    dialect: Any = engine.dialect
    real, left = dialect.do_commit, [None] * times

    def do_commit(connection: Any) -> None:
        happens = bool(left)
        if not happens or moment == "after":
            real(connection)
        if happens:
            left.pop()
            event(connection)

    dialect.do_commit = do_commit


def lose_answer(connection: Any, meanwhile: Callable[[], object] = lambda: None) -> NoReturn:
    """Raise what the driver raises if the connection is lost during COMMIT, or if the disk fails.

    `meanwhile` happens before anybody hears of it.
    """
    if isinstance(connection.driver_connection, psycopg.Connection):
        connection.driver_connection.close()
        meanwhile()
        raise psycopg.OperationalError("the connection was lost")
    connection.invalidate()  # Closes it.
    meanwhile()
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = DISK_ERROR
    raise error
