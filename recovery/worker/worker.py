"""A worker claims tasks, calls a handler for each, and stores how it ended."""

from __future__ import annotations

import asyncio
import inspect
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from recovery import handlers
from recovery.errors import Fenced, InvalidEnvelope, RecoveryError, StatementFailed, Unauthorized
from recovery.model.messages import DEFAULT_QUEUES, Claim, Message
from recovery.model.states import DONE, FAILED, PENDING
from recovery.queue import Queue
from recovery.worker import telemetry
from recovery.worker.attempt import INTERRUPT, Attempt, Interruption, Stuck
from recovery.worker.loop import NO_ANSWER, Loop, logger

LOST: Final = "lost"
RELEASED: Final = "released"
NOTE_SECONDS: Final = 60.0
"""How often a worker says that it is alive."""
FAILURES_MAX: Final = 5
"""When so many different tasks have failed in a row, the reason is probably not in the tasks."""
PAUSES: Final = (60.0, 600.0)
"""How many seconds a worker then pauses: at first, and at most."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a worker's claim ended: the new state of the task, or "lost" if the claim had become invalid.

    `error` says what went wrong, without the text of an exception, which may be secret. That is stored with the task.
    """

    task_id: str
    state: str
    fence: int
    attempt: int
    error: str | None = None


class Worker(Loop):
    """Works on the tasks of some queues, one at a time. `report` is called after each.

    An attempt may take `timeout_seconds`, and go on for `grace_seconds` after a signal. Then the handler is interrupted
    by an exception, which is possible only in the main thread. `on_stuck` is called if it goes on all the same.
    """

    def __init__(
        self,
        queue: Queue,
        handler: handlers.Handler,
        *,
        owner: str | None = None,
        queues: Sequence[str] = DEFAULT_QUEUES,
        timeout_seconds: float | None = None,
        grace_seconds: float = 5.0,
        report: Callable[[Outcome], object] = lambda _: None,
        on_claim: Callable[[Claim | None], object] = lambda _: None,
        on_stuck: Stuck | None = None,
    ) -> None:
        self._wants_claim = handlers.wants_claim(handler)
        super().__init__(owner, queue.settings.clock)
        self._queue, self._handler, self._queues = queue, handler, queues
        self._report, self._on_claim = report, on_claim
        self._limits: dict[str, Any] = {
            "timeout_seconds": timeout_seconds,
            "grace_seconds": grace_seconds,
            "on_claim": on_claim,
            "on_stuck": on_stuck,
        }
        self._attempt: Attempt | None = None
        self._noted_at = self._rest_until = float("-inf")
        self._failing: set[str] = set()
        self._pause_seconds = 0.0
        self._may_pause = True

    def _must_end(self) -> bool:
        """Whether the handler that runs now should end."""
        return self.stopping or (self._attempt is not None and self._attempt.interruption is not None)

    def run(self, *, drain: bool = False, once: bool = False) -> None:
        self._may_pause = not (drain or once)
        is_main = threading.current_thread() is threading.main_thread()
        previous = signal.signal(INTERRUPT, self._interrupt) if is_main else None
        handlers.must_end = self._must_end
        try:
            super().run(drain=drain, once=once)
            with suppress(RecoveryError):
                self._queue.forget_worker(self.owner)
        finally:
            handlers.must_end = handlers.claim = None
            if is_main:
                signal.signal(INTERRUPT, previous)

    def step(self) -> bool:
        """Work on one task."""
        self.note()
        if self.now() < self._rest_until:
            return False
        claim = self._queue.claim(self.owner, self._queues)
        if claim is None:
            return False
        self._on_claim(claim)
        outcome = self._work(claim)
        self._on_claim(None)
        self._count(outcome)
        self._report(outcome)
        return True

    def note(self) -> None:
        if self._silent_since is not None or self.now() >= self._noted_at + NOTE_SECONDS:
            self._queue.note_worker(self.owner, self._queues)
            self._noted_at = self.now()
            self.heard()

    def has_open(self) -> bool:
        """Whether a task is open, even if another worker has it or it can only be claimed later."""
        return self._queue.has_open(self._queues)

    def after_gap(self, seconds: float) -> None:
        """Claim nothing new for half a lease, so that other workers can resume their tasks first."""
        lease_seconds = self._queue.settings.lease_seconds
        if seconds > lease_seconds / 3:
            self._rest_until = max(self._rest_until, self.now() + lease_seconds / 2)

    def _work(self, claim: Claim) -> Outcome:
        """Call the handler, and store how it ended."""
        self._attempt = attempt = Attempt(self, self._queue, claim, **self._limits)
        result, error = None, None
        try:
            with telemetry.span(claim), attempt:
                result = self._call_handler(claim)
        except BaseException as raised:  # noqa: BLE001 - a handler may raise anything
            error = raised
        self._attempt = None
        if attempt.was_interrupted and attempt.interruption is not None:
            # Whatever the handler has made of Stopped, it has not failed by itself.
            return self.end_interrupted(attempt.claim, attempt.interruption)
        if error is None:
            return self._finish(attempt.claim, result)
        if isinstance(error, handlers.Postponed):
            self._rest(PAUSES[0], str(error))
            return self._store(attempt.claim, self._queue.release, RELEASED)
        if isinstance(error, handlers.Failed):
            return self._fail(attempt.claim, error, error.summary, retryable=error.retryable)
        print(handlers.trace(error), file=sys.stderr, flush=True)  # noqa: T201 - for the author of the handler
        retryable = not isinstance(error, handlers.Permanent)
        return self._fail(attempt.claim, handlers.reason(error), handlers.origin(error), retryable=retryable)

    def end_interrupted(self, claim: Claim, interruption: Interruption) -> Outcome:
        """Store what becomes of a task whose handler was interrupted or killed."""
        if interruption.kind == "released":
            return self._store(claim, lambda claim: self._queue.release(claim), RELEASED)
        if interruption.kind == "failed":
            return self._fail(claim, interruption.reason, interruption.reason)
        return Outcome(claim.task_id, LOST, claim.fence, claim.attempt, interruption.reason)

    def _interrupt(self, number: int, frame: Any) -> None:
        if self._attempt is not None:
            self._attempt.interrupt(number, frame)

    def _call_handler(self, claim: Claim) -> Any:
        process_id = os.getpid()
        try:
            result = self._handler(claim.payload, **({"claim": claim} if self._wants_claim else {}))
            return asyncio.run(result) if inspect.iscoroutine(result) else result
        finally:
            if os.getpid() != process_id:  # The handler has forked, and this is the child.
                error = sys.exc_info()[1]
                code = error.code if isinstance(error, SystemExit) else error
                os._exit(code if type(code) is int else int(code is not None))

    def _finish(self, claim: Claim, result: Any) -> Outcome:
        then: Sequence[Message] = ()
        if isinstance(result, handlers.Finish):
            result, then = result.result, result.then
        if then and self._queue.settings.principal is None:
            why = "The handler sends tasks, but nobody is named as their sender. Start the worker with --as NAME."
            return self._fail(claim, why, why, retryable=False)
        try:
            return self._store(claim, lambda claim: self._queue.finish(claim, result, then))
        except (InvalidEnvelope, StatementFailed, Unauthorized) as refusal:
            return self._fail(claim, refusal, str(refusal), retryable=False)

    def _fail(self, claim: Claim, reason: object, error: str, *, retryable: bool = True) -> Outcome:
        return self._store(claim, lambda claim: self._queue.fail(claim, reason, retryable=retryable), error)

    def _store(self, claim: Claim, method: Callable[[Claim], str | None], error: str | None = None) -> Outcome:
        """Call a method until it has stored how the task ended. If the lease has ended meanwhile, resume the claim."""
        while True:
            try:
                try:
                    state = method(claim) or DONE
                except Fenced:
                    claim = self._queue.resume(claim)
                    continue
                self.heard()
                return Outcome(claim.task_id, state, claim.fence, claim.attempt, error)
            except Fenced as fenced:
                return Outcome(claim.task_id, LOST, claim.fence, claim.attempt, fenced.reason)
            except NO_ANSWER as no_answer:
                if self.stopping and time.monotonic() - self.stopping_since > self._limits["grace_seconds"]:
                    raise
                self.pause_after(no_answer)

    def _count(self, outcome: Outcome) -> None:
        """Pause if task after task fails: then the reason is probably not in the tasks."""
        if outcome.state == DONE:
            self._failing.clear()
            self._pause_seconds = 0.0
        elif outcome.state in (PENDING, FAILED) and outcome.error != RELEASED:
            self._failing.add(outcome.task_id)
            if len(self._failing) >= FAILURES_MAX and self._may_pause:
                shortest, longest = PAUSES
                self._pause_seconds = min(self._pause_seconds * 2 or shortest, longest)
                reason = f"{len(self._failing)} tasks have failed in a row, the last one with {outcome.error}."
                self._rest(self._pause_seconds, reason)

    def _rest(self, seconds: float, reason: str) -> None:
        self._rest_until = self.now() + seconds
        logger.warning("%s This worker pauses for %.0f s.", reason, seconds)
