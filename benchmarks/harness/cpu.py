"""How much CPU time a measurement took, and whether the CPU limited its rate."""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Protocol

from .measure import Point, spread
from .server import TICKS_PER_SECOND

BUSY_PERCENT = 80
LIMITED = f"limited by the CPU (over {BUSY_PERCENT}% busy)"
FOOTNOTE = (
    f"Rates marked * were limited by the CPU: the machine was over {BUSY_PERCENT}% busy, or one Python process used "
    f"over {BUSY_PERCENT}% of a core."
)


class Reading(Protocol):
    """The CPU time that a worker's process had used at some moment."""

    @property
    def process_id(self) -> float: ...

    @property
    def cpu_seconds(self) -> float: ...


def is_limited(point: Point) -> bool:
    """Return whether the CPU limited a rate. A Python process cannot use more than one core, however many are idle."""
    return bool(max(point.get("cpu_percent", 0), point.get("process_cpu_percent", 0)) > BUSY_PERCENT)


class CpuMeter:
    """Measures the CPU time of the machine and of this process, which runs the proxy."""

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Measure while the block runs."""
        started = time.monotonic()
        own_before = time.process_time()
        idle_before, total_before = _machine_seconds()
        yield
        idle, total = _machine_seconds()
        self._total_seconds = total - total_before
        self._busy_seconds = self._total_seconds - (idle - idle_before)
        self._own_seconds = time.process_time() - own_before
        self._elapsed_seconds = time.monotonic() - started

    def figures(self, task_count: int, readings: Sequence[Reading]) -> dict[str, float]:
        """Return the load of the machine, if it is known, and that of the processes."""
        figures = {}
        if self._total_seconds > 0:
            figures["cpu_percent"] = 100 * self._busy_seconds / self._total_seconds
            figures["cpu_ms_per_task"] = 1000 * self._busy_seconds / task_count
        by_process: dict[float, list[float]] = {}
        for reading in readings:
            by_process.setdefault(reading.process_id, []).append(reading.cpu_seconds)
        worker_seconds = list(map(spread, by_process.values()))
        figures["worker_cpu_ms_per_task"] = 1000 * sum(worker_seconds) / task_count
        busiest_seconds = max([self._own_seconds, *worker_seconds])
        return figures | {"process_cpu_percent": 100 * busiest_seconds / self._elapsed_seconds}


def _machine_seconds() -> tuple[float, float]:
    """Return the idle time and the total time of the cores that this process may use, or zeros if they are unknown."""
    if sys.platform == "linux":
        cores = {f"cpu{number}" for number in os.sched_getaffinity(0)}
        lines = map(str.split, Path("/proc/stat").read_text().splitlines())
        ticks = [list(map(int, fields[:8])) for name, *fields in lines if name in cores]
        idle_ticks = sum(core[3] + core[4] for core in ticks)  # This includes waiting for a disk.
        return idle_ticks / TICKS_PER_SECOND, sum(map(sum, ticks)) / TICKS_PER_SECOND
    try:
        import psutil
    except ImportError:
        return 0.0, 0.0
    times = psutil.cpu_times()
    return times.idle, sum(times)
