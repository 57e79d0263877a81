"""A fair write lock for SQLite, with a timeout.

SQLite's own wait is not fair: it sleeps for longer and longer, while others take the lock again at once. Also, its lock
is lost when anything in the process closes the file; then two write at a time, and the file is damaged.

So a writer also locks the write-ahead log, by a lock that belongs to the open file. SQLite sets no locks on the log, so
it does no harm to open and close it here.
"""

from __future__ import annotations

import fcntl
import random
import time
from collections.abc import Callable, Iterator
from io import FileIO
from typing import Final

from recovery.errors import Busy, Unavailable

PAUSE_SECONDS: Final = 0.001
"""The longest pause between two attempts to take the lock, unless the CPU is busy."""
PAUSE_SECONDS_MAX: Final = 0.02
PUNCTUAL_SECONDS: Final = 0.0003
"""Even on an idle machine, a sleep can overrun by this much. Only a longer overrun counts as lateness."""
PAUSE_PER_LATENESS: Final = 15
"""How many seconds each second of average lateness adds to the longest pause. A higher value raises the throughput of
dozens of writers, but makes the lock less fair when there are only a few."""

_logs: dict[int, FileIO] = {}
"""By the id of a driver's connection. A log is here from before it is locked until after it is unlocked, so that
closing the connection frees it, wherever an interrupt has come."""


def lock(
    driver: object, path: str, seconds: float, begin: Callable[[], bool], sleep: Callable[[float], None] = time.sleep
) -> None:
    """Lock the log of the database at `path` for a connection. Raises Busy when the time is up.

    `begin` sends BEGIN IMMEDIATE without waiting, and returns whether it succeeded. If not, this lock is given up too:
    another program may have the two in the opposite order.
    """
    until = time.monotonic() + seconds
    try:
        log = _logs[id(driver)] = FileIO(f"{path}-wal")
    except OSError as error:
        raise Unavailable("The -wal file beside the database cannot be opened. Nothing was changed.") from error
    pauses = _pauses()
    try:
        while not _has_locked(log, begin):
            if time.monotonic() >= until:
                raise Busy
            sleep(next(pauses))
    except BaseException:
        unlock(driver)
        raise


def locked_log(driver: object) -> str | None:
    """Return the path of the log that a connection has locked, if it has."""
    log = _logs.get(id(driver))
    return None if log is None or log.closed else str(log.name)


def unlock(driver: object) -> None:
    """Let the next one write, after COMMIT or ROLLBACK."""
    log = _logs.get(id(driver))
    if log is not None and not log.closed:
        fcntl.flock(log, fcntl.LOCK_UN)  # A forked child may still have the file open.
        log.close()
    _logs.pop(id(driver), None)


def _pauses() -> Iterator[float]:
    """Yield how long to sleep before each new attempt. The pauses are random, so that no writer has an advantage.

    Each attempt uses CPU time, so dozens of waiting writers can starve the one that holds the lock. A writer that wakes
    up late takes that as a sign of a busy CPU, and backs off. All waiting writers see about the same lateness. Backing
    off by the time already waited would instead favour those that have just arrived.
    """
    lateness = 0.0
    while True:
        seconds = random.uniform(0, min(PAUSE_SECONDS + PAUSE_PER_LATENESS * lateness, PAUSE_SECONDS_MAX))
        due_at = time.monotonic() + seconds + PUNCTUAL_SECONDS
        yield seconds
        lateness += (max(0.0, time.monotonic() - due_at) - lateness) / 4  # A moving average.


def _has_locked(log: FileIO, begin: Callable[[], bool]) -> bool:
    try:
        fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    if begin():
        return True
    fcntl.flock(log, fcntl.LOCK_UN)
    return False
