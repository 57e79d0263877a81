"""When the functions of `App.on_failure` are called, and with what (clause 4.28)."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, replace

from recovery import handlers
from recovery.errors import RecoveryError
from recovery.model import states
from recovery.model.exchange import Action, Unaffordable, Update
from recovery.model.messages import Claim
from recovery.model.validation import DELAY_SECONDS_MAX
from recovery.queue import Queue
from recovery.worker.execution.attempt import Attempt, Ending, Kind, Outcome


@dataclass(frozen=True, slots=True)
class Failure:
    """The arguments for the hooks, and the context variables to call them with."""

    error: BaseException
    claim: Claim
    context: Context | None = None
    """None if the handler has not run in this process."""


class Failures:
    """The failures of one run of a worker that has hooks.

    Most are reported in the attempt's slot, while its claim is still valid. The others show only when the ending is
    stored, such as a result that the database refuses.
    """

    def __init__(self, queue: Queue, now: Callable[[], float]) -> None:
        self._queue = queue
        self._now = now
        self._was_final: dict[Attempt, bool] = {}
        """Of the attempts that are reported, but not stored yet."""
        self._in_doubt: dict[Attempt, BaseException] = {}
        self._contexts: dict[Attempt, Context | None] = {}
        self._late: deque[Failure] = deque()

    def keep_context(self, attempt: Attempt, variables: Context | None) -> None:
        """Keep an attempt's context variables until its ending is stored, which may still fail it."""
        self._contexts[attempt] = variables

    def before_storing(self, attempt: Attempt, ending: Ending, error: BaseException) -> Claim | None:
        """Return the claim with which to call the hooks now, if the attempt has failed."""
        if ending.update is None:
            return None
        if attempt.has_sent_commit:
            self._in_doubt[attempt] = error
            return None
        is_final = self._decide_if_final(attempt, ending.update)
        if not is_final and ending.update.action is not Action.FAIL:
            return None
        self._was_final[attempt] = is_final
        return replace(attempt.claim, is_final=is_final)

    def _decide_if_final(self, attempt: Attempt, update: Update) -> bool:
        """Say whether an update fails its task. Its wait is fixed here, so that the database will find the same."""
        claim = attempt.claim
        settings = self._queue.settings
        if update.action is not Action.FAIL:
            return update.action is Action.RELEASE and update.began and claim.max_attempts == 1
        if update.delay is None and not self._queue.runtime.is_service:  # A service has a backoff of its own.
            update.delay = settings.backoff_seconds(claim.attempt)
        database_time = claim.lease_until - settings.lease_seconds + self._now() - attempt.renewed_at
        if database_time + (update.delay or 0.0) >= claim.deadline:
            update.delay = DELAY_SECONDS_MAX  # Too late by the database's clock as well, so the reason says that.
            return True
        return claim.is_last_attempt or not update.retryable

    def after_storing(self, attempt: Attempt, outcome: Outcome) -> None:
        """Keep a failure for `late` unless the hooks already know all about it."""
        was_final = self._was_final.pop(attempt, None)
        error = self._in_doubt.pop(attempt, None)
        context = self._contexts.pop(attempt, None)
        is_final = outcome.state == states.FAILED
        if (is_final and not was_final) or (outcome.kind is Kind.FAILED and was_final is None):
            error = handlers.Failed(outcome.error or outcome.state) if error is None else error
            self._late.append(Failure(error, replace(attempt.claim, is_final=is_final), context))

    def add_without_attempt(self, error: Exception, claim: Claim) -> None:
        """Keep the failure of a task whose handler has not run in this process. Its payload is read again."""
        self._late.append(Failure(error, _with_message(self._queue, claim)))

    def add_unaffordable(self, tasks: Sequence[Unaffordable], owner: str) -> None:
        """Keep the failures of tasks whose request has spent its budget."""
        for task in tasks:
            bare = Claim(task.task_id, owner, task.fence, 0, None, 0.0, 0.0, "", task.message_id, task.queue)
            self.add_without_attempt(handlers.Failed(task.reason), replace(bare, is_final=True))

    def has_late(self) -> bool:
        """Whether `late` has anything."""
        return bool(self._late)

    def late(self) -> Iterator[Failure]:
        """Yield each failure that is still to be reported, once."""
        with suppress(IndexError):
            while True:
                yield self._late.popleft()


def _with_message(queue: Queue, claim: Claim) -> Claim:
    """Return a claim with the payload and the options of its task, if they can be read."""
    with suppress(RecoveryError):
        if (task := queue.task(claim.task_id)) is not None:
            names = ("payload", "sender", "deadline", "max_attempts", "key", "title", "received_at", "carried")
            return replace(claim, **{name: getattr(task, name) for name in names})
    return claim
