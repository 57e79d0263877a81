"""Keep the connection of the last write for the next one. The way through the pool takes a tenth of a claim's time."""

from __future__ import annotations

import time
import weakref
from contextlib import suppress
from typing import Any, Final

import sqlalchemy as sa

from recovery.storage.backends import backend_of
from recovery.storage.forks import abandon, call_after_fork, has_unnoticed_fork, notice_fork

OVERLAP_SECONDS: Final = 1.0
OVERLAPS_MAX: Final = 4
"""After so many overlapping transactions in a row, threads are at work, and keep their connections."""
_dropped_engines: Final[list[sa.Engine]] = []
"""The SQLite engines of queues that were garbage-collected. Opening the next queue disposes of them."""


class Spare:
    """A connection of the queue's own engine that is in no transaction. It needs no lock: `pop` is atomic."""

    def __init__(self) -> None:
        self._connections: list[sa.Connection] = []

    def close_with(self, engine: sa.Engine) -> None:
        """Close the spare connection with the engine, and dispose of the engine if its queue is garbage-collected."""
        connections = self._connections  # The engine must not refer to this object, or it would never be collected.
        sa.event.listen(engine, "engine_disposed", lambda _: _disconnect(connections))
        finalizer = weakref.finalize(self, _dispose_dropped, engine)
        finalizer.atexit = False
        with suppress(IndexError):
            while True:
                _dropped_engines.pop().dispose()

    def has_room(self) -> bool:
        """Whether no connection is kept."""
        return not self._connections

    def keep(self, connection: sa.Connection) -> None:
        """Keep a connection whose transaction has ended."""
        self._connections.append(connection)

    def take(self) -> sa.Connection | None:
        """Return the connection, if there is one. It then belongs to the caller."""
        try:
            return self._connections.pop()
        except IndexError:
            return None

    def release(self) -> None:
        """Give the connection back to the pool."""
        while (connection := self.take()) is not None:
            connection.close()

    def close(self) -> None:
        """Disconnect. A pool that has been disposed of would leave the connection open."""
        _disconnect(self._connections)

    def abandon(self) -> None:
        """In a forked child: leave the parent's connection alone."""
        _abandon_all(self._connections)


class Extras:
    """Closes connections beyond the spare one, unless transactions keep overlapping. Races only cost a connection."""

    def __init__(self) -> None:
        self._overlaps = 0
        self._overlap_at = 0.0

    def close_unless_needed(self, connection: sa.Connection) -> None:
        """Decide about a connection whose transaction has ended while another one was kept."""
        self._overlaps += 1
        self._overlap_at = time.monotonic()
        if self._overlaps <= OVERLAPS_MAX:
            connection.invalidate()

    def note_failure(self) -> None:
        """A failed transaction has returned its connections to the pool, so close those too once it is quiet."""
        self._overlaps = OVERLAPS_MAX + 1
        self._overlap_at = time.monotonic()

    def close_unused(self, engine: sa.Engine) -> None:
        """Close the connections in the pool, if transactions have stopped overlapping."""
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
        # Closing a file takes locks, and the collector may have interrupted the thread that holds them.
        _dropped_engines.append(engine)
    else:
        engine.dispose()


def _abandon_all(inherited: list[Any]) -> None:
    abandon(inherited.copy())
    inherited.clear()


call_after_fork(lambda: _abandon_all(_dropped_engines))
