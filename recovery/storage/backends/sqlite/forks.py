"""Let a thread wait until no other one uses SQLite.

A forked child has a copy of SQLite's memory. If another thread was in a transaction, the copy says so for ever, and the
child waits for a lock that nobody will release. So a fork waits for the transactions of other threads, and nobody
begins one meanwhile. `sqlite_locks` waits in the same way.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from recovery.storage.forks import call_after_fork

PATIENCE_SECONDS: Final = 10.0
"""How long a fork waits for a thread that does not end its transaction."""

_users: dict[object, int] = {}
"""Which thread uses SQLite now, by connection."""
_open = threading.Event()
_open.set()
_waiting = threading.Lock()


def enter(connection: object) -> None:
    """Call before a thread uses a connection. Waits while another thread forks or is in `alone`."""
    thread = threading.get_ident()
    while True:
        _users[connection] = thread
        # A thread that already uses another connection must not wait here: the other thread waits for it to finish.
        if _open.is_set() or list(_users.values()).count(thread) > 1:
            return
        del _users[connection]
        _open.wait()


def leave(connection: object) -> None:
    """Call when the connection is no longer used. Does nothing if it was not."""
    _users.pop(connection, None)


@contextmanager
def no_fork() -> Iterator[None]:
    """Do something with SQLite while no other thread forks."""
    key = object()
    enter(key)
    try:
        yield
    finally:
        leave(key)


@contextmanager
def alone(patience_seconds: float) -> Iterator[None]:
    """Wait until no other thread uses SQLite, and let none begin before the block ends."""
    if threading.get_ident() in _users.copy().values():  # Another thread may be waiting for this one.
        yield
        return
    with _waiting:
        try:
            _stop_others(patience_seconds)
            yield
        finally:
            _open.set()


class Children:
    """Finds the children that are forked from now on, also in C. They inherit a pipe, until they end or call exec."""

    def __init__(self) -> None:
        self._read_end, self._write_end = os.pipe()
        os.set_blocking(self._read_end, False)

    def close(self) -> bool:
        """Return whether one of them still runs."""
        os.close(self._write_end)
        try:
            os.read(self._read_end, 1)
        except BlockingIOError:
            return True
        finally:
            os.close(self._read_end)
        return False


def _before_fork() -> None:
    _waiting.acquire()
    _stop_others(PATIENCE_SECONDS)


def _stop_others(patience_seconds: float) -> None:
    _open.clear()
    until = time.monotonic() + patience_seconds
    while set(_users.copy().values()) - {threading.get_ident()} and time.monotonic() < until:
        time.sleep(0.0005)


def _after_fork() -> None:
    _open.set()
    _waiting.release()


def _in_child() -> None:
    global _open, _waiting
    _users.clear()
    _open = threading.Event()
    _waiting = threading.Lock()
    _open.set()


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork)
call_after_fork(_in_child)
