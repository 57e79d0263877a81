"""Calls of several threads share one transaction, and so one COMMIT.

The first caller works at once and alone. Those who call meanwhile wait for it, and then go together. Nobody waits for
long, because another caller can wait for a lock, and can be interrupted at any moment.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Sequence
from queue import Empty, SimpleQueue
from typing import Final, Generic, TypeVar

from recovery.errors import CommitUnknown, RecoveryError, settles_doubt
from recovery.storage.forks import notice_fork, reset_after_fork

T = TypeVar("T")
R = TypeVar("R")
CALLS_MAX: Final = 100
WAIT_SECONDS: Final = 0.1
"""How long to wait for the transaction that runs now."""
TOGETHER_SECONDS: Final = 10.0
"""How long to wait while another thread makes this call. It always answers, unless it was interrupted just then."""


class _Call(Generic[T, R]):
    """A call that waits. `answers` stays empty if it has to be made alone."""

    __slots__ = ("_wake", "answers", "is_over", "item", "may_be_stored")

    def __init__(self, item: T) -> None:
        self.item = item
        self.answers: list[R] = []
        self.is_over = False
        self.may_be_stored = False
        self._wake: SimpleQueue[None] = SimpleQueue()  # An Event can break if a signal handler raises in `wait`.

    def wait(self, seconds: float) -> None:
        """Wait until somebody calls `wake`, but not longer than this."""
        with contextlib.suppress(Empty):
            self._wake.get(timeout=seconds)

    def wake(self) -> None:
        """End the wait."""
        self._wake.put(None)


class GroupCommit(Generic[T, R]):
    """Calls `one(item)` for a single caller, and `many(items)` for several. It must be harmless to repeat a call.

    If `many` raises, each caller calls `one`: an error only reaches the call that caused it. If that fails too, and
    `many` may have stored the call, the error is CommitUnknown.
    """

    def __init__(self, one: Callable[[T], R], many: Callable[[Sequence[T]], Sequence[R]]) -> None:
        self._one = one
        self._many = many
        self.reset()
        reset_after_fork(self)

    def reset(self) -> None:
        """Forget all callers. After a fork, none of them is here."""
        self._lock = threading.Lock()
        self._is_busy = False
        self._waiting: list[_Call[T, R]] = []

    def __call__(self, item: T) -> R:
        """Make a call, alone or together with others."""
        notice_fork()
        call: _Call[T, R] = _Call(item)
        with self._lock:
            is_first = not self._is_busy
            self._is_busy = True
            if not is_first:
                self._waiting.append(call)
        if is_first:
            try:
                return self._one(item)
            finally:
                self._wake_next()
        try:
            call.wait(WAIT_SECONDS)
            if call in self._waiting:
                self._call_together()
            elif not call.is_over:
                call.wait(TOGETHER_SECONDS)
        finally:
            self._forget(call)
        return call.answers[0] if call.answers else self._call_alone(call)

    def _call_alone(self, call: _Call[T, R]) -> R:
        try:
            return self._one(call.item)
        except RecoveryError as error:
            if call.may_be_stored and not settles_doubt(error):
                raise CommitUnknown from error
            raise

    def _wake_next(self) -> None:
        """Let the caller that has waited longest make the calls of all."""
        with self._lock:
            self._is_busy = bool(self._waiting)
            if self._waiting:
                self._waiting[0].wake()

    def _call_together(self) -> None:
        calls: list[_Call[T, R]] = []
        try:
            with self._lock:
                calls = self._waiting[:CALLS_MAX]
                self._waiting = self._waiting[CALLS_MAX:]
                for call in calls:
                    call.may_be_stored = True
            for call, answer in zip(calls, self._many([call.item for call in calls]), strict=True):
                call.answers.append(answer)
        except Exception as error:  # noqa: BLE001 - each caller finds out by its own call
            for call in calls:
                call.may_be_stored = isinstance(error, CommitUnknown)
        finally:
            self._wake_next()
            for call in calls:
                call.is_over = True
                call.wake()

    def _forget(self, call: _Call[T, R]) -> None:
        """Leave the callers that wait: this one was interrupted, or there were too many for one transaction."""
        with self._lock:
            if call in self._waiting:
                self._waiting.remove(call)
