"""Follows what a handler has stored through the queue on a plain `Connection`, until that commits (clause 4.25)."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Final
from weakref import WeakValueDictionary, ref

import sqlalchemy as sa


class ConnectionWork:
    """The queue's calls in one transaction of a connection. Only the thread that uses the connection writes here.

    SQLAlchemy's events do not tell a rollback from a close, so this wraps the connection's `close`.
    """

    def __init__(self, connection: sa.Connection, *, is_handlers: bool, forget: Callable[[], object]) -> None:
        self.connection = connection
        self.is_handlers = is_handlers
        """Whether the handler itself has opened the connection, so that nobody else will commit it."""
        self._transaction = connection.get_transaction()
        self._forget = forget
        self._outer_error = sys.exception()
        self._depth = 0
        """The open savepoints that have begun after the first call. It is negative once that call is rolled back."""
        self._was_closed = False
        if "close" not in vars(connection):
            connection.close = partial(_close, ref(connection))  # type: ignore[method-assign]
            for event in ("commit", "rollback", "savepoint", "release_savepoint", "rollback_savepoint"):
                sa.event.listen(connection, event, partial(_on_event, event))
        _latest[id(connection)] = self

    def is_open(self) -> bool:
        """Return whether the calls are neither committed nor rolled back."""
        return self._depth >= 0 and self._transaction is not None and self._transaction.is_active

    def is_lost(self) -> bool:
        """After the handler has returned, return whether it has forgotten to commit."""
        return self._was_closed or (self.is_handlers and self.is_open())

    def notice(self, event: str) -> None:
        """Record one of SQLAlchemy's events for the transaction or a savepoint."""
        if event in ("commit", "rollback") and not self._was_closed:
            self._forget()  # The handler may rely on the garbage collector to return the connection to its pool.
        elif event == "savepoint" and self.is_open():
            self._depth += 1
        elif event == "rollback_savepoint" or (event == "release_savepoint" and self._depth):
            self._depth -= 1

    def notice_close(self) -> None:
        """Record that the connection is being closed. A handler that sees an exception knows what that discards."""
        self._was_closed |= self.is_open() and sys.exception() in (None, self._outer_error)


_latest: Final[WeakValueDictionary[int, ConnectionWork]] = WeakValueDictionary()
"""The work on each connection, by the connection's `id`. Its attempt keeps it alive."""


def _on_event(event: str, connection: sa.Connection, *_: object) -> None:
    if (work := _latest.get(id(connection))) is not None:
        work.notice(event)


def _close(reference: ref[sa.Connection]) -> None:
    if (connection := reference()) is None:
        return
    if (work := _latest.get(id(connection))) is not None:
        work.notice_close()
    type(connection).close(connection)
