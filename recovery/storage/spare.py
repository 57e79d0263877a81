"""Cache the connection of the last write transaction, so that the next write can bypass the pool.

Using the pool would add about 10% to the time that it takes to claim a task.
"""

from __future__ import annotations

import time
import weakref
from contextlib import suppress
from typing import Any, Final

import sqlalchemy as sa

from recovery.storage.backends import backend_of
from recovery.storage.forks import abandon, call_after_fork, has_unnoticed_fork, notice_fork

OVERLAP_SECONDS: Final = 5.0
"""How long an overlap is remembered. It spans several polls, which often overlap behind a connection pooler."""
OVERLAPS_MAX: Final = 4
"""The number of consecutive overlapping transactions after which extra connections stay open.

That many overlaps indicate that several threads are using the database.
"""
_dropped_engines: Final[list[sa.Engine]] = []
"""The engines of garbage-collected SQLite queues. They are disposed of when the next queue is opened."""


class Spare:
    """Caches one idle database connection, so that the next write can bypass the connection pool."""

    # No lock is needed, because `list.pop` is atomic.

    def __init__(self) -> None:
        self._connections: list[sa.Connection] = []

    def close_with(self, engine: sa.Engine) -> None:
        """Arrange for the spare connection to be closed on `engine.dispose()`, or on garbage collection."""
        connections = self._connections  # The engine must not refer to this object, or it would never be collected.
        sa.event.listen(engine, "engine_disposed", lambda _: _disconnect(connections))
        finalizer = weakref.finalize(self, _dispose_dropped, engine)
        finalizer.atexit = False
        with suppress(IndexError):
            while True:
                _dropped_engines.pop().dispose()

    def has_room(self) -> bool:
        """Return whether no connection is currently cached."""
        return not self._connections

    def keep(self, connection: sa.Connection) -> None:
        """Cache a connection whose transaction has ended."""
        self._connections.append(connection)

    def take(self) -> sa.Connection | None:
        """Remove and return the cached connection, or return None if there is none."""
        try:
            return self._connections.pop()
        except IndexError:
            return None

    def release(self) -> None:
        """Return the cached connection to the pool."""
        while (connection := self.take()) is not None:
            connection.close()

    def close(self) -> None:
        """Disconnect the cached connection, instead of returning it to the pool."""
        # Returning it to a disposed pool would leave it open.
        _disconnect(self._connections)

    def abandon(self) -> None:
        """Forget the cached connection without closing it. A forked child must not close its parent's connection."""
        _abandon_all(self._connections)


class Extras:
    """Closes the extra database connections that a process opens when its transactions happen to overlap.

    This normally leaves one connection per process. If overlaps are frequent, the extra connections stay open for
    reuse.
    """

    # No lock is needed, because a race between threads costs at most one connection.

    def __init__(self) -> None:
        self._overlaps = 0
        self._overlap_at = 0.0

    def close_unless_needed(self, connection: sa.Connection) -> None:
        """Close an extra connection after its transaction. Keep it for reuse if transactions often overlap."""
        self._overlaps += 1
        self._overlap_at = time.monotonic()
        if self._overlaps <= OVERLAPS_MAX:
            connection.invalidate()

    def note_failure(self) -> None:
        """Record that a transaction failed, so that `close_unused` later closes the connections it left in the pool."""
        self._overlaps = OVERLAPS_MAX + 1
        self._overlap_at = time.monotonic()

    def close_unused(self, engine: sa.Engine) -> None:
        """Close the pool's idle connections if there have been no concurrent transactions recently."""
        if self._overlaps and time.monotonic() > self._overlap_at + OVERLAP_SECONDS:
            if self._overlaps > OVERLAPS_MAX:
                engine.pool.dispose()
            self._overlaps = 0


def _disconnect(connections: list[sa.Connection]) -> None:
    if connections:
        notice_fork()  # A child must not close the connection of its parent.
    with suppress(IndexError):
        while True:
            with connections.pop() as connection, suppress(Exception):
                connection.invalidate()


def _dispose_dropped(engine: sa.Engine) -> None:
    if has_unnoticed_fork():
        abandon(engine)
    elif backend_of(engine).has_one_writer:
        # Closing the file takes locks, and the garbage collector may be running in a thread that holds them.
        _dropped_engines.append(engine)
    else:
        engine.dispose()


def _abandon_all(inherited: list[Any]) -> None:
    abandon(inherited.copy())
    inherited.clear()


call_after_fork(lambda: _abandon_all(_dropped_engines))
