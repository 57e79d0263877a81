"""The sources of the current time.

PostgreSQL uses the server's clock, and SQLite uses the host's clock. Tests can replace both with a `ManualClock`.
"""

from __future__ import annotations

import threading
import time
from typing import Final

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.model.messages import Duration
from recovery.model.validation import TIME_MAX, checked_seconds
from recovery.storage.backends.sql import server_time
from recovery.storage.urls import is_same_place


class ManualClock:
    """A clock for tests. It moves only when you call `advance`, and never goes backwards."""

    def __init__(self, now: float = 1_000.0) -> None:
        self._now = checked_seconds(now, "now", -TIME_MAX, TIME_MAX, Misconfigured)
        self._lock = threading.Lock()

    def __repr__(self) -> str:
        return f"ManualClock({self._now!r})"

    @property
    def now(self) -> float:
        """Seconds since the epoch."""
        return self._now

    def advance(self, seconds: Duration) -> float:
        """Move the clock forward, and return the new time."""
        step = checked_seconds(seconds, "seconds", 0.0, TIME_MAX, Misconfigured)
        with self._lock:
            self._now += step
            return self._now


test_clocks: Final[list[tuple[sa.Engine, ManualClock]]] = []
"""The database and the clock of each queue that `recovery.testing` has set up at the moment, innermost last."""


def clock_of_test(engine: sa.Engine) -> ManualClock | None:
    """Return the clock that the running test uses for this database, or None outside such a test."""
    return next((clock for tested, clock in reversed(test_clocks) if is_same_place(engine, tested)), None)


NOW: Final[sa.ColumnElement[float]] = sa.func.coalesce(sa.bindparam("now", type_=sa.Double()), server_time())
"""The current time in SQL: the bound parameter `now` if it is set (SQLite, tests), otherwise PostgreSQL's clock."""

NOW_ONCE: Final[sa.ScalarSelect[float]] = sa.select(NOW.label("now")).scalar_subquery()
"""`NOW`, evaluated once per statement, so that PostgreSQL can use an index to compare a column with it."""


def host_time(connection: sa.Connection, clock: ManualClock | None) -> float | None:
    """Return the current time to pass to a query, or None to make the query use the server's clock.

    A test clock always takes precedence. Without one, SQLite gets this machine's time, and PostgreSQL gets None.
    """
    if clock is not None:
        return clock.now
    return time.time() if connection.dialect.name == "sqlite" else None
