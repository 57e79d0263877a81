"""Keep the connection of the last write for the next one. The way through the pool takes a tenth of a claim's time."""

from __future__ import annotations

from contextlib import suppress

import sqlalchemy as sa

from recovery.storage.forks import abandon, notice_fork


class Spare:
    """A connection of the queue's own engine that is in no transaction. It needs no lock: `pop` is atomic."""

    def __init__(self) -> None:
        self._connections: list[sa.Connection] = []

    def close_with(self, engine: sa.Engine) -> None:
        """Close the spare connection whenever the engine is disposed of."""
        sa.event.listen(engine, "engine_disposed", lambda _: self.close())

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
        if self._connections:
            notice_fork()  # A child must not close the connection of its parent.
        while (connection := self.take()) is not None:
            with connection, suppress(Exception):
                connection.invalidate()

    def abandon(self) -> None:
        """In a forked child: leave the parent's connection alone."""
        abandon(self._connections)
        self._connections = []
