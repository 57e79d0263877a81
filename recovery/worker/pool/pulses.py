"""Tells whether the worker processes still run Python code, for the health check (clause 4.30)."""

from __future__ import annotations

import math
import mmap
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from recovery.worker.background import background_thread

BEAT_SECONDS: Final = 1.0
FROZEN_SECONDS: Final = 10.0


class Pulses:
    """When each process was last able to run, in memory that all of them share. Create it before they fork."""

    def __init__(self, count: int) -> None:
        self._times = memoryview(mmap.mmap(-1, 8 * count)).cast("d")
        for index in range(count):
            self._times[index] = time.monotonic()

    @contextmanager
    def beating(self, number: int) -> Iterator[None]:
        """Beat for the process with this number, from 1. One that has left the block is not frozen."""

        def beat(has_ended: threading.Event) -> None:
            while not has_ended.is_set():
                self._times[number - 1] = time.monotonic()
                has_ended.wait(BEAT_SECONDS)
            self._times[number - 1] = math.inf

        with background_thread("recovery-pulse", beat):
            yield

    def problem(self) -> str | None:
        """Name a process that is frozen, if there is one."""
        oldest = min(range(len(self._times)), key=self._times.__getitem__)
        seconds = time.monotonic() - self._times[oldest]
        return f"Worker process {oldest + 1} has been frozen for {seconds:.0f} s." if seconds > FROZEN_SECONDS else None
