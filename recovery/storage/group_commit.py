"""Group commit: concurrent writes from several threads share one transaction, and therefore one COMMIT.

The first write runs immediately, in its own transaction. Writes that arrive in the meantime wait for it, and then run
as one batch. Every wait has a timeout, in case the thread that runs the batch is blocked or interrupted.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

from recovery.errors import CommitUnknown, RecoveryError, reveals_commit_outcome
from recovery.storage.alarm import Alarm
from recovery.storage.forks import notice_fork, reset_after_fork

T = TypeVar("T")
R = TypeVar("R")
CALLS_MAX: Final = 100
WAIT_SECONDS: Final = 0.1
"""The longest time that a call waits for the current transaction before it starts a batch itself."""
TOGETHER_SECONDS: Final = 10.0
"""The longest time that a call waits while another thread runs it in a batch.

That thread always reports back, unless it is interrupted at just the wrong moment.
"""


class _Call(Generic[T, R]):
    """One thread's write in a group commit, and its eventual result."""

    # If `answers` stays empty, the thread must run the write by itself.

    __slots__ = ("alarm", "answers", "is_over", "item", "may_be_stored")

    def __init__(self, item: T) -> None:
        self.item = item
        self.answers: list[R] = []
        self.is_over = False
        self.may_be_stored = False
        self.alarm = Alarm()


class GroupCommit(Generic[T, R]):
    """Combines concurrent writes from several threads into one transaction. The writes must be idempotent.

    If the shared transaction fails, each thread repeats its own write alone, so one bad write cannot fail the others. A
    thread gets CommitUnknown if it remains unclear whether its write was stored.
    """

    # A single write runs as `one(item)`, and a batch runs as `many(items)`.
    def __init__(self, one: Callable[[T], R], many: Callable[[Sequence[T]], Sequence[R]]) -> None:
        self._run_one = one
        self._run_many = many
        self.reset()
        reset_after_fork(self)

    def reset(self) -> None:
        """Discard all waiting writes. This runs in a forked child, where the threads that made them do not exist."""
        self._lock = threading.Lock()
        self._is_busy = False
        self._waiting: list[_Call[T, R]] = []

    def __call__(self, item: T) -> R:
        """Write one item and return the result. The write may share a transaction with other threads' writes."""
        notice_fork()
        call: _Call[T, R] = _Call(item)
        with self._lock:
            is_first = not self._is_busy
            self._is_busy = True
            if not is_first:
                self._waiting.append(call)
        if is_first:
            try:
                return self._run_one(item)
            finally:
                self._wake_next()
        try:
            call.alarm.sleep(WAIT_SECONDS)
            if call in self._waiting:
                self._run_batch()
            elif not call.is_over:
                call.alarm.sleep(TOGETHER_SECONDS)
        finally:
            self._forget(call)
        return call.answers[0] if call.answers else self._run_alone(call)

    def _run_alone(self, call: _Call[T, R]) -> R:
        try:
            return self._run_one(call.item)
        except RecoveryError as error:
            if call.may_be_stored and not reveals_commit_outcome(error):
                raise CommitUnknown from error
            raise

    def _wake_next(self) -> None:
        """Wake the thread that has waited longest, so that it runs the next batch."""
        with self._lock:
            self._is_busy = bool(self._waiting)
            if self._waiting:
                self._waiting[0].alarm.wake()

    def _run_batch(self) -> None:
        calls: list[_Call[T, R]] = []
        try:
            with self._lock:
                calls = self._waiting[:CALLS_MAX]
                self._waiting = self._waiting[CALLS_MAX:]
                for call in calls:
                    call.may_be_stored = True
            for call, answer in zip(calls, self._run_many([call.item for call in calls]), strict=True):
                call.answers.append(answer)
        except Exception as error:  # noqa: BLE001 - each caller retries alone, and gets its own error
            for call in calls:
                call.may_be_stored = isinstance(error, CommitUnknown)
        finally:
            self._wake_next()
            for call in calls:
                call.is_over = True
                call.alarm.wake()

    def _forget(self, call: _Call[T, R]) -> None:
        """Withdraw a write if it is still waiting to join a shared transaction."""
        # It is still there if its thread was interrupted, or if the batch was full.
        with self._lock:
            if call in self._waiting:
                self._waiting.remove(call)
