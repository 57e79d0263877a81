"""A forked child leaves the connections, threads and locks of its parent alone (clause 9.5).

Python tells the child of its own forks. uWSGI forks in C, and tells nobody. So whoever is about to use something that
may be inherited calls `notice_fork` first.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable
from typing import Any, Final, Protocol
from weakref import WeakSet

import sqlalchemy as sa

PROCESS: Final = "recovery.process_id"
"""Where a connection keeps the process that has opened it."""


class _ResetAfterFork(Protocol):
    def reset(self) -> None: ...


_process_id = os.getpid()
_locks: dict[int, threading.RLock] = {}
"""By process: a lock of the parent may have been held at the fork."""
_functions: list[Callable[[], None]] = []
_objects: WeakSet[Any] = WeakSet()
_abandoned: list[object] = []


def call_after_fork(reset: Callable[[], None]) -> None:
    """Call `reset` in every forked child, before it uses a connection. For the state of a module."""
    _functions.append(reset)


def reset_after_fork(inherited: _ResetAfterFork) -> None:
    """Call `inherited.reset()` in every forked child, before it uses a connection."""
    notice_fork()  # A fork that is noticed later would reset this too, while it is in use.
    _objects.add(inherited)


def abandon(inherited: object) -> None:
    """Keep something of the parent for ever. To close or delete it would end the parent's connections."""
    _abandoned.append(inherited)


def has_unnoticed_fork() -> bool:
    """Whether this is a child that has not yet reset what it has inherited."""
    return os.getpid() != _process_id


def notice_fork() -> None:
    """If this is a child that has not yet done so, reset what it has inherited. Its other threads wait for that."""
    global _process_id
    if (process_id := os.getpid()) == _process_id:
        return
    with _locks.setdefault(process_id, threading.RLock()):
        if process_id != _process_id:
            for reset in _functions:
                reset()
            for inherited in list(_objects):
                inherited.reset()
            _process_id = process_id


def on_connect(_driver: Any, record: Any) -> None:
    """Listens to `connect` on a prepared engine."""
    notice_fork()
    record.info[PROCESS] = _process_id


def on_checkout(driver: Any, record: Any, pooled: Any) -> None:
    """Listens to `checkout` on a prepared engine, which the application may use before it calls the queue."""
    if record.info.get(PROCESS) != os.getpid():
        abandon(driver)
        record.dbapi_connection = pooled.dbapi_connection = None
        raise sa.exc.DisconnectionError("The connection belongs to the parent process.")  # The pool opens another.


os.register_at_fork(after_in_child=notice_fork)


def is_patched(module: str) -> bool:
    """Whether gevent has patched a module of the standard library. This does not import gevent."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))
