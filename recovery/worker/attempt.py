"""One call of a handler: its claim is renewed meanwhile, and the handler is interrupted if it must end."""

from __future__ import annotations

import faulthandler
import signal
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from types import FrameType, TracebackType
from typing import Final, Literal, Self

from recovery import handlers
from recovery.errors import Fenced, Misconfigured, RecoveryError
from recovery.handlers import Stopped
from recovery.model.messages import Claim
from recovery.queue import Queue
from recovery.worker.loop import Loop, logger

LOOK_SECONDS: Final = 0.2
"""How often a running handler is looked after."""
STUCK_SECONDS: Final = 2.0
"""How long a handler may take to end after it was interrupted."""
INTERRUPT: Final = signal.SIGURG
"""The signal that interrupts a handler in the main thread. By default, it does nothing."""


@dataclass(frozen=True, slots=True)
class Interruption:
    """Why a handler had to end: its worker stops, its claim was lost, or the attempt has failed."""

    kind: Literal["released", "lost", "failed"]
    reason: str


Stuck = Callable[[Claim, Interruption], object]


class Attempt:
    """Use it as a context around the call of a handler. `claim` is then the latest one, with which to end the task."""

    def __init__(
        self,
        loop: Loop,
        queue: Queue,
        claim: Claim,
        *,
        timeout_seconds: float | None,
        grace_seconds: float,
        on_claim: Callable[[Claim], object],
        on_stuck: Stuck | None,
    ) -> None:
        self.claim = claim
        self.interruption: Interruption | None = None
        self.was_interrupted = False
        """Whether the handler has got the exception."""
        self._loop, self._queue = loop, queue
        self._timeout_seconds, self._grace_seconds = timeout_seconds, grace_seconds
        self._on_claim, self._on_stuck = on_claim, on_stuck
        self._is_running = False
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._look, name="recovery-attempt", daemon=True)

    def __enter__(self) -> Self:
        handlers.claim = self.claim
        if self._on_stuck is not None and self._timeout_seconds is not None:
            # If the handler lets no other thread run, `_look` cannot see that the time is up.
            faulthandler.dump_traceback_later(self._timeout_seconds + 2 * STUCK_SECONDS, exit=True, file=2)
        self._thread.start()
        self._is_running = True
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._is_running = False
        faulthandler.cancel_dump_traceback_later()
        self._ended.set()
        self._thread.join()

    def interrupt(self, _number: int, _frame: FrameType | None) -> None:
        """Handle the signal, in the main thread."""
        if self._is_running and self.interruption is not None and not self.was_interrupted:
            self.was_interrupted = True
            raise Stopped

    def _look(self) -> None:
        began_at = renewed_at = looked_at = self._loop.now()
        third = self._queue.settings.lease_seconds / 3
        while not self._ended.wait(min(LOOK_SECONDS, third)):
            now = self._loop.now()
            self._loop.after_gap(now - looked_at - LOOK_SECONDS)
            looked_at = now
            if now - renewed_at >= third and self._renew(has_ended=now - renewed_at >= 3 * third):
                renewed_at = now
            if self.interruption is None:
                self.interruption = self._reason_to_stop(now - began_at)
            if self.interruption is not None:
                self._end_handler(self.interruption)
                return

    def _renew(self, *, has_ended: bool) -> bool:
        """Renew the claim, or resume it if it has become invalid. Return False if that has to be tried again.

        `has_ended` says that the lease is over, so that another worker can have the task.
        """
        try:
            try:
                self.claim = self._queue.renew(self.claim)
            except Fenced:
                self.claim = self._queue.resume(self.claim)
                self._on_claim(self.claim)
            self._loop.note()
        except Fenced as fenced:
            self.interruption = Interruption("lost", fenced.reason)
        except RecoveryError as error:
            if isinstance(error, Misconfigured) and has_ended:  # Nothing is away, but its token was revoked, say.
                self.interruption = Interruption("lost", str(error))
            self._loop.missed(error)
            return False
        self._loop.heard()
        handlers.claim = self.claim
        return True

    def _reason_to_stop(self, seconds: float) -> Interruption | None:
        if self._timeout_seconds is not None and seconds >= self._timeout_seconds:
            return Interruption("failed", f"timed out after {self._timeout_seconds:g} s")
        if self._loop.stopping and time.monotonic() - self._loop.stopping_since >= self._grace_seconds:
            return Interruption("released", "released")
        return None

    def _end_handler(self, interruption: Interruption) -> None:
        """Interrupt the handler. If it goes on all the same, somebody has to kill it."""
        ident = threading.main_thread().ident
        if ident is not None:
            signal.pthread_kill(ident, INTERRUPT)
        if not self._ended.wait(STUCK_SECONDS):
            if self._on_stuck is not None:
                self._on_stuck(self.claim, interruption)
            else:
                logger.warning("The handler was interrupted (%s), and goes on all the same.", interruption.reason)
