"""Throttle SQLite's checkpoints while the write-ahead log is large, and shrink the log afterwards.

Once the log has 1,000 pages, SQLite attempts a checkpoint after every commit. During a long read, these attempts fail,
and they get slower as the log grows.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from recovery.storage.backends.sqlite.drivers import execute

LARGE_BYTES: Final = 16 * 1024 * 1024
PAUSE_SECONDS: Final = 0.5
DEFAULT_PAGES: Final = 1_000
RACE_FIXED_IN: Final = (3, 51, 3)
RACE_ALSO_FIXED_IN: Final = ((3, 44, 6), (3, 50, 7))


def can_lose_commits(version: tuple[int, ...]) -> bool:
    """Return whether a SQLite version has the WAL-reset bug, which can lose commits.

    The bug is a race between a checkpoint and a write on another connection.
    """
    has_backport = any(version[:2] == fixed[:2] and version >= fixed for fixed in RACE_ALSO_FIXED_IN)
    return version < RACE_FIXED_IN and not has_backport


def limit_log(driver: Any) -> None:
    """Set a size limit for SQLite's write-ahead log, unless the application has already set one."""
    # SQLite truncates the log to this size when it reuses it.
    if execute(driver, "PRAGMA journal_size_limit")[0] < 0:
        execute(driver, f"PRAGMA journal_size_limit = {LARGE_BYTES}")


@dataclass(slots=True)
class Checkpoints:
    """Throttles the automatic checkpoints of one connection while the write-ahead log is large."""

    _is_paused: bool = False
    _try_at: float = 0.0
    _changes: int = 0

    def pace(self, driver: Any, log: str) -> None:
        """Limit SQLite's checkpoints to two a second while the write-ahead log is large. Call this before each write.

        A large log usually means that a long read is blocking checkpoints, so more attempts would only waste time.
        """
        now = time.monotonic()
        is_large = False
        # A transaction that changed no rows does not count, because SQLite does not checkpoint after it.
        if driver.total_changes != self._changes and not self._is_paused:
            self._try_at = now + PAUSE_SECONDS
        with suppress(OSError):
            is_large = os.stat(log).st_size > LARGE_BYTES  # noqa: PTH116 - a Path takes three times as long
        self.set_paused(driver, is_paused=is_large and now < self._try_at)

    def set_paused(self, driver: Any, *, is_paused: bool) -> None:
        """Turn SQLite's automatic WAL checkpoints off or on for a connection. Call this when a transaction begins."""
        self._changes = driver.total_changes
        if is_paused != self._is_paused:
            execute(driver, f"PRAGMA wal_autocheckpoint = {0 if is_paused else DEFAULT_PAGES}")
            self._is_paused = is_paused
