"""End calls to a server that is silent, though its connection is open (clause 10.3).

A frozen server, or a network that drops everything, closes nothing. The server itself ends each statement after 30
seconds. So if a call waits for longer, nobody is there, and shutting down the socket ends the call with an error.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from contextlib import suppress
from typing import Any, Final

from recovery.storage.forks import call_after_fork

SILENT_SECONDS: Final = 38.0
"""How long to wait for one answer."""
LOOK_SECONDS: Final = 1.0
WAITING: Final = 1
"""libpq's PQTRANS_ACTIVE: a command was sent, and its answer has not come."""

# No lock: a signal handler may raise anywhere, and would leave it locked for ever.
_asked: dict[int, tuple[Any, float]] = {}
"""The connections in transactions of the library, and when each has sent its last command, by the driver's id."""
_thread: threading.Thread | None = None


def watch(driver: Any) -> None:
    """Call this when a transaction begins. `driver` is the connection of psycopg."""
    global _thread
    _asked[id(driver)] = driver, time.monotonic()
    if _thread is None:
        thread = threading.Thread(target=_look, name="recovery-silence", daemon=True)
        thread.start()
        _thread = thread


def watch_next(driver: Any) -> None:
    """Call this before each further command. Does nothing for a connection that is not watched."""
    if id(driver) in _asked:
        _asked[id(driver)] = driver, time.monotonic()


def forget(driver: Any) -> None:
    """Call this when the transaction has ended, or may last as long as it likes."""
    _asked.pop(id(driver), None)


def _look() -> None:
    """Run while any connection is watched. Two threads that do this are harmless."""
    global _thread
    while True:
        time.sleep(LOOK_SECONDS)
        if not _asked:
            _thread = None
            if not _asked:  # Otherwise one has come just now, and has seen this thread.
                return
            _thread = threading.current_thread()
        for driver, since in list(_asked.values()):
            if time.monotonic() - since > SILENT_SECONDS and driver.pgconn.transaction_status == WAITING:
                _shut_down(driver)


def _shut_down(driver: Any) -> None:
    forget(driver)
    with suppress(Exception), socket.socket(fileno=os.dup(driver.pgconn.socket)) as connection:
        connection.shutdown(socket.SHUT_RDWR)


def _reset() -> None:
    """In a forked child, the thread and its connections belong to the parent."""
    global _thread
    _thread = None
    _asked.clear()


call_after_fork(_reset)
