"""A pool of worker processes, with the purge and the server of the metrics beside them."""

from __future__ import annotations

import gc
import math
import mmap
import os
import pickle
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, Protocol, TypeVar

from recovery.app import App
from recovery.errors import Misconfigured, RecoveryError
from recovery.handlers import Handler
from recovery.integrations.logs import keep_warnings_visible, log_as_json
from recovery.model.messages import Claim
from recovery.model.states import FAILED
from recovery.model.traces import untraced
from recovery.operations import maintenance
from recovery.queue import Queue, database_runtime
from recovery.storage.forks import is_patched
from recovery.worker import metrics
from recovery.worker.execution.attempt import Attempt, Ending, Kind, Outcome
from recovery.worker.execution.completer import store_endings
from recovery.worker.execution.slots import FAILURES_MAX
from recovery.worker.execution.state import log_outcomes
from recovery.worker.loop import NO_ANSWER, logger
from recovery.worker.pool import reloading
from recovery.worker.pool.ledger import LEDGER_BYTES, Ledger, endings_after_death
from recovery.worker.pool.processes import REPLACE, Job, Note, Processes, kill_programs
from recovery.worker.worker import GEVENT_REMEDY, Worker, call_failure_hooks

R = TypeVar("R")
OBJECTS_PER_SLOT: Final = 40
PURGE_SECONDS: Final = 60.0
RECEIPTS_SECONDS: Final = 3_600.0
HANDOVER_BYTES: Final = 16_000_000
"""Pages that are never written take no memory."""


@dataclass(frozen=True, kw_only=True)
class PoolConfig:
    """`concurrency` is the number of processes. What `Worker` has under the same name applies to each of them."""

    grace_seconds: float
    queues: tuple[str, ...] | None = None
    concurrency: int = 1
    slots: int = 1
    timeout_seconds: float | None = None
    pause_after: int = FAILURES_MAX
    approval: str | None = None
    approval_valid_seconds: float | None = None
    drain: bool = False
    once: bool = False
    owner: str | None = None
    """With several processes, each adds its number."""
    reload: bool = False
    """Whether a process is replaced when the user's code changes."""
    purges: bool = False
    """Whether a further process deletes old tasks every minute, and the first one after `drain` or `once`."""
    metrics_address: str | None = None
    max_tasks: int | None = None
    """After how many tasks a process is replaced."""
    logs_json: bool = False
    is_app: bool = False
    """Whether the handler is an App, whose failure hooks are called after its process has died."""


class Reporter(Protocol):
    """Tells the user what one process of a pool does."""

    def attempts_ended(self, outcomes: Sequence[Outcome]) -> None:
        """Their endings are stored."""

    def drain_began(self, queue: Queue, names: Sequence[str]) -> None:
        """The pool works until these queues have no open task. Only its first process says so."""

    def load_failed(self, error: Misconfigured) -> None:
        """The handler cannot be loaded, and the process waits for a change of the code."""

    def code_changed(self, file: Path) -> None:
        """The process will be replaced."""


class WorkerPool:
    """Runs workers in processes of their own, and ends the attempts of those that die.

    Each process calls these functions for itself, so the user's code is never imported in the parent. A worker process
    calls `load_app(is_first)` before `open_queue`, because an App may name the database. If connecting `needs_app`, the
    first worker deletes old tasks itself, so that no other process has to import the App every minute.
    """

    def __init__(
        self,
        config: PoolConfig,
        *,
        open_queue: Callable[[], Queue],
        make_handler: Callable[[Queue], Handler | App],
        make_reporter: Callable[[], Reporter],
        load_app: Callable[[bool], object] = bool,
        needs_app: Callable[[], bool] = bool,
    ) -> None:
        self._needs_app = needs_app
        self._config = config
        self._open_queue = open_queue
        self._load_app = load_app
        self._handovers = [Note(HANDOVER_BYTES) for _ in range(config.concurrency if config.max_tasks else 0)]
        self._make_handler = make_handler
        self._make_reporter = make_reporter
        self._owner = config.owner or f"{socket.gethostname()[:64]}-{os.getpid()}"
        self._pipe = None if config.metrics_address is None else metrics.AttemptPipe()
        self._pulses = None if config.metrics_address is None else metrics.Pulses(config.concurrency)
        self._has_begun = mmap.mmap(-1, 1)
        self._has_failed = mmap.mmap(-1, 1)
        """Whether a task has failed for good. Shared by all processes, also those that die."""

    def run(self) -> int:
        """Work until a signal comes or nothing is left to do, and return the exit code. Raises Misconfigured."""
        _refuse_greenlets()
        config = self._config
        code = Processes(self._jobs(), grace_seconds=config.grace_seconds, once=config.once).run()
        return code or int(config.drain and self._has_failed[0])

    def check(self, queue: Queue) -> None:
        """Raise what a worker would raise at its start. This imports the user's code."""
        self._new_worker(queue, 1)

    def _jobs(self) -> list[Job]:
        jobs = [
            Job(partial(self._work, number), partial(self._after_death, number), note=Note(LEDGER_BYTES))
            for number in range(1, self._config.concurrency + 1)
        ]
        if self._config.purges:
            jobs.append(purge_job(self._open_queue, is_skipped=self._needs_app))
        if (address := self._config.metrics_address) is not None:
            jobs.append(
                Job(lambda _: metrics.serve(self._open_queue, address, self._pipe, self._pulses), every_seconds=1.0)
            )
        return jobs

    def _work(self, number: int, note: Note) -> int:
        with nullcontext() if self._pulses is None else self._pulses.beating(number):
            return self._run_worker(number, note)

    def _run_worker(self, number: int, note: Note) -> int:
        config = self._config
        reporter = self._make_reporter()
        with ExitStack() as stack:
            try:
                self._imported(partial(self._load_app, number == 1))
            except Misconfigured as error:
                return self._wait_for_fix(error, reporter)
            queue = stack.enter_context(self._open_queue())
            try:
                worker = self._new_worker(queue, number)
            except Misconfigured as error:
                return self._wait_for_fix(error, reporter)
            worker.ledger = Ledger(note)
            worker.report_batch = partial(self._report, reporter)
            if self._pipe is not None:
                self._pipe.announce(worker.slots)
            if config.reload:
                threading.Thread(target=_retire_on_change, args=[worker, reporter], daemon=True).start()
            worker.chores.purges = config.purges and number == 1 and self._needs_app()
            worker.chores.deletes_early = number == 1 and not config.purges
            worker.on_stuck = partial(_kill_process, worker)
            worker.execution_state.tasks_left = config.max_tasks or math.inf
            if worker.execution_state.slot_count == 1:  # With more, a program may belong to any attempt.
                worker.after_interruption = partial(_end_programs, worker)
                _keep_one_connection(queue)
            if config.max_tasks:
                stack.enter_context(_handing_over(worker, self._handovers[number - 1]))
            if config.drain and number == 1 and not self._has_begun[0]:
                self._has_begun[0] = 1
                reporter.drain_began(queue, worker.queues)
            _collect_garbage_rarely(sum(slots.count for slots in worker.slots))
            try:
                worker.run(drain=config.drain, once=config.once)
            except NO_ANSWER:  # An outage has outlasted the grace. If nobody asked for this stop, the pool goes on.
                if not worker.execution_state.is_retiring:
                    raise
            note.take()
            state = worker.execution_state
            if state.is_retiring or (state.tasks_left <= 0 and not state.stopping):
                return REPLACE
            if number == 1 and not (state.stopping or queue.runtime.is_service):
                self._see_to_old_tasks(worker)
        return 0

    def _see_to_old_tasks(self, worker: Worker) -> None:
        if self._config.purges:
            worker.chores.purge()
        elif self._config.drain:
            worker.chores.delete_early()
            worker.chores.warn_of_old_tasks()

    def _wait_for_fix(self, error: Misconfigured, reporter: Reporter) -> int:
        if not self._config.reload:
            raise error
        reporter.load_failed(error)
        reloading.wait_for_change(error)
        return REPLACE

    def _load(self, queue: Queue) -> Handler | App:
        handler = self._imported(partial(self._make_handler, queue))
        if isinstance(handler, App):
            handler.database.served = queue
        return handler

    def _imported(self, load: Callable[[], R]) -> R:
        try:
            loaded = load()
        finally:  # The import itself may have failed, because gevent has replaced the threads under it.
            _refuse_greenlets()
        if self._config.logs_json:  # Again, because the application may have set up its own logging.
            log_as_json()
        keep_warnings_visible()
        return loaded

    def _owner_of(self, number: int) -> str:
        return f"{self._owner}-{number}" if self._config.concurrency > 1 else self._owner

    def _new_worker(self, queue: Queue, number: int) -> Worker:
        return Worker(
            queue,
            self._load(queue),
            owner=self._owner_of(number),
            queues=self._config.queues,
            slots=self._config.slots,
            timeout_seconds=self._config.timeout_seconds,
            grace_seconds=self._config.grace_seconds,
            pause_after=self._config.pause_after,
            approval=self._config.approval,
            approval_valid_seconds=self._config.approval_valid_seconds,
        )

    def _after_death(self, number: int, ledger: bytes, cause: str) -> int:
        """End the attempts of a process that has died. `cause` is empty if it was told to end."""
        ended = list(endings_after_death(ledger, cause))
        if ended or not cause:
            with self._open_queue() as queue:
                if ended:
                    self._end_attempts(queue, ended)
                if not cause:  # It could not sign off, and no successor takes its name.
                    with suppress(RecoveryError):
                        queue.forget_worker(self._owner_of(number))
        return 0

    def _end_attempts(self, queue: Queue, ended: list[tuple[Claim, Ending]]) -> None:
        outcomes = store_endings(queue, ended)
        self._report(self._make_reporter(), outcomes)
        failures = [
            (ChildProcessError(outcome.error), replace(claim, is_final=outcome.state == FAILED))
            for (claim, _), outcome in zip(ended, outcomes, strict=True)
            if outcome.kind is Kind.FAILED or outcome.state == FAILED
        ]
        # An App sets up its log when it is imported, and is told of the failures that its own process could not report.
        app = self._load(queue) if self._config.is_app and failures else None
        log_outcomes(outcomes)
        if isinstance(app, App) and app.has_failure_hooks():
            call_failure_hooks(self._new_worker(queue, 1), failures)

    def _report(self, reporter: Reporter, outcomes: Sequence[Outcome]) -> None:
        if any(outcome.state == FAILED for outcome in outcomes):
            self._has_failed[0] = 1
        if self._pipe is not None:
            self._pipe.send(outcomes)
        reporter.attempts_ended(outcomes)


def _refuse_greenlets() -> None:
    if is_patched("threading"):
        raise Misconfigured(
            f"gevent has patched threading, but a worker needs real threads to renew its claims. {GEVENT_REMEDY}"
        )


@contextmanager
def _handing_over(worker: Worker, note: Note) -> Iterator[None]:
    """Let the process that follows after `max_tasks` go on with this one's pauses, and sweep when that is due."""
    healths = {name: health for slots in worker.slots for name, health in slots.healths().items()}
    if data := note.take():
        earlier, worker.chores.sweep_at = pickle.loads(data)
        for name in healths.keys() & earlier.keys():
            vars(healths[name]).update(vars(earlier[name]), running=0)
    yield
    data = pickle.dumps((healths, worker.chores.sweep_at))
    if worker.execution_state.tasks_left <= 0 and len(data) <= HANDOVER_BYTES:
        note.write(data)


def _keep_one_connection(queue: Queue) -> None:
    """With one slot, only chores ever need a second one. Idle, it would use up the server's connections."""
    if queue.runtime.url.get_backend_name() == "postgresql":
        database_runtime(queue).transactions.keeps_one_connection = True


def _end_programs(worker: Worker, attempt: Attempt) -> None:
    """Kill what an interrupted attempt has left running. The process may rely on it, as on a pool, so replace that."""
    state = worker.execution_state
    if not state.stopping and kill_programs(state.now() - attempt.began_at):
        logger.warning("An interrupted attempt has left programs running. They are killed, and its process replaced.")
        state.retire()


def _kill_process(worker: Worker, *_: object) -> None:
    """End a process whose handler does not end. The parent then ends its attempts."""
    worker.call_stop_hooks_now()
    os.killpg(0, signal.SIGKILL)


def _retire_on_change(worker: Worker, reporter: Reporter) -> None:
    """Let a new process take over as soon as the user's code changes."""
    reporter.code_changed(reloading.wait_for_change())
    worker.execution_state.retire()


def _collect_garbage_rarely(slot_count: int) -> None:
    gc.freeze()  # What was imported stays for good, and each full collection would walk all of it.
    if gc.get_threshold()[0]:  # Collect only when more objects are new than a full set of slots accounts for.
        gc.set_threshold(gc.get_threshold()[0] + OBJECTS_PER_SLOT * slot_count)


def purge_job(open_queue: Callable[[], Queue], *, is_skipped: Callable[[], bool] = bool) -> Job:
    """Return the job that deletes old tasks every minute, and old receipts every hour."""
    receipts_at = memoryview(mmap.mmap(-1, 8)).cast("d")  # Shared memory, since each run is a new process.

    @untraced()
    def purge(_: Note) -> int:
        if is_skipped():
            return 0
        with open_queue() as queue, suppress(*NO_ANSWER):  # In a minute, it goes on.
            if queue.runtime.is_service:  # That was not known before the App was imported.
                return 0
            transactions = database_runtime(queue).transactions
            maintenance.purge_tasks(transactions, queue.settings, lambda _: None, yields=True)
            if time.monotonic() >= receipts_at[0]:
                receipts_at[0] = time.monotonic() + RECEIPTS_SECONDS
                maintenance.purge_receipts_and_workers(transactions, queue.settings)
        return 0

    return Job(purge, every_seconds=PURGE_SECONDS, start_at=time.monotonic() + PURGE_SECONDS)
