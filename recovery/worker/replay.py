"""The steps of one run of a handler: stored ones are replayed, and the first new one that waits ends the run.

Handlers wait for the database in three ways: in their thread, in the event loop, or between two looks at a program.
So the methods that need it yield futures, and go on when their caller has waited for each.
"""

from __future__ import annotations

import contextvars
import inspect
import json
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, Future, wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, NoReturn, TypeVar

from recovery import handlers
from recovery.errors import (
    Busy,
    CallFailed,
    Fenced,
    InvalidEnvelope,
    Misconfigured,
    RateLimited,
    RecoveryError,
    Unauthorized,
    chain_of,
    failed_steps,
)
from recovery.model import states
from recovery.model.encoding.display import printable
from recovery.model.messages import Claim
from recovery.model.workflows import new_steps
from recovery.model.workflows.arguments import type_name
from recovery.model.workflows.steps import (
    CALL_PREFIX,
    DIFFERENCES,
    FIRST_STEP,
    REMARKS,
    NewStep,
    Note,
    StepItem,
    StepKind,
    StepNote,
    step_title,
)
from recovery.model.workflows.stored_steps import Mismatch, StoredSteps, WantedStep
from recovery.queue import Queue
from recovery.storage.settings import Settings
from recovery.worker.execution.attempt import POLL_SECONDS, Attempt, Interruption, store_costs
from recovery.worker.execution.open_transactions import has_connection, has_transaction_on
from recovery.worker.loop import NO_ANSWER, PAUSE_SECONDS, logger

R = TypeVar("R")
Waits = Iterator[Future[Any]]
FROM_START: Final = "To take all steps again, which repeats their finished effects: recovery retry --from-start {task}"
DELETED: Final = "A call of step {step} was deleted. " + FROM_START
RESTORE_CODE: Final = (
    "If the handler has changed, restore its code, and go on with `recovery retry {task}`. " + FROM_START
)
OWN_LOCK: Final = "a step waits for a lock, and its own handler has a transaction open"
CLOSE_IT: Final = "Commit before each step, and inside the function of once. Keep no transaction open in app.around."
SUBJECTS: Final[dict[str, str]] = {StepKind.CALL: "Call to", StepKind.ASK: "Question to", StepKind.WAIT: "Wait for"}
SHORT_OF_TIME_SHARE: Final = 0.01
"""A step that asks for as much time as its request was sent with is always a little short of it."""


@dataclass(eq=False)
class Step:
    """A step that a run is taking. It has `items` once it is found. A new `once` has `new` instead.

    `handled` has the exceptions that the handler is handling. With `may_be_cleanup`, nobody can tell.
    """

    wanted: WantedStep
    handled: list[BaseException] = field(default_factory=list)
    may_be_cleanup: bool = False
    items: list[StepItem] = field(default_factory=list)
    new: NewStep | None = None
    returned: list[Any] = field(default_factory=list)
    """The value of its function, as soon as that has returned."""
    storing: Future[None] | None = None
    function: Callable[[], Any] | None = None


class Replay:
    """Takes steps one at a time. Once `waits_for` or `error` is set, the run has ended, whatever the handler does.

    The methods that take a step raise `Suspended` then, and `Stopped` in a handler that was interrupted.
    """

    def __init__(
        self,
        queue: Queue,
        attempt: Attempt,
        threads: Executor,
        slot_threads: Executor,
        spare_threads: Executor,
        settings: Settings,
    ) -> None:
        self._spare_threads = spare_threads
        self._queue = queue
        self._attempt = attempt
        self._threads = threads
        self._slot_threads = slot_threads
        self.settings = settings
        self._stored: StoredSteps | None = None
        self._in_handlers: dict[int, tuple[Step, bool]] = {}
        """The steps that are, were or may be cleanups, each with the `is_cleanup` that is stored for it."""
        self._last_handled: list[BaseException] = []
        """What the handler was handling at the step that waits."""
        self._has_warned_of_lock = False
        self._once: Step | None = None
        """The last new one."""
        self._function: Future[Any] | None = None
        self._has_ended = False
        self.waits_for: NewStep | None = None
        self.error: BaseException | None = None
        self.unfinished: BaseException | None = None
        """The error if the handler returns now."""

    def take(self, step: Step) -> list[StepItem]:
        """Look a step up, and wait in this thread. Return its items, or none if it is a new `once`."""
        with self.guarded():
            for future in self.look_up(step):
                self.result_of(future)
        return step.items

    def look_up(self, step: Step) -> Waits:
        """Find a step among the stored ones. A new one that waits raises Suspended. Run this in `guarded`."""
        yield from self._load()
        assert self._stored is not None
        wanted = step.wanted
        items = self._stored.reach(step.wanted, is_cleanup=bool(step.handled))
        if not items or items[0].step < FIRST_STEP:
            yield from self._begin(step, self._stored, items)
            return
        self._remember(items[0].step, step, is_marked=items[0].is_cleanup)
        step.items = items
        if wanted.kind is not StepKind.SLEEP:
            yield from self._make_whole(step.items)

    def _begin(self, step: Step, stored: StoredSteps, kept: Sequence[StepItem]) -> Waits:
        """Begin a step that has not been taken in this place. A kept one is moved there, and then replayed."""
        wanted = step.wanted
        number = stored.next_number
        if wanted.name is not None:
            self._queue.runtime.check_named_steps()
        if kept:
            new = NewStep(number, wanted.kind, seconds=wanted.seconds, kept=kept[0].step)
            stored.notes[:] = [replace(note, step=number) if note.step == new.kept else note for note in stored.notes]
        else:
            new = wanted.build(self._attempt.claim.task_id, number)
        new = replace(new, name=wanted.name, arguments=wanted.arguments, is_cleanup=bool(step.handled))
        if wanted.kind is StepKind.ONCE and not kept:
            yield (beginning := self._submit(self._begin_once, new))
            beginning.result()
            self._remember(number, step, is_marked=new.is_cleanup)
            step.new = new
            self._once = step
            stored.next_number += 1
            return
        if self._is_short_of_time(new):
            stored.notes.append(StepNote(number, Note.SHORT_OF_TIME))
        self.waits_for = new
        self._last_handled = step.handled
        raise handlers.Suspended

    def _remember(self, number: int, step: Step, *, is_marked: bool) -> None:
        if is_marked or step.handled or step.may_be_cleanup:
            self._in_handlers[number] = step, is_marked

    def _begin_once(self, new: NewStep) -> None:
        self._repeated(lambda: store_costs(self._queue, [self._attempt]))
        refusal = self._repeated(lambda: self._queue.runtime.begin_once(replace(self._attempt.claim), new))
        if refusal is not None:
            raise handlers.Failed(refusal, retryable=False)

    def _is_short_of_time(self, step: NewStep) -> bool:
        now = time.time() if self.settings.clock is None else self.settings.clock.now
        spans = (message.times(now)[1] - now for message in step.messages if message.deadline != new_steps.NO_DEADLINE)
        return max(spans, default=0.0) * (1 - SHORT_OF_TIME_SHARE) > self._attempt.claim.deadline - now

    def run_in_thread(self, step: Step, function: Callable[[], Any]) -> Future[Any]:
        """Run the plain function of a new `once` in a thread of this slot, which stays taken until that has ended."""

        def run() -> None:
            try:
                step.returned.append(function())
            finally:
                self._attempt.has_thread = False

        self._attempt.has_thread = True
        self._function = self._slot_threads.submit(contextvars.copy_context().run, run)
        return self._function

    def store(self, step: Step) -> Future[None]:
        """Begin to store what the function of a new `once` has returned. Afterwards, the step has its `items`."""
        if step.storing is None:
            step.storing = self._submit(self._store, step)
        return step.storing

    def _store(self, step: Step) -> None:
        assert step.new is not None and self._stored is not None
        new = step.new
        (value,) = step.returned
        self._attempt.is_storing = True
        try:
            self._repeated(lambda: store_costs(self._queue, [self._attempt]))  # First: no later run reports them.
            encoded = new_steps.once_step(new.number, new.function, value, self.settings, step.function)
            new = replace(new, value=encoded.value)
            self._repeated(lambda: self._queue.runtime.add_once(self._attempt.claim, new))
        except (InvalidEnvelope, Unauthorized) as refusal:
            self._stored.notes.append(StepNote(new.number, Note.NOT_STORED))
            what = f"its value of type {type_name(value)}"
            summary = f"Step {new.number}, once({new.function}), has run, but {what} cannot be stored"
            raise handlers.Failed(summary, f"{refusal} A retry runs the function again.", retryable=False) from None
        finally:
            self._attempt.is_storing = False
        self._attempt.renew_attempts()
        step.items = [StepItem(new.number, 0, new.kind, new.function, value=new.value)]

    def finish(self, *, has_returned: bool) -> Waits:
        """After the handler has ended: wait for the function of `once`, and store its value, whatever else happened.

        The errors of these futures do not count.
        """
        self._has_ended = True
        if self.waits_for is None:
            self.error = self.error or self.unfinished
        if self._function is not None:
            yield self._function
        if self._once is not None and self._once.returned and not inspect.isawaitable(self._once.returned[0]):
            yield self.store(self._once)
        elif self._once is not None and self._once.new and self._stored and self._attempt.interruption is not None:
            self._stored.notes.append(StepNote(self._once.new.number, Note.INTERRUPTED))
        claim = self._attempt.claim
        if has_returned and self.waits_for is None and self.error is None:
            if claim.fence > 1 or claim.task_id != claim.idempotency_key:  # Otherwise no run came before this one.
                with suppress(RecoveryError):
                    yield from self._load()
            if self._stored is not None:
                self._stored.reach_end()

    def notes(self, raised: BaseException | None, anew_after: int | None) -> list[StepNote]:
        """Return what this run has noticed, and let go of its exceptions.

        `raised` has ended the run. `anew_after` is the step whose CallFailed that is, unless it is wrapped.
        """
        notes = [] if self._stored is None else list(dict.fromkeys(self._stored.notes))
        if warnings := [note for note in notes if note.kind in (*DIFFERENCES, Note.SHORT_OF_TIME)]:
            self._warn(warnings)
        ending = set(map(id, (*chain_of(raised, "__context__", "__cause__"), *self._last_handled)))
        for number, (step, is_marked) in self._in_handlers.items():
            if any(id(error) in ending for error in step.handled) != is_marked:
                notes.append(StepNote(number, Note.UNMARKED if is_marked else Note.MARKED))
            if number > (anew_after or number) and (step.may_be_cleanup or anew_after in failed_steps(step.handled)):
                notes.append(StepNote(number, Note.CLEANUP))
        self._in_handlers = {}
        self._last_handled = []
        self._once = None
        return notes

    def _warn(self, notes: Sequence[StepNote]) -> None:
        more = f" Further warnings: {len(notes) - 1}." if len(notes) > 1 else ""
        task = self._attempt.claim.task_id[:12]
        first = notes[0]
        text = f"Warning: Task {task}, {step_title(first.step)}: {REMARKS[first.kind]}.{more} See: recovery show {task}"
        logger.warning("%s", printable(text))

    def skip_stored(self) -> list[list[StepItem]]:
        """Return all stored steps, for an agent, which is resumed instead of replayed. The next step is a new one."""
        with self.guarded():
            for future in self._load():
                self.result_of(future)
            assert self._stored is not None
            steps = [self._stored.take(number) for number in self._stored.ahead()]
            for items in steps:
                for future in self._make_whole(items):
                    self.result_of(future)
        return steps

    def result_of(self, future: Future[R]) -> R:
        """Wait for the database, unless the handler is interrupted."""
        while not wait([future], POLL_SECONDS).done:
            self._raise_if_interrupted()
        return future.result()

    def fail(self, error: BaseException) -> NoReturn:
        """End the run with an error that the handler does not see, so that it cannot branch on what is not stored."""
        if self.error is None and self.waits_for is None:
            self.error = error
        raise handlers.Suspended from None

    @contextmanager
    def guarded(self, *, is_users_code: bool = False) -> Iterator[None]:
        """Run a part of a step. Whatever it raises ends the run."""
        if self.error is not None or self.waits_for is not None or self._has_ended:
            raise handlers.Suspended
        try:
            self._raise_if_interrupted()
            yield
        except (handlers.Suspended, GeneratorExit):
            raise
        except Exception as error:  # noqa: BLE001 - the worker gets it
            self.fail(error if is_users_code else self._failure_of(error))
        except BaseException as error:
            self.error = self.error or error
            raise

    def _failure_of(self, error: Exception) -> Exception:
        if isinstance(error, Fenced):
            self._attempt.interrupted_at = time.monotonic()
            self._attempt.interruption = Interruption("lost", error.reason)
            self._attempt.was_interrupted = True
        if isinstance(error, Mismatch):
            remedy = RESTORE_CODE.format(task=_to_retry(self._attempt.claim))
            return handlers.Failed(error.summary, f"{error.details} {remedy}", retryable=False)
        if isinstance(error, InvalidEnvelope | Unauthorized | Misconfigured):
            return handlers.Failed(f"a step was refused: {error}", retryable=False)
        return error

    def _raise_if_interrupted(self) -> None:
        if self._attempt.interruption is not None:
            self._attempt.was_interrupted = True
            raise handlers.Stopped

    def _load(self) -> Waits:
        if self._stored is None:
            yield (reading := self._submit(self._repeated, self._read))
            self._stored = StoredSteps(reading.result())

    def _make_whole(self, items: list[StepItem]) -> Waits:
        """Add the values that were left out for their size."""
        number = items[0].step
        if not _is_whole(items):
            yield (reading := self._submit(self._repeated, lambda: self._read(number)))
            items[:] = reading.result()
        if not _is_whole(items):
            raise handlers.Failed(DELETED.format(step=number, task=_to_retry(self._attempt.claim)), retryable=False)

    def _read(self, number: int | None = None) -> list[StepItem]:
        claim = replace(self._attempt.claim)  # A resumption must not change it while it is compared with its row.
        return self._queue.runtime.steps(claim, number)

    def _submit(self, function: Callable[..., R], *arguments: Any) -> Future[R]:
        """A handler that may hold a lock must not queue up behind the steps that wait for that lock."""
        return (self._spare_threads if has_connection(self._attempt) else self._threads).submit(function, *arguments)

    def _check_own_lock(self) -> None:
        """Nobody would ever release it. Transactions that SQLAlchemy has not begun cannot be seen."""
        task = self._attempt.claim.task_id[:12]
        runtime = self._queue.runtime
        if has_transaction_on(self._attempt, None if runtime.is_service else runtime.url):
            logger.warning("Warning: Task %s fails: %s. %s", task, OWN_LOCK, CLOSE_IT)
            raise handlers.Failed(OWN_LOCK, CLOSE_IT, retryable=False)
        if not self._has_warned_of_lock:
            self._has_warned_of_lock = True
            logger.warning("Warning: Task %s: a step waits for a lock. Check that its handler does not hold it.", task)

    def _repeated(self, call: Callable[[], R]) -> R:
        """Wait out an outage, as for a result. The keeper reports it."""
        attempt = self._attempt
        while True:
            try:
                return call()
            except NO_ANSWER as error:
                if attempt.ending is not None or (attempt.interruption is not None and attempt.is_worker_stopping()):
                    raise
                if isinstance(error, Busy) and not isinstance(error, RateLimited):
                    self._check_own_lock()
                time.sleep(PAUSE_SECONDS)


def current_replay() -> Replay:
    """Return the steps of the handler that calls this. Raises Misconfigured outside of a worker."""
    attempt = handlers.current.get()
    if not isinstance(attempt, Attempt):
        raise Misconfigured("Only a handler that a worker runs can take steps.")
    if attempt.replay is None:
        attempt.replay = attempt.new_replay(attempt)
    assert isinstance(attempt.replay, Replay)
    return attempt.replay


def value_of(item: StepItem) -> Any:
    """Return the result of a stored step or call. Raises CallFailed."""
    value = json.loads(item.value or "")
    if item.task_id is None or item.state == states.DONE:
        return value
    subject = f"{SUBJECTS[item.kind]} {item.target!r}"
    raise CallFailed(item.task_id, item.state or "", value, step=item.step, subject=subject)


def outcome_of(item: StepItem) -> dict[str, Any]:
    """Return how a call has ended, for a program or an agent."""
    name = "result" if item.state == states.DONE else "reason"
    comment = {} if item.comment is None else {"comment": item.comment}
    return {"task_id": item.task_id, "state": item.state, name: json.loads(item.value or "")} | comment


def _is_whole(items: Sequence[StepItem]) -> bool:
    return all(item.value is not None for item in items)


def _to_retry(claim: Claim) -> str:
    """Return the argument for `recovery retry`. A call is retried only with its request, whose id it does not know."""
    return "REQUEST" if claim.message_id.startswith(CALL_PREFIX) else claim.task_id[:12]
