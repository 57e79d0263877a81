"""How a worker and a dispatcher stop and wait. SIGINT and SIGTERM end them, but never during a transaction."""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from recovery.compat.worker import FormerLoopMethods
from recovery.errors import Busy, CommitUnknown, ReadOnly, RecoveryError, Unavailable
from recovery.storage.clock import ManualClock
from recovery.storage.log import logger as logger

SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
PAUSE_SECONDS: Final = 1.0
"""How long to wait when there was nothing to do, or when the database did not answer."""
STEP_SECONDS: Final = 0.1
"""How soon a loop that waits notices that it should stop."""
NO_ANSWER: Final = (Busy, Unavailable, CommitUnknown, ReadOnly)


def stop_signals() -> list[signal.Signals]:
    """Return the signals that stop a loop. SIGHUP and SIGQUIT keep a meaning that nohup or the program gave them."""
    return [*SIGNALS[:2], *(number for number in SIGNALS[2:] if signal.getsignal(number) is signal.SIG_DFL)]


class Lifecycle:
    """Whether a worker or a dispatcher is stopping, and whether its database answers.

    With a `ManualClock` it moves the clock forward instead of waiting.
    """

    def __init__(self, owner: str | None, clock: ManualClock | None = None) -> None:
        self.owner = owner or f"{socket.gethostname()[:64]}-{os.getpid()}"
        self.stopping = False
        self.stopping_since = 0.0
        self._clock = clock
        self.lost_since: float | None = None

    def stop(self) -> None:
        """End after the work that is being done now."""
        if not self.stopping:
            self.stopping_since = time.monotonic()
            self.stopping = True

    def now(self) -> float:
        """The time by the clock of the queue."""
        return time.time() if self._clock is None else self._clock.now

    def pause(self, seconds: float = PAUSE_SECONDS) -> None:
        """Wait, but not after a signal. If it took much longer, this computer was asleep."""
        began_at = self.now()
        if self._clock is not None:
            self._clock.advance(seconds)
            time.sleep(0)
        until = time.monotonic() + (seconds if self._clock is None else 0)
        while not self.stopping and (left := until - time.monotonic()) > 0:
            time.sleep(min(left, STEP_SECONDS))
        self.after_gap(self.now() - began_at - seconds)

    def pause_after(self, error: RecoveryError) -> None:
        """Wait until the database may answer again."""
        self.connection_lost(error)
        self.pause()

    def connection_lost(self, error: RecoveryError) -> None:
        """Call this when the database has not answered. Only the first of several errors in a row is logged."""
        if self.lost_since is None:
            logger.warning("%s (The next try is in a second.)", error)
            self.lost_since = self.now()

    def connection_restored(self) -> None:
        """Call this when it has answered."""
        since, self.lost_since = self.lost_since, None
        if since is not None:
            logger.warning("The database is reachable again after %.0f s.", self.now() - since)
            self.after_gap(self.now() - since)

    def after_gap(self, seconds: float) -> None:
        """Called with the time for which this computer was asleep, or the database was away."""

    def exit_at_second_signal(self, number: int) -> None:
        """Call this at a signal, before `stop`."""
        if self.stopping and time.monotonic() - self.stopping_since > 1:
            # Within a second, it is the same signal again: a terminal and `make` both send it.
            os._exit(128 + number)


class Loop(Lifecycle, FormerLoopMethods):
    """Repeats `step`. In the main thread, SIGINT and SIGTERM stop it; elsewhere, call `stop`."""

    def step(self) -> bool:
        """Do one piece of work. Return False if there was none."""
        raise NotImplementedError

    def has_open(self) -> bool:
        """Whether there is or may soon be more to do."""
        raise NotImplementedError

    def run(self, *, drain: bool = False, once: bool = False) -> None:
        """Repeat until a signal or a call of `stop`; then `stopping` is true.

        With `drain`, end when nothing is open; with `once`, end after one step. While the database does not answer,
        keep trying.
        """
        with handling_stop_signals(self._on_signal):
            while not self.stopping:
                try:
                    worked = self.step()
                    if once or (drain and not worked and not self.has_open()):
                        return
                    self.connection_restored()
                    if not worked:
                        self.pause_until_work()
                except NO_ANSWER as error:
                    self.pause_after(error)

    def pause_until_work(self) -> None:
        """Wait after a step that found nothing to do."""
        self.pause()

    def _on_signal(self, number: int, _frame: object) -> None:
        self.exit_at_second_signal(number)
        self.stop()


class _StopHandler(partial[None]):
    """A signal handler that a forked child must not keep."""


@contextmanager
def handling_stop_signals(handler: Callable[[int, object], None]) -> Iterator[None]:
    """Call `handler` at each of the `stop_signals` while the block runs in the main thread."""
    if threading.current_thread() is not threading.main_thread():  # Only that one receives signals.
        yield
        return
    previous = {number: signal.signal(number, _StopHandler(handler)) for number in stop_signals()}
    try:
        yield
    finally:
        for number, former in previous.items():
            signal.signal(number, former)


_forking = threading.local()


def _before_fork() -> None:
    """Block signals during a fork. Python would lose a signal that the child gets before its code runs."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)


def _after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _after_fork_in_child() -> None:
    """Remove the signal handlers of the loop: a process that a task's handler has forked must end at a signal."""
    for number in SIGNALS:
        if isinstance(signal.getsignal(number), _StopHandler):
            signal.signal(number, signal.SIG_DFL)
    _after_fork()


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)


@contextmanager
def background_thread(name: str, work: Callable[[threading.Event], object]) -> Iterator[None]:
    """Run `work(has_ended)` in a thread. When the block ends, set that event, and wait for the thread."""
    has_ended = threading.Event()
    thread = threading.Thread(target=work, args=[has_ended], name=name, daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
