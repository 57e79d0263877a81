"""Gives a finished task's key to the next task, if the key was locked when the function committed (clause 12.2)."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from typing import Final

from recovery.errors import RecoveryError
from recovery.queue import Queue, database_runtime
from recovery.repositories.sql.messages.keys import WAIT_MS, KeySql
from recovery.repositories.sql.tasks.finishing import EndingSql
from recovery.repositories.sql.unit import Unit
from recovery.repositories.sql.unit_runner import UnitRunner

FIRST_WAIT_MS: Final = 500
"""How long the task's slot waits for the key. Most senders commit as soon as the function has freed its rows."""
RETRY_SECONDS: Final = 0.2


class KeptKeys:
    """Passes keys on as soon as their locks are free. After an error or a crash, the sweep does it. Thread-safe."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._locked: set[str] = set()
        self._has_thread = False
        self._lock = threading.Lock()

    def pass_on(self, names: set[str]) -> None:
        """Pass these keys on. If one stays locked, keep trying in the background."""
        locked = self._pass_unlocked(names, FIRST_WAIT_MS)
        with self._lock:
            self._locked |= locked
            if locked and not self._has_thread:
                threading.Thread(target=self._keep_trying, name="recovery-keys", daemon=True).start()
                self._has_thread = True

    def _keep_trying(self) -> None:
        names: set[str] = set()
        while True:
            with self._lock:
                names |= self._locked
                self._locked = set()
                self._has_thread = bool(names)
            if not names:
                return
            time.sleep(RETRY_SECONDS)
            names = self._pass_unlocked(names, WAIT_MS)

    def _pass_unlocked(self, names: set[str], wait_ms: int) -> set[str]:
        """Pass on the keys whose locks are free, and return the others."""

        def work(unit: Unit) -> set[str]:
            locked = KeySql(unit).busy(names, wait_ms)
            if free := names - locked:
                EndingSql(unit).pass_keys(free)
            return locked

        with suppress(RecoveryError):
            return UnitRunner(database_runtime(self._queue).transactions, self._queue.settings).write(
                work, repeatable=True
            )
        return set()
