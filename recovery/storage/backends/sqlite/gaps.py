"""Pause between write transactions, so that an application that shares the SQLite file can write too.

A busy worker holds the write lock almost all the time. When the application wants to write, SQLite checks about 60
times in five seconds whether the lock is free, and then fails with "database is locked".

The library therefore follows each of its transactions with a *gap*: a pause that lasts a third as long as the
transaction. The lock is then free a quarter of the time. Idle time counts toward the gap, so an occasional writer never
has to pause.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from recovery.storage.schema import PREFIX, tables

GAP_SHARE: Final = 1 / 3
GAP_SECONDS_MAX: Final = 0.15
"""The longest gap. It is long enough because SQLite's busy handler retries at least every 0.1 seconds."""
CHECK_SECONDS: Final = 1.0
"""The interval between checks for application tables in the database file."""


@dataclass(slots=True)
class Gaps:
    """Inserts pauses between this process's writes to one SQLite file, so that the application can write too.

    Its methods must be called while holding the library's write lock.
    """

    _is_shared: bool = False
    _check_at: float = 0.0
    _began_at: float | None = None
    _ended_at: float = 0.0
    _gap_seconds: float = 0.0

    def leave(self, *, has_waited: bool) -> None:
        """Sleep briefly before the next write transaction, so that the application can write to the shared file too."""
        # If this writer had to wait, another of the library's writers held the lock until now, so none of the gap has
        # elapsed yet.
        passed_seconds = 0.0 if has_waited else time.monotonic() - self._ended_at
        gap_seconds = self._gap_seconds - passed_seconds
        self._gap_seconds = 0.0
        if self._is_shared and gap_seconds > 0:
            time.sleep(gap_seconds)

    def note_begin(self, driver: Any) -> None:
        """Record the start time of a write transaction. Call this after BEGIN."""
        self._began_at = time.monotonic()
        if self._began_at >= self._check_at:
            self._is_shared = has_other_tables(driver)
            self._check_at = self._began_at + CHECK_SECONDS

    def note_end(self) -> None:
        """Record that a write transaction has ended. The longer it took, the longer the next write must wait."""
        if self._began_at is not None:
            self._ended_at = time.monotonic()
            self._gap_seconds = min((self._ended_at - self._began_at) * GAP_SHARE, GAP_SECONDS_MAX)
            self._began_at = None


@cache
def gaps_of(log: str) -> Gaps:
    """Return a database file's `Gaps` object, which spaces out the library's writes to let the application write."""
    del log  # The path of the write-ahead log is only the cache key.
    return Gaps()


def has_other_tables(driver: Any) -> bool:
    """Return whether the database has tables other than recovery's, which suggests that an application shares it."""
    query = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
    names = {name for (name,) in driver.execute(query).fetchall()}
    version = tables().version.name
    for prefix in [name.removesuffix(version) for name in names if name.endswith(version)]:
        if PREFIX.match(prefix):
            names -= {prefix + version, *tables(prefix).metadata.tables}
    return bool(names)
