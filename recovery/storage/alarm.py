"""Let a thread sleep until it is woken, or its time is over."""

from __future__ import annotations

import threading
from contextlib import suppress
from importlib import import_module

from recovery.storage.forks import is_patched


class Alarm:
    """Lets a thread sleep until it is woken. It is safe to use from a signal handler.

    `threading.Event` can break if a signal handler raises in `wait`. Before Python 3.13, `SimpleQueue.get` waits for
    ever if its timeout passes before it blocks, or while a signal handler runs. A plain lock has neither fault.
    """

    def __init__(self) -> None:
        # gevent's `patch_all(thread=False)` leaves locks real, and waiting for one would stop all greenlets.
        new_lock = import_module("gevent.thread").allocate_lock if is_patched("queue") else threading.Lock
        self._no_wake_up: threading.Lock = new_lock()
        self._no_wake_up.acquire()

    def wake(self) -> None:
        """Interrupt the current sleep. If the thread is not sleeping, its next sleep returns immediately."""
        with suppress(RuntimeError):  # An earlier wake-up has not been noticed yet.
            self._no_wake_up.release()

    def sleep(self, seconds: float) -> bool:
        """Sleep until `wake` is called or `seconds` have passed. Return True if `wake` was called."""
        return self._no_wake_up.acquire(timeout=min(max(0.0, seconds), threading.TIMEOUT_MAX))
