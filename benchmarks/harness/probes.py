"""Timers inside the workers, for what no server reports: the wait for SQLite's write lock, and a worker's claims."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from functools import cache, wraps
from pathlib import Path
from typing import Any, NamedTuple

from recovery.model.exchange import Exchange, Exchanged
from recovery.queue.runtime import DatabaseRuntime
from recovery.storage.backends.sqlite import write_lock
from recovery.storage.backends.sqlite.backend import BACKEND

FILE_VARIABLE = "RECOVERY_BENCH_EXCHANGES"
"""Names the file to which the processes of `recovery work` append their exchanges."""


class Timed(NamedTuple):
    """One exchange of a worker: the transaction that stores its results, and claims its next tasks."""

    started: float
    finished: float
    lock_seconds: float
    asked: float
    claimed: float
    process_id: float
    cpu_seconds: float


class _Waits(threading.local):
    seconds = 0.0


_waits = _Waits()


def lock_seconds() -> float:
    """How long this thread has taken to get SQLite's write lock, in total."""
    return _waits.seconds


def as_lock_wait(take_lock: Callable[..., object]) -> Callable[..., None]:
    """Wrap a function so that its time is added to `lock_seconds`. Nested calls are counted only once."""

    @wraps(take_lock)
    def timed(*arguments: Any) -> None:
        started, waited = time.monotonic(), _waits.seconds
        try:
            take_lock(*arguments)
        finally:
            _waits.seconds = waited + time.monotonic() - started

    return timed


@cache
def time_write_lock() -> None:
    """From now on, count the library's waits in this process."""
    write_lock.lock = as_lock_wait(write_lock.lock)
    BACKEND.lock_for_writing = as_lock_wait(BACKEND.lock_for_writing)  # type: ignore[method-assign]


def record_exchanges(file: str) -> None:
    """From now on, append each exchange of this process to a file."""
    time_write_lock()
    descriptor, exchange = os.open(file, os.O_WRONLY | os.O_APPEND), DatabaseRuntime.exchange

    def recorded(runtime: DatabaseRuntime, asked: Exchange) -> Exchanged:
        started, waited = time.monotonic(), lock_seconds()
        answer = exchange(runtime, asked)
        timed = Timed(
            started,
            time.monotonic(),
            lock_seconds() - waited,
            len(asked.demands),
            len(answer.claims),
            os.getpid(),
            time.process_time(),
        )
        os.write(descriptor, f"{' '.join(map(str, timed))}\n".encode())
        return answer

    DatabaseRuntime.exchange = recorded  # type: ignore[assignment, method-assign]


def exchanges_since(file: Path, since: float) -> list[Timed]:
    """Read the exchanges that have ended after a time of `time.monotonic`. The last line may still be written."""
    exchanges = (Timed(*map(float, line.split())) for line in file.read_text().split("\n")[:-1])
    return [timed for timed in exchanges if timed.finished > since]
