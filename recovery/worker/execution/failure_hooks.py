"""Decides when the `App.on_failure` hooks must run, and calls them (contract clause 4.28)."""

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from contextvars import Context, copy_context
from dataclasses import dataclass, replace

from recovery import handlers
from recovery.app.application import App, Around
from recovery.errors import RecoveryError
from recovery.model import states
from recovery.model.carrying import set_values
from recovery.model.chunks import current_payload
from recovery.model.exchange import Action, OverBudgetTask, Update
from recovery.model.messages import Claim
from recovery.model.secrets import Secrets
from recovery.model.validation import DELAY_SECONDS_MAX
from recovery.queue import Queue
from recovery.worker import endings
from recovery.worker.batches.merged_calls import MergedCall
from recovery.worker.execution import contexts
from recovery.worker.execution.attempt import Attempt, Ending, Kind, Outcome
from recovery.worker.execution.handler_threads import HandlerThreads, run_now
from recovery.worker.execution.state import WorkerState
from recovery.worker.sessions.open_transactions import with_closing


@dataclass(slots=True)
class Failure:
    """A task failure to report to the `on_failure` hooks."""

    error: BaseException
    claim: Claim
    context: Context | None = None
    """The handler's context variables, or None if the handler did not run in this process."""
    is_stored: bool = True
    secrets: Secrets | None = None
    """Those of the failed attempt, if its hooks run after it has ended."""

    def take_error(self) -> BaseException:
        """Return the error and drop it, so that the handler's variables are freed before its attempt ends."""
        error = self.error
        del self.error
        return error

    def attempt_for_hooks(self, state: WorkerState) -> Attempt:
        """Return a dummy `Attempt` for running the `on_failure` hooks, so that the worker enforces their timeout."""
        attempt = Attempt(self.claim, state.callee_of(self.claim), state.now(), state.is_stopping)
        attempt.notice_claim(is_valid=False)
        attempt.share_secrets(self.secrets or attempt.secrets)
        attempt.interrupts.begin_hooks(state.now())
        return attempt


class Failures:
    """Tracks the task failures that a worker must report to the `on_failure` hooks.

    Most are reported as soon as the handler ends. Others appear only afterwards, for example when the database rejects
    the result. Those wait in `late` until the scheduler starts their hooks.
    """

    def __init__(self, queue: Queue, now: Callable[[], float]) -> None:
        self._queue = queue
        self._now = now
        self._was_final: dict[Attempt, bool] = {}
        """The `is_final` value that the hooks received, for each reported attempt whose outcome is not stored yet."""
        self._in_doubt: dict[Attempt, BaseException] = {}
        self._contexts: dict[Attempt, Context | None] = {}
        self.late: deque[Failure] = deque()

    def before_storing(
        self, attempt: Attempt, ending: Ending, error: BaseException | None, variables: Context | None
    ) -> Failure | None:
        """After a handler has ended, return the failure to report now, or None if it is not known to have failed.

        `variables` was copied when the handler ended, before the `App.around` context managers exited.
        """
        if isinstance(attempt, MergedCall):  # The hooks run later, for each of its tasks that turns out to have failed.
            errors = attempt.errors if error is None else dict.fromkeys(attempt.members, error)
            self._in_doubt.update(errors)
            for member in errors:
                self._contexts[member] = None if variables is None else variables.copy()  # A context fits one thread.
            return None
        self._contexts[attempt] = variables
        if error is None:
            return None
        for variable, value in (variables or {}).items():  # For example, Sentry keeps its scope in a context variable.
            variable.set(value)
        # Only the answer to the session's commit, or to the outcome, tells whether the attempt has failed.
        if attempt.session.has_sent_commit:
            self._in_doubt[attempt] = error
            return None
        if ending.update is None:
            return None
        is_final = self._decide_if_final(attempt, ending.update)
        if not is_final and ending.update.action is not Action.FAIL and not ending.names_time:
            return None
        self._was_final[attempt] = is_final
        return Failure(error, replace(attempt.claim, is_final=is_final), copy_context(), is_stored=False)

    def _decide_if_final(self, attempt: Attempt, update: Update) -> bool:
        """Return whether an attempt's outcome will fail its task permanently, with no further retry."""
        claim = attempt.claim
        settings = self._queue.settings
        if update.action is not Action.FAIL:
            return update.action is Action.RELEASE and update.began and claim.max_attempts == 1
        # Fix the retry delay now, so that the database reaches the same conclusion.
        if update.delay is None and not self._queue.runtime.is_service:  # A service applies its own backoff.
            update.default_delay = endings.default_delay(attempt, settings)
        database_time = claim.lease_until - settings.lease_seconds + self._now() - attempt.renewed_at
        if database_time + (update.delay or update.default_delay or 0.0) >= claim.deadline:
            update.delay = DELAY_SECONDS_MAX  # Ensure that the database also finds the retry past the deadline.
            return True
        return claim.has_used_all_attempts() or not update.retryable

    def is_unreported(self, attempt: Attempt, ending: Ending) -> bool:
        """Whether an attempt has failed without its `on_failure` hooks having been called yet."""
        return ending.kind in (Kind.FAILED, Kind.PERMANENT) and attempt not in self._was_final

    def after_storing(self, attempt: Attempt, outcome: Outcome) -> None:
        """Schedule the `on_failure` hooks for a failure that only came to light when the outcome was stored."""
        was_final = self._was_final.pop(attempt, None)
        error = self._in_doubt.pop(attempt, None)
        context = self._contexts.pop(attempt, None)
        is_final = outcome.state == states.FAILED
        # This includes a failure that was reported as retryable but turned out to be final.
        if (is_final and not was_final) or (outcome.kind is Kind.FAILED and was_final is None):
            error = handlers.Failed(outcome.error or outcome.state) if error is None else error
            self.late.append(
                Failure(error, replace(attempt.claim, is_final=is_final), context, secrets=attempt.secrets)
            )

    def add_over_budget(self, tasks: Sequence[OverBudgetTask], owner: str) -> None:
        """Schedule the `on_failure` hooks for tasks that failed because their request reached its spending limit."""
        for task in tasks:
            bare = Claim(task.task_id, owner, task.fence, 0, None, 0.0, 0.0, "", task.message_id, task.queue)
            claim = with_message(self._queue, replace(bare, is_final=True))
            self.late.append(Failure(handlers.Failed(task.reason), claim))


class FailureHooks:
    """Calls the `on_failure` hooks: after a handler, after its outcome was stored, or after its process has died."""

    def __init__(
        self, queue: Queue, app: App, threads: HandlerThreads, context: Context, arounds: Sequence[Around]
    ) -> None:
        self._queue = queue
        self._app = app
        self._threads = threads
        self._context = context
        self._arounds = arounds

    def start(self, attempt: Attempt, failure: Failure, on_end: Callable[[], object]) -> None:
        """Call the hooks and then `on_end`. Both run outside the event loop, which a synchronous hook would block."""

        def call_and_end() -> None:
            try:
                context = failure.context or self._context.copy().run(self._context_for, attempt, failure)
                context.run(self._call, attempt, failure)
            finally:
                on_end()

        if failure.is_stored or attempt.callee.is_async:
            self._threads.start_outside_loop(call_and_end)
        else:  # This is the handler's own thread.
            call_and_end()

    def _context_for(self, attempt: Attempt, failure: Failure) -> Context:
        """Rebuild the context variables of a task that never ran in this process, by passing through `App.around`."""
        contexts.set_current(attempt)
        set_values(self._app.database.carry, failure.claim.carried)
        passing = contexts.pass_through(self._arounds, attempt, failure.error)
        return self._threads.wait_for(passing) if attempt.callee.is_async else run_now(passing)

    def _call(self, attempt: Attempt, failure: Failure) -> None:
        """Call the hooks. Synchronous hooks run in this thread, and async hooks run in the event loop."""
        contexts.set_current(attempt)
        claim = replace(failure.claim, payload=current_payload(failure.claim.payload, failure.claim.checkpoint))
        error = failure.take_error()
        # A cancellation often makes the handler fail, for example if the application also deletes the task's row.
        if not failure.is_stored and claim.is_final and is_cancelled(self._queue, claim):
            return
        for call in with_closing(self._app.failure_hooks_for(claim), error, claim):
            try:
                self._call_interruptibly(attempt, call)
            except BaseException as raised:  # noqa: BLE001 - the ending must still be stored
                endings.print_trace(raised)

    def _call_interruptibly(self, attempt: Attempt, call: Callable[[], object]) -> None:
        try:
            attempt.code.enter()
            if inspect.isawaitable(answer := call()):
                self._threads.wait_for(self._threads.as_task(attempt, _await(answer)))
        finally:
            attempt.code.leave()


async def _await(answer: Awaitable[object]) -> None:
    try:
        await answer
    except BaseException as error:  # noqa: BLE001 - a SystemExit must not end an application's event loop
        endings.print_trace(error)


def is_cancelled(queue: Queue, claim: Claim) -> bool:
    """Return whether a claimed task has been cancelled. Return False if the task cannot be read."""
    with suppress(RecoveryError):
        return (task := queue.task(claim.task_id)) is not None and task.state == states.CANCELLED
    return False


def with_message(queue: Queue, claim: Claim) -> Claim:
    """Fill in an incomplete claim's payload and options from the database, in order to report on its task.

    If the task cannot be read, return the claim unchanged.
    """
    with suppress(RecoveryError):
        if (task := queue.task(claim.task_id)) is not None:
            options = ("max_attempts", "key", "tenant", "title", "carried")
            names = ("payload", "sender", "deadline", "received_at", *options)
            claim = replace(claim, **{name: getattr(task, name) for name in names})
            if task.function is not None and (position := queue.explain(task.task_id).position) is not None:
                claim = replace(claim, payload=task.payload | position.arguments)
    return claim
