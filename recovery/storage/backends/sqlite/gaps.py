"""Pause between write transactions if the database file also contains an application's tables.

The application's engine does not use the library's fair write lock. It relies on SQLite's busy handler, which tries
about 60 times in five seconds and then fails. A busy worker holds the write lock almost all the time, and would starve
the application.

Each transaction is therefore followed by a gap of a third of its duration, so that a quarter of the application's
attempts succeed. Idle time counts toward the gap, so an occasional writer never has to pause.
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
    """Tracks the pauses between this process's write transactions on one database file.

    Its methods must be called while holding the library's write lock.
    """

    _is_shared: bool = False
    _check_at: float = 0.0
    _began_at: float | None = None
    _ended_at: float = 0.0
    _gap_seconds: float = 0.0

    def leave(self, *, has_waited: bool) -> None:
        """Sleep for the remainder of the gap, if the file contains application tables. Call this before BEGIN.

        `has_waited` means that another of the library's writers held the lock until now, so none of the gap has elapsed
        yet.
        """
        passed_seconds = 0.0 if has_waited else time.monotonic() - self._ended_at
        gap_seconds = self._gap_seconds - passed_seconds
        self._gap_seconds = 0.0
        if self._is_shared and gap_seconds > 0:
            time.sleep(gap_seconds)

    def note_begin(self, driver: Any) -> None:
        """Record the start of a transaction, and periodically check for application tables. Call this after BEGIN."""
        self._began_at = time.monotonic()
        if self._began_at >= self._check_at:
            self._is_shared = has_other_tables(driver)
            self._check_at = self._began_at + CHECK_SECONDS

    def note_end(self) -> None:
        """Compute the next gap from the duration of the transaction. Call this after COMMIT or ROLLBACK."""
        if self._began_at is not None:
            self._ended_at = time.monotonic()
            self._gap_seconds = min((self._ended_at - self._began_at) * GAP_SHARE, GAP_SECONDS_MAX)
            self._began_at = None


@cache
def gaps_of(log: str) -> Gaps:
    """Return the shared `Gaps` object for a database, which is identified by the path of its write-ahead log."""
    del log
    return Gaps()


def has_other_tables(driver: Any) -> bool:
    """Return whether the database file contains tables that do not belong to a queue."""
    query = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
    names = {name for (name,) in driver.execute(query).fetchall()}
    version = tables().version.name
    for prefix in [name.removesuffix(version) for name in names if name.endswith(version)]:
        if PREFIX.match(prefix):
            names -= {prefix + version, *tables(prefix).metadata.tables}
    return bool(names)
