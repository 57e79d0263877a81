"""Warns about an async function that blocks the event loop (clause 4.13). This changes no outcome."""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
import time
import traceback
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any, Final

from recovery.model.running import OUTSIDE, running
from recovery.tracebacks import is_users_file
from recovery.worker.execution.attempt import Attempt
from recovery.worker.execution.callees import Callee
from recovery.worker.execution.handler_threads import HandlerThreads
from recovery.worker.loop import logger

BLOCKED_SECONDS: Final = 5.0
SAME_LINE_SECONDS: Final = 1.0
"""The least time between the two samples that show one line. A line that is seen for less time is not the cause."""
BLOCKED: Final = (
    "%s blocks the event loop at %s, which holds up the async functions of all queues in this process. Move the "
    "call into asyncio.to_thread, make it a plain function, or give it its own worker."
)


@dataclass(frozen=True, slots=True)
class _Sample:
    """A line at which a function was found to run in the event loop, for whichever of its tasks."""

    callee: Callee
    culprit: str
    file_name: str
    line_number: int


class BlockedLoopWatch:
    """Asks the event loop for a sign of life, and samples its stack until that comes. Only one thread may call it."""

    def __init__(self, threads: HandlerThreads) -> None:
        self._threads = threads
        self._has_answered = threading.Event()
        self._has_answered.set()
        self._asked_at = 0.0
        self._first_seen_at: dict[_Sample, float] = {}
        """When each sample was first taken, since the loop has been standing still."""
        self._reported: set[Callee] = set()

    def check(self, attempts: Sequence[Attempt]) -> None:
        """Take one sample if the loop stands still. Call this several times a second, with the running attempts."""
        # The loop's thread may leave a frame while it is read, and the host of an embedded worker may close its loop.
        with suppress(Exception):
            self._check(attempts)

    def _check(self, attempts: Sequence[Attempt]) -> None:
        in_loop = [attempt for attempt in attempts if attempt.code.is_running and self._threads.task_of(attempt)]
        now = time.monotonic()
        if self._has_answered.is_set():
            self._first_seen_at.clear()
            if in_loop:
                self._ask(now)
        elif (sample := self._sample(in_loop)) is not None:
            first_seen_at = self._first_seen_at.setdefault(sample, now)
            if now - self._asked_at >= BLOCKED_SECONDS and now - first_seen_at >= SAME_LINE_SECONDS:
                self._report(sample)

    def _ask(self, now: float) -> None:
        self._asked_at = now
        self._has_answered.clear()
        self._threads.loop.call_soon_threadsafe(self._has_answered.set)

    def _sample(self, attempts: Sequence[Attempt]) -> _Sample | None:
        """Return None if the loop runs none of these attempts, but for example a request of the host."""
        top = sys._current_frames().get(self._threads.loop_thread_id)
        frames = [] if top is None else [frame for frame, _ in traceback.walk_stack(top)]
        task: Any = asyncio.current_task(self._threads.loop)
        if task is None:
            return None
        starter = _attempt_in_context(task, frames)
        attempt = next((each for each in attempts if each is starter or self._threads.task_of(each) is task), None)
        if attempt is None:
            return None
        callee = attempt.callee
        culprit = f"The function {callee.name}" if callee.name else f"The handler of {attempt.claim.queue!r}"
        frame = _frame_to_name(callee, _frames_of(task, frames))
        return None if frame is None else _Sample(callee, culprit, frame.f_code.co_filename, frame.f_lineno)

    def _report(self, sample: _Sample) -> None:
        if sample.callee not in self._reported:
            self._reported.add(sample.callee)
            logger.warning(BLOCKED, sample.culprit, f"{Path(sample.file_name).name}:{sample.line_number}")


def _attempt_in_context(task: Any, frames: Sequence[FrameType]) -> object:
    """Return the attempt that has started the running asyncio task, as `gather` does, if that can be told."""
    if hasattr(task, "get_context"):  # It is new in Python 3.12.
        return task.get_context().get(running, OUTSIDE).attempt
    for frame in frames:
        if frame.f_code is asyncio.Handle._run.__code__:
            return frame.f_locals["self"]._context.get(running, OUTSIDE).attempt
    return None


def _frames_of(task: Any, frames: list[FrameType]) -> list[FrameType]:
    """Leave out the code that runs the loop. In a greenlet, as in `AsyncSession.run_sync`, the stack has none of it."""
    root = getattr(task.get_coro(), "cr_frame", None)
    return frames[: frames.index(root) + 1] if root in frames else frames


def _frame_to_name(callee: Callee, innermost_first: Sequence[FrameType]) -> FrameType | None:
    """Return the function's own frame, or else the outermost one of the user's code."""
    own_code = getattr(inspect.unwrap(callee.handler), "__code__", None)
    own_frames = [frame for frame in innermost_first if frame.f_code is own_code]
    frames = own_frames or [frame for frame in innermost_first if is_users_file(frame.f_code.co_filename)]
    return frames[-1] if frames else None
