"""Stop a forked child process from using its parent's connections, threads and locks (clause 9.5).

Call `notice_fork` before using any of these. Python's fork hooks are not enough, because servers such as uWSGI fork in
C and skip them.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any, Final, Protocol
from weakref import WeakSet

import sqlalchemy as sa

from recovery import system

PROCESS: Final = "recovery.process_id"
"""The key in `connection.info` for the id of the process that opened the connection."""


class _ResetAfterFork(Protocol):
    def reset(self) -> None: ...


_process_id = os.getpid()
_forked_at = 0.0
"""The `time.time()` at which this process noticed that it was forked, if it was."""
_locks: dict[int, threading.RLock] = {}
"""One lock per process id. A child cannot reuse its parent's lock, which may have been held during the fork."""
_reset_callbacks: list[Callable[[], None]] = []
_objects: WeakSet[Any] = WeakSet()
_abandoned: list[object] = []


def call_after_fork(reset: Callable[[], None]) -> None:
    """Register a callback that resets module-level state in every forked child, before the child uses a connection."""
    _reset_callbacks.append(reset)


def reset_after_fork(inherited: _ResetAfterFork) -> None:
    """Register an object, so that every forked child calls its `reset` method before using a connection."""
    notice_fork()  # Otherwise, an earlier fork could be detected later, and reset this object while it is in use.
    _objects.add(inherited)


def abandon(inherited: object) -> None:
    """Keep an object from ever being garbage-collected in a forked child.

    Use this for inherited objects, such as a pool, whose cleanup would close the parent's connections.
    """
    _abandoned.append(inherited)


def has_unnoticed_fork() -> bool:
    """Return whether this process is a forked child that has not yet discarded its parent's connections and locks."""
    return os.getpid() != _process_id


def notice_fork() -> None:
    """Detect whether this process was forked, and if so, reset the state that it inherited from its parent.

    The reset runs once per fork. Other threads that call this function wait until it is complete.
    """
    global _process_id, _forked_at
    if (process_id := os.getpid()) == _process_id:
        return
    with _locks.setdefault(process_id, threading.RLock()):
        if process_id != _process_id:
            for reset in _reset_callbacks:
                reset()
            for inherited in list(_objects):
                inherited.reset()
            _forked_at = time.time()
            _process_id = process_id


def on_connect(_driver: Any, record: Any) -> None:
    """Record which process opened a connection. This is a `connect` listener."""
    notice_fork()
    record.info[PROCESS] = _process_id


def on_checkout(driver: Any, record: Any, pooled: Any) -> None:
    """Make the pool replace a connection that was inherited from the parent process. This is a `checkout` listener."""
    # The application may use the engine after a fork, before any call to the queue has detected the fork.
    notice_fork()
    if PROCESS not in record.info and record.starttime >= _forked_at:  # It is older than the `connect` listener.
        record.info[PROCESS] = _process_id
    if record.info.get(PROCESS) != _process_id:
        abandon(driver)
        record.dbapi_connection = pooled.dbapi_connection = None
        raise sa.exc.DisconnectionError("The connection belongs to the parent process.")  # The pool opens another.


system.register_at_fork(after_in_child=notice_fork)


def is_patched(module: str) -> bool:
    """Whether gevent has patched a module of the standard library. This does not import gevent."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))
