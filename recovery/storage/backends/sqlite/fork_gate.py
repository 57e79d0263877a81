"""Delay a fork until no other thread is using SQLite.

A forked child gets a copy of SQLite's memory, including the locks of other threads' open transactions. Nothing would
ever release those locks in the child. A fork therefore waits for open transactions to end, and blocks new ones in the
meantime.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from recovery import system
from recovery.storage.forks import call_after_fork

PATIENCE_SECONDS: Final = 10.0
"""The longest time that a fork waits for other threads to end their transactions."""

_users: dict[object, int] = {}
"""Maps each connection that is in use to the id of the thread that is using it."""
_long_users: set[object] = set()
"""The connections that outlasted a fork's wait, and that later forks do not wait for again."""
_may_enter = threading.Event()
_may_enter.set()
_exclusive_lock = threading.Lock()


def enter(connection: object) -> None:
    """Mark a SQLite connection as in use, so that other threads postpone forking until `leave` is called.

    Blocks while another thread needs exclusive use of SQLite, for example to fork.
    """
    thread = threading.get_ident()
    while True:
        _users[connection] = thread
        # A thread that already uses another connection must not wait here: the other thread waits for it to finish.
        if _may_enter.is_set() or list(_users.values()).count(thread) > 1:
            return
        del _users[connection]
        _may_enter.wait()


def is_open() -> bool:
    """Return whether `enter` would return at once."""
    return _may_enter.is_set()


def leave(connection: object) -> None:
    """Mark a SQLite connection as no longer in use, so that it stops delaying forks. Safe to call twice."""
    _users.pop(connection, None)
    _long_users.discard(connection)


@contextmanager
def no_fork() -> Iterator[None]:
    """Make forks in other threads wait until the block ends."""
    key = object()
    enter(key)
    try:
        yield
    finally:
        leave(key)


@contextmanager
def alone(patience_seconds: float) -> Iterator[None]:
    """Try to give this thread exclusive use of SQLite within the process while the block runs.

    The block runs anyway if other threads are still busy after `patience_seconds`. A thread that is already using
    SQLite does not wait for the others, because that could deadlock.
    """
    if threading.get_ident() in _users.copy().values():  # Another thread may be waiting for this one.
        yield
        return
    with _exclusive_lock:
        try:
            _stop_others(patience_seconds)
            yield
        finally:
            _may_enter.set()


class Children:
    """Detects whether any forked child process is still running. Only forks after this object's creation count."""

    # Each child inherits a pipe, and holds it open until it exits or calls exec. This also works for forks made by C
    # code.
    def __init__(self) -> None:
        self._read_end, self._write_end = os.pipe()
        os.set_blocking(self._read_end, False)

    def close(self) -> bool:
        """Stop tracking the forked child processes, and return whether any of them is still running."""
        os.close(self._write_end)
        try:
            os.read(self._read_end, 1)
        except BlockingIOError:
            return True
        finally:
            os.close(self._read_end)
        return False


def _before_fork() -> None:
    _exclusive_lock.acquire()
    # A process pool forks many times. Waiting each time would block this process until its leases have expired.
    _long_users.update(_stop_others(PATIENCE_SECONDS, _long_users))


def _stop_others(patience_seconds: float, ignored: Iterable[object] = ()) -> set[object]:
    """Block new transactions, and wait for those of other threads. Return the connections that are still in use."""
    _may_enter.clear()
    until = time.monotonic() + patience_seconds
    while (in_use := _used_by_others().difference(ignored)) and time.monotonic() < until:
        time.sleep(0.0005)
    return in_use


def _used_by_others() -> set[object]:
    return {connection for connection, thread in _users.copy().items() if thread != threading.get_ident()}


def _after_fork() -> None:
    _may_enter.set()
    _exclusive_lock.release()


def _in_child() -> None:
    global _may_enter, _exclusive_lock
    _users.clear()
    _long_users.clear()
    _may_enter = threading.Event()
    _exclusive_lock = threading.Lock()
    _may_enter.set()


system.register_at_fork(before=_before_fork, after_in_parent=_after_fork)
call_after_fork(_in_child)
