"""The steps of one run of a handler: stored ones are replayed, and the first new one that waits ends the run."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, Future, wait
from contextlib import contextmanager
from itertools import groupby
from typing import Any, Final, NoReturn, TypeVar

from recovery import handlers
from recovery.errors import CallFailed, Fenced, InvalidEnvelope, Misconfigured, Unauthorized
from recovery.model import states
from recovery.model.messages import Claim, Message
from recovery.model.steps import CALL_PREFIX, FIRST_STEP, NewStep, StepItem, StepKind
from recovery.queue import Queue
from recovery.repositories import new_steps
from recovery.worker.attempt import LOOK_SECONDS, Attempt, Interruption
from recovery.worker.loop import NO_ANSWER, PAUSE_SECONDS

R = TypeVar("R")
FROM_START: Final = "To take all steps again, which repeats their finished effects: recovery retry --from-start {task}"
DELETED: Final = "A call of step {step} was deleted. " + FROM_START


class Replay:
    """Takes steps one at a time. Once `waits_for` or `error` is set, the run has ended, whatever the handler does.

    The methods that take a step raise `Suspended` then, and `Stopped` in a handler that was interrupted.
    """

    def __init__(self, queue: Queue, attempt: Attempt, threads: Executor) -> None:
        self._queue, self._attempt, self._threads = queue, attempt, threads
        self._stored: dict[int, list[StepItem]] | None = None
        self.number = FIRST_STEP
        """That of the next step."""
        self.waits_for: NewStep | None = None
        self.error: BaseException | None = None
        self.unfinished: BaseException | None = None
        """The error if the handler returns now."""

    def call(self, messages: Sequence[Message]) -> list[StepItem]:
        """Take a step that calls other tasks. Return how each has ended."""
        with self.guarded():
            task_id = self._attempt.claim.task_id
            return self._await(new_steps.call_step(task_id, self.number, messages, self._queue.settings))

    def ask(self, person: str, question: str, choices: object = None, expires_in: float | None = None) -> StepItem:
        """Take a step that asks a person. Return how the question has ended."""
        with self.guarded():
            task_id, message = (
                self._attempt.claim.task_id,
                new_steps.question_message(person, question, choices, expires_in),
            )
            return self._await(new_steps.ask_step(task_id, self.number, message, self._queue.settings))[0]

    def sleep(self, seconds: float) -> None:
        """Take a step that sleeps."""
        with self.guarded():
            self._await(new_steps.sleep_step(self.number, seconds))

    def stored_once(self, name: str) -> StepItem | None:
        """Take a `once` step that is stored. If it is new, return None: run its function, then call `store_once`."""
        with self.guarded():
            return next(iter(self._replayed(NewStep(self.number, StepKind.ONCE, name=name))), None)

    def store_once(self, name: str, value: Any) -> Future[Any]:
        """Begin to store a new `once` step. The future has the value as later runs will get it."""
        step = new_steps.once_step(self.number, name, value, self._queue.settings)
        self.number += 1

        def store() -> Any:
            self._queue._add_once(self._attempt.claim, step)
            return json.loads(step.value or "")

        return self._threads.submit(self._repeated, store)

    def skip_stored(self) -> list[list[StepItem]]:
        """Return all stored steps, for an agent, which is resumed instead of replayed. The next step is a new one."""
        steps = []
        with self.guarded():
            while items := self._next_items():
                if not _is_whole(items):
                    reason = DELETED.format(step=self.number, task=_to_retry(self._attempt.claim))
                    raise handlers.Failed(reason, retryable=False)
                steps.append(items)
                self.number += 1
        return steps

    def fetch(self) -> Future[None] | None:
        """Begin to read what the next step needs. Return None if that is here already."""
        is_here = self._stored is not None and _is_whole(self._stored.get(self.number, ()))
        return None if is_here else self._threads.submit(self._repeated, self._read)

    def result_of(self, future: Future[R]) -> R:
        """Wait for the database, unless the handler is interrupted."""
        while not wait([future], LOOK_SECONDS).done:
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
        if self.error is not None or self.waits_for is not None or self._attempt.ending is not None:
            raise handlers.Suspended
        try:
            self._raise_if_interrupted()
            yield
        except handlers.Suspended:
            raise
        except Exception as error:  # noqa: BLE001 - the worker gets it
            self.fail(error if is_users_code else self._failure_of(error))
        except BaseException as error:
            self.error = self.error or error
            raise

    def _failure_of(self, error: Exception) -> Exception:
        if isinstance(error, Fenced):
            self._attempt.interrupted_at = time.monotonic()
            self._attempt.interruption, self._attempt.was_interrupted = Interruption("lost", error.reason), True
        if isinstance(error, InvalidEnvelope | Unauthorized | Misconfigured):
            return handlers.Failed(f"a step was refused: {error}", retryable=False)
        return error

    def _raise_if_interrupted(self) -> None:
        if self._attempt.interruption is not None:
            self._attempt.was_interrupted = True
            raise handlers.Stopped

    def _await(self, step: NewStep) -> list[StepItem]:
        if items := self._replayed(step):
            return items
        self.waits_for = step
        raise handlers.Suspended

    def _replayed(self, step: NewStep) -> list[StepItem]:
        """Return the stored items of the next step, and go on to the one after it. A new step has none."""
        items = self._next_items()
        if items and not (step.repeats(items) and _is_whole(items)):
            raise handlers.Failed(_difference(step, items, _to_retry(self._attempt.claim)), retryable=False)
        self.number += bool(items)
        return items

    def _next_items(self) -> list[StepItem]:
        if (future := self.fetch()) is not None:
            self.result_of(future)
        return (self._stored or {}).pop(self.number, [])

    def _read(self) -> None:
        if self._stored is None:
            items = self._queue._steps(self._attempt.claim)
            self._stored = {number: list(group) for number, group in groupby(items, lambda item: item.step)}
        if not _is_whole(self._stored.get(self.number, ())):
            self._stored[self.number] = self._queue._steps(self._attempt.claim, self.number)

    def _repeated(self, call: Callable[[], R]) -> R:
        """Wait out an outage, as for a result. The keeper reports it."""
        while True:
            try:
                return call()
            except NO_ANSWER:
                if self._attempt.ending is not None:
                    raise
                time.sleep(PAUSE_SECONDS)


def current_replay() -> Replay:
    """Return the steps of the handler that calls this. Raises Misconfigured outside of a worker."""
    attempt = handlers.current.get()
    if not isinstance(attempt, Attempt):
        raise Misconfigured("Only a handler that a worker runs can take steps.")
    if attempt.replay is None:
        attempt.replay = attempt.new_replay(attempt)
    return attempt.replay


def value_of(item: StepItem) -> Any:
    """Return the result of a stored step or call. Raises CallFailed."""
    value = json.loads(item.value or "")
    if item.task_id is None or item.state == states.DONE:
        return value
    subject = f"{'Question' if item.kind == StepKind.ASK else 'Call'} to {item.target!r}"
    raise CallFailed(item.task_id, item.state or "", value, step=item.step, subject=subject)


def outcome_of(item: StepItem) -> dict[str, Any]:
    """Return how a call has ended, for a program or an agent."""
    name = "result" if item.state == states.DONE else "reason"
    return {"task_id": item.task_id, "state": item.state, name: json.loads(item.value or "")}


def _is_whole(items: Sequence[StepItem]) -> bool:
    return all(item.value is not None for item in items)


def _to_retry(claim: Claim) -> str:
    """Return the argument for `recovery retry`. A call is retried only with its request, whose id it does not know."""
    return "REQUEST" if claim.message_id.startswith(CALL_PREFIX) else claim.task_id[:12]


def _difference(step: NewStep, stored: Sequence[StepItem], task: str) -> str:
    """Say how a step differs from the stored one, without any payload."""
    if step.repeats(stored):
        return DELETED.format(step=step.number, task=task)
    before = _described(stored[0].kind, [item.target for item in stored])
    now = _described(step.kind, [message.queue for message in step.messages] or [step.name])
    change = f"{before} has other arguments now" if before == now else f"it was {before}, and is now {now}"
    return (
        f"Step {step.number} differs from the stored one: {change}. Code between steps runs again, so put what can "
        "vary into task.once or `recovery once`. If the handler has changed, restore its code, and go on with "
        f"`recovery retry {task}`. {FROM_START.format(task=task)}"
    )


def _described(kind: str, targets: Sequence[str]) -> str:
    return f"{kind}({targets[0]})" if len(targets) == 1 else f"call_all({len(targets)} messages)"
