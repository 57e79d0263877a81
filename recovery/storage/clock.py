"""The time: by PostgreSQL's clock, on SQLite by the host's, and in tests by a clock that is set by hand."""

from __future__ import annotations

import threading
import time
from typing import Final

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.model.messages import Duration
from recovery.model.validation import TIME_MAX, checked_seconds
from recovery.storage.backends.sql import server_time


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


NOW: Final[sa.ColumnElement[float]] = sa.func.coalesce(sa.bindparam("now", type_=sa.Double()), server_time())
"""The time in SQL: the parameter `now` if it has a value (SQLite, tests), else the clock of PostgreSQL."""

NOW_ONCE: Final[sa.ScalarSelect[float]] = sa.select(NOW.label("now")).scalar_subquery()
"""The same, read once in a statement: PostgreSQL then uses an index for a comparison with it."""


def host_time(connection: sa.Connection, clock: ManualClock | None) -> float | None:
    """Return the parameter `now`: the time by this process, or None where the server's clock counts."""
    if clock is not None:
        return clock.now
    return time.time() if connection.dialect.name == "sqlite" else None
