"""Move the write-ahead log into the database file, so that a copy of that file is complete (9.30).

SQLite does this when the last connection closes, but an application rarely closes its own. So a worker does it when it
stops, and whenever the file is quiet.
"""

from __future__ import annotations

import gc
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import Busy
from recovery.storage.backends.sqlite import fork_gate, locks, write_lock
from recovery.storage.backends.sqlite.drivers import execute
from recovery.storage.log import logger

QUIET_SECONDS: Final = 1.0
TRY_SECONDS: Final = 1.0
PAUSE_SECONDS: Final = 0.02
LOG_REMAINS: Final = (
    "Recent commits to %r remain in its -wal file, so a copy of the database file alone would lack them. Close your "
    "sessions before the worker stops, or make copies with `recovery backup`."
)


def empty_log(driver: Any, path: str) -> bool:
    """Checkpoint and truncate the log without waiting. Return whether the database file now has every commit."""
    try:
        write_lock.lock(driver, path, PAUSE_SECONDS)
    except Busy:
        return False
    try:
        (timeout_ms,) = execute(driver, "PRAGMA busy_timeout")
        execute(driver, "PRAGMA busy_timeout = 0")
        try:
            _, logged_pages, copied_pages = execute(driver, "PRAGMA wal_checkpoint(TRUNCATE)")
        finally:
            execute(driver, f"PRAGMA busy_timeout = {timeout_ms}")
    finally:
        write_lock.unlock(driver)
    return bool(0 <= logged_pages == copied_pages)  # Both are -1 while another checkpoint is running.


def checkpoint_if_quiet(engine: sa.Engine) -> None:
    """Try once to empty the log, if it has commits and nobody has written to it for a second."""
    log = Path(f"{Path(str(engine.url.database)).resolve()}-wal").stat()
    if log.st_size > 0 and abs(time.time() - log.st_mtime) >= QUIET_SECONDS:  # The clock may have been set back.
        checkpoint_at_stop(engine, is_last_try=False)


def checkpoint_at_stop(engine: sa.Engine, *, is_last_try: bool) -> None:
    """Empty the log. The last try goes on for a second, and then warns, unless another process is using the file."""
    until = time.monotonic() + TRY_SECONDS
    with closing(engine.raw_connection()) as pooled:
        files: locks.LockedFiles | None = pooled.info.get(locks.FILES)
        if files is None or locks.is_replaced(files):
            return

        def is_emptied() -> bool:
            with suppress(engine.dialect.loaded_dbapi.OperationalError), fork_gate.no_fork():  # The disk may be full.
                return empty_log(pooled.dbapi_connection, files.path)
            return False

        if is_emptied() or not is_last_try:
            return
        gc.collect()  # The cursor of a cancelled request keeps its read open until it is collected.
        while not is_emptied():
            if time.monotonic() >= until:
                if not locks.is_used_by_others(files):
                    logger.warning(LOG_REMAINS, files.path)
                return
            time.sleep(PAUSE_SECONDS)
