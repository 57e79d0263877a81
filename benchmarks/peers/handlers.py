"""The handlers that `recovery work` runs in the benchmarks. They report to the driver by marks."""

import asyncio
import itertools
import os
import time
from typing import Any

from driver import Progress, mark  # type: ignore[import-not-found]

import recovery

TASKS = int(os.environ["BENCH_TASKS"])
_numbers = itertools.count(1)
_waiting = 0
_progress = Progress(TASKS, int(os.environ["BENCH_HANDLER_MS"]))


def function(_payload: Any) -> None:
    """Mark the time of the first task and of the last, in each batch of so many tasks."""
    if TASKS and next(_numbers) % TASKS in (0, 1):
        mark(time.monotonic())


async def coroutine(payload: Any) -> None:
    """The same as a coroutine."""
    function(payload)


async def delayed(_payload: Any) -> None:
    """Wait like the other queues' handlers. At the end, mark the time of the first task and how many ran at once."""
    await _progress.handle_async()
    if _progress.ran == TASKS and not _progress.running:
        mark(_progress.started)
        mark(_progress.most_running)


async def timed(payload: Any) -> None:
    """Mark how long the task took to get here."""
    mark(time.monotonic() - payload["sent_at"])


async def waiting(_payload: Any) -> None:
    """Mark how many handlers are running, and wait a second."""
    global _waiting
    _waiting += 1
    mark(_waiting)
    await asyncio.sleep(1)
    _waiting -= 1


def request(payload: Any, task: Any) -> Any:
    """Add up the results of some calls, or be one of these. A request runs twice, and a call once."""
    function(payload)
    if "calls" not in payload:
        return payload["number"]
    return sum(task.call_all([recovery.Message("default", {"number": number}) for number in range(payload["calls"])]))
