"""What the scheduler, the completer and the keeper share, and the log record for the end of each attempt."""

from __future__ import annotations

import logging
import math
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Final

from recovery.errors import Busy, RecoveryError
from recovery.handlers import origin
from recovery.integrations.logs import TASK_FIELDS, carried_fields
from recovery.model.encoding.display import one_line
from recovery.model.messages import Claim
from recovery.model.states import FAILED, WORKER_STOPPED
from recovery.queue import Queue
from recovery.storage.log import lasting_logger
from recovery.storage.watcher import WakeDelay
from recovery.worker.execution.attempt import Attempt, Kind, Outcome, Stuck
from recovery.worker.execution.callees import Callee
from recovery.worker.execution.slots import Slots
from recovery.worker.loop import PAUSE_SECONDS, Lifecycle, logger
from recovery.worker.pool.ledger import Ledger

ONE_WRITER: Final = (
    "SQLite has one writer at a time. While a handler keeps a write transaction open, the worker has to wait. Do slow "
    "work before the first write, and commit or close each connection before the handler returns."
)
LOCKED_MAX: Final = 100
"""With more endings than this waiting for locks, the worker claims nothing."""
OUTCOME_LINE: Final = "Task %s of %s is %s after attempt %d%s"
LOGGED_FIELDS: Final = (*TASK_FIELDS, "state", "error", "ran_seconds")
FAILURES: Final = (Kind.FAILED, Kind.PERMANENT, Kind.LOST)

task_logger: Final = lasting_logger("recovery.tasks")
task_logger.addHandler(logging.NullHandler())  # Unless the application has a log, these records go nowhere.


@dataclass(frozen=True, slots=True, kw_only=True)
class Observers:
    """Who is told what becomes of claims. `Worker` describes each."""

    report: Callable[[Outcome], object]
    report_batch: Callable[[Sequence[Outcome]], object] | None
    on_claim: Callable[[Claim | None], object]
    on_stuck: Stuck | None
    ledger: Ledger | None
    after_interruption: Callable[[Attempt], object] | None = None

    def report_all(self, outcomes: Sequence[Outcome]) -> None:
        """Report the attempts that one transaction has ended."""
        log_outcomes(outcomes)
        if self.report_batch is not None:
            self.report_batch(outcomes)
            return
        for outcome in outcomes:
            self.on_claim(None)
            self.report(outcome)


class RunState:
    """The state of one run. Any thread may read it, and call its methods."""

    def __init__(self) -> None:
        self.attempts: set[Attempt] = set()
        """The scheduler adds each at its claim, and the completer removes it once its ending is stored."""
        self.locked: set[Attempt] = set()
        """The completer's endings whose row or key was locked at the last try."""
        self.running = 0
        """How many slots the scheduler has given out."""
        self.runs_alone = self.must_drain = False
        """What the last exchange has said about tasks that must run alone."""
        self.may_be_replaced = False
        """Whether the keeper has seen a thread outlive its timeout or its claim. Then the process takes nothing new."""
        self.is_work_announced = True
        self._wakes: SimpleQueue[None] = SimpleQueue()  # Unlike an Event, it is safe in a signal handler.

    def sleep(self, seconds: float) -> None:
        """Wait until `wake` is called, or has been since the last wait."""
        with suppress(Empty):
            self._wakes.get(timeout=max(0.0, seconds))

    def wake(self) -> None:
        """End the wait of the scheduler."""
        if self._wakes.empty():
            self._wakes.put(None)

    def announce_work(self) -> None:
        """Say that a task may have become claimable."""
        self.is_work_announced = True
        self.wake()


class WorkerState(Lifecycle):
    """What lasts from one run of a worker to the next: its slots, and whether it stops or rests."""

    renews_claims = True
    """False where the queue shares one connection with the handlers, which no other thread may use meanwhile."""

    def __init__(self, queue: Queue, slots: Sequence[Slots], owner: str | None, grace_seconds: float) -> None:
        super().__init__(owner, queue.settings.clock)
        self.queue = queue
        self.slots = slots
        self._grace_seconds = grace_seconds
        self.queues = tuple(name for group in slots for name in group.queues)
        self.slots_of = {name: group for group in slots for name in group.queues}
        self.slot_count = sum(group.count for group in slots)
        self.run = RunState()
        """The current run, or the last one."""
        self.wake_delay = WakeDelay()
        self.is_retiring = False
        self.stop_reason = WORKER_STOPPED
        """What the history says of the tasks that a stop interrupts."""
        self.tasks_left: float = math.inf
        """How many more tasks the worker may claim."""
        self.limited_queues: set[str] = set()
        """The queues that had limits when the worker last asked for their tasks."""
        self.rest_until = self.gap_ended_at = -math.inf
        self._checked_at = (self.now(), self.wall_time())
        self._error: Exception | None = None

    def begin(self, run: RunState) -> None:
        """Make a run the current one. The time since the last one is no gap."""
        self.run = run
        self._checked_at = (self.now(), self.wall_time())

    def stop(self) -> None:
        """Claim nothing more, and let the run end."""
        super().stop()
        self.run.wake()

    def retire(self) -> None:
        """Stop, so that a new process takes over."""
        self.is_retiring = self.is_retiring or not self.stopping
        self.stop()

    def abort(self, error: Exception) -> None:
        """Stop, and keep an error that another try would not cure for `raise_if_aborted`."""
        self._error = self._error or error
        self.stop()

    def raise_if_aborted(self) -> None:
        """Raise the first error that `abort` got, once."""
        error, self._error = self._error, None
        if error is not None:
            raise error

    def exit_at_second_signal(self, number: int) -> None:
        if self.is_retiring:  # It is stopping already, but this is the first signal.
            self.is_retiring = False
            self.stopping_since = time.monotonic()
        super().exit_at_second_signal(number)

    def connection_lost(self, error: RecoveryError) -> None:
        is_news = self.lost_since is None
        super().connection_lost(error)
        if is_news and type(error) is Busy and self.queue.runtime.url.get_backend_name() == "sqlite":
            logger.warning(ONE_WRITER)

    def callee_of(self, claim: Claim) -> Callee:
        """Return what to call for a task."""
        return self.slots_of[claim.queue].callee_of(claim)

    def is_stopping(self) -> bool:
        """Whether the worker was told to stop."""
        return self.stopping

    def is_past_grace(self, by_seconds: float = 0.0) -> bool:
        """Whether the handlers that still run must be interrupted."""
        return self.stopping and time.monotonic() - self.stopping_since >= self._grace_seconds + by_seconds

    def may_claim(self) -> bool:
        """Whether the worker neither stops nor rests after a gap."""
        return not self.stopping and self.now() >= self.rest_until

    def has_open(self) -> bool:
        """Whether a task is open, even if another worker has it or it can only be claimed later."""
        return self.queue.has_open(self.queues)

    def now(self) -> float:
        """Monotonic time in seconds."""
        return time.monotonic() if self._clock is None else self._clock.now

    def wall_time(self) -> float:
        """Seconds since the epoch."""
        return super().now()

    def notice_gap(self, expected_seconds: float) -> None:
        """Notice that this process was suspended. Only the wall clock runs on while a computer sleeps."""
        before, self._checked_at = self._checked_at, (self.now(), self.wall_time())
        seconds = max(self._checked_at[0] - before[0], self._checked_at[1] - before[1])
        self.after_gap(seconds - (expected_seconds if self._clock is None else PAUSE_SECONDS))

    def after_gap(self, seconds: float) -> None:
        """Renew all claims, and claim nothing new for half a lease, so that other workers can resume theirs."""
        lease_seconds = self.queue.settings.lease_seconds
        if seconds > lease_seconds / 3:
            self.gap_ended_at = self.now()
            self.rest_until = max(self.rest_until, self.now() + lease_seconds / 2)


def log_outcomes(outcomes: Sequence[Outcome]) -> None:
    """Log a failure as a warning, and any other end as information."""
    wants_all = task_logger.isEnabledFor(logging.INFO)
    for outcome in outcomes:
        has_failed = outcome.kind in FAILURES or outcome.state == FAILED
        if has_failed or wants_all:
            level = logging.WARNING if has_failed else logging.INFO
            if not task_logger.isEnabledFor(level):
                continue
            subject = one_line(outcome.function or outcome.queue)
            ending = f": {one_line(outcome.error)}" if outcome.error else ""
            values = (outcome.task_id[:12], subject, outcome.state, outcome.attempt, ending)
            fields = {name: getattr(outcome, name) for name in LOGGED_FIELDS} | {"outcome": outcome.kind.value}
            try:  # The application's record factory and filters run here. `extra=` would refuse a name that they set.
                record = task_logger.makeRecord(task_logger.name, level, __file__, 0, OUTCOME_LINE, values, None)
                vars(record).update(carried_fields(outcome.carried) | fields)
                task_logger.handle(record)
            except Exception as error:  # noqa: BLE001 - logging must not stop the worker
                print(f"The end of a task could not be logged: {origin(error)}", file=sys.stderr)  # noqa: T201
