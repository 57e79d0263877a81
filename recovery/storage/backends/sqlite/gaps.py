"""Leave the write lock free now and then, if the file also has an application's tables.

The application's engine does not take turns with the library. It waits as SQLite does: it tries about 60 times in five
seconds, and then fails. A busy worker has the lock nearly all the time. With a gap of a third of each transaction, a
quarter of those tries succeed. A writer that is not busy has left its gap already, and does not wait.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from recovery.storage.schema import PREFIX, tables

GAP_SHARE: Final = 1 / 3
GAP_SECONDS_MAX: Final = 0.15
"""SQLite tries again after at most 0.1 seconds."""
CHECK_SECONDS: Final = 1.0
"""How often to look whether the file has tables of others."""


@dataclass(slots=True)
class Gaps:
    """Of one file, in this process. Only the holder of the library's write lock calls the methods."""

    _is_shared: bool = False
    _check_at: float = 0.0
    _began_at: float | None = None
    _ended_at: float = 0.0
    _gap_seconds: float = 0.0

    def leave(self, *, has_waited: bool) -> None:
        """Call before BEGIN. `has_waited` says that another writer of the library has had the lock until now."""
        passed_seconds = 0.0 if has_waited else time.monotonic() - self._ended_at
        gap_seconds = self._gap_seconds - passed_seconds
        self._gap_seconds = 0.0
        if self._is_shared and gap_seconds > 0:
            time.sleep(gap_seconds)

    def note_begin(self, driver: Any) -> None:
        """Call after BEGIN."""
        self._began_at = time.monotonic()
        if self._began_at >= self._check_at:
            self._is_shared = has_other_tables(driver)
            self._check_at = self._began_at + CHECK_SECONDS

    def note_end(self) -> None:
        """Call after COMMIT or ROLLBACK."""
        if self._began_at is not None:
            self._ended_at = time.monotonic()
            self._gap_seconds = min((self._ended_at - self._began_at) * GAP_SHARE, GAP_SECONDS_MAX)
            self._began_at = None


@cache
def gaps_of(log: str) -> Gaps:
    """Return the gaps of the database with this write-ahead log."""
    del log
    return Gaps()


def has_other_tables(driver: Any) -> bool:
    """Whether the file has tables that are not those of a queue."""
    query = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
    names = {name for (name,) in driver.execute(query).fetchall()}
    version = tables().version.name
    for prefix in [name.removesuffix(version) for name in names if name.endswith(version)]:
        if PREFIX.match(prefix):
            names -= {prefix + version, *tables(prefix).metadata.tables}
    return bool(names)
