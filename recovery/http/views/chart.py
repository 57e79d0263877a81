"""The chart and the workload of the overview: periods, scales, and how often they are counted."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from recovery.http.views.site import Site
from recovery.model.fields import one_of
from recovery.model.workload import Workload
from recovery.operations.activity import Activity, activity

R = TypeVar("R")
PERIODS: Final = {"hour": (60, 60), "day": (1_800, 48)}
"""The seconds of one bar, and the number of bars."""
KEEP_FACTOR: Final = 100
"""A chart is kept this many times as long as it took to count, however many people watch."""
KEEP_SECONDS_MAX: Final = 30.0


@dataclass(frozen=True, slots=True)
class Chart:
    """What the template draws. `tasks_top` and `wait_top` are the values at the top of the two plots."""

    period: str
    activity: Activity
    times: list[str]
    tasks_top: int
    wait_top: float


class Charts:
    """The latest chart of each period, and the latest workload."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._lock = asyncio.Lock()
        self._kept: dict[str, tuple[float, Any]] = {}

    async def get(self, period: str) -> Chart:
        """Return the chart of the last hour or day."""
        one_of(list(PERIODS)).check(period, "period")
        return _scaled(period, await self._latest(period, lambda: self._site.read(activity, *PERIODS[period])))

    async def workload(self) -> Workload:
        """Return the rates of the queues, and the figures of the functions."""
        service = self._site.service
        return await self._latest("workload", lambda: service.call(service.queue.workload))

    async def _latest(self, name: str, count: Callable[[], Awaitable[R]]) -> R:
        async with self._lock:
            began_at = time.monotonic()
            if name not in self._kept or self._kept[name][0] <= began_at:
                counted = await count()
                keep_seconds = min(KEEP_FACTOR * (time.monotonic() - began_at), KEEP_SECONDS_MAX)
                self._kept[name] = began_at + keep_seconds, counted
            latest: R = self._kept[name][1]
            return latest


def _scaled(period: str, counted: Activity) -> Chart:
    intervals = counted.intervals
    highest = max(interval.done + interval.failed for interval in intervals)
    round_numbers = (digit * 10**power for power in itertools.count() for digit in (2, 4, 6, 8, 10))
    return Chart(
        period,
        counted,
        times=[time.strftime("%H:%M", time.localtime(interval.start)) for interval in intervals],
        tasks_top=next(number for number in round_numbers if number >= highest),
        wait_top=max(interval.mean_wait_seconds for interval in intervals) or 1.0,
    )
