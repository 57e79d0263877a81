"""`TaskRepository`: what users call to claim, end and read tasks. The modules beside it have the rules and the SQL."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from recovery.compat.deprecation import warn_of_settle
from recovery.compat.methods import FormerTaskMethods
from recovery.errors import InvalidEnvelope, RecoveryError
from recovery.model import states
from recovery.model.filters import TaskFilter
from recovery.model.inputs.claims import Finish, checked_checkpoint, checked_finish
from recovery.model.inputs.messages import following_messages
from recovery.model.messages import (
    DEFAULT_QUEUES,
    Ack,
    Actor,
    AuthContext,
    Claim,
    Duration,
    Message,
    Payload,
    Retried,
    Task,
    Verdict,
)
from recovery.model.workflows.events import event_message
from recovery.repositories.arguments import checked_page, limited, task_filter
from recovery.repositories.public import PublicRepository
from recovery.repositories.tasks.cancellations import CancellationRepository, cancel_calls
from recovery.repositories.tasks.claims import ClaimRepository
from recovery.repositories.tasks.endings import EndingRepository, report_finish
from recovery.repositories.tasks.lists import ListRepository
from recovery.repositories.tasks.lookups import LookupRepository
from recovery.repositories.tasks.retries import RetryRepository
from recovery.repositories.unit import Unit
from recovery.repositories.workflows.events import EventRepository
from recovery.repositories.workflows.questions import QuestionRepository


class TaskRepository(PublicRepository, FormerTaskMethods):
    """Claims, ends and reads tasks in your transaction. The end of a task stores its reply, too.

    Nothing is durable until you commit. Until then, the rows that a call has changed stay locked.
    """

    def claim(self, owner: str, queues: Sequence[str] = DEFAULT_QUEUES, *, settle: bool | None = None) -> Claim | None:
        """Claim the next task in these queues, or return None if no task is claimable.

        `owner` is the worker's name. `settle` is deprecated and has no effect.
        """
        warn_of_settle(settle)
        claims = self._units.write(lambda unit: ClaimRepository(unit).claim_batch(owner, 1, queues))
        return claims[0] if claims else None

    def claim_batch(
        self, owner: str, limit: int, queues: Sequence[str] = DEFAULT_QUEUES, *, settle: bool | None = None
    ) -> list[Claim]:
        """Claim up to `limit` tasks at once. `settle` is deprecated and has no effect."""
        warn_of_settle(settle)
        return self._units.write(lambda unit: ClaimRepository(unit).claim_batch(owner, limit, queues))

    def renew(self, claim: Claim) -> Claim:
        """Start a new lease now, and return the claim with it. Raises Fenced if the claim is not valid any more."""
        return self._units.write(lambda unit: ClaimRepository(unit).renew(claim), repeatable=True)

    def resume(self, claim: Claim) -> Claim:
        """Renew a claim even if its lease has ended, and return the new claim. The old one is then invalid.

        Raises Fenced if another worker has claimed the task since, or if it has ended. Raises Busy if the task
        has lost its slot, and the limit of its queue leaves no other.
        """
        return self._units.write(lambda unit: ClaimRepository(unit).resume(claim), repeatable=True)

    def checkpoint(self, claim: Claim, data: Any) -> None:
        """Store up to 64 KiB of JSON for later attempts, in place of the last one: see `Claim.checkpoint`."""
        text = checked_checkpoint(claim, data)
        self._units.write(lambda unit: ClaimRepository(unit).checkpoint(claim, text), repeatable=True)

    def finish(self, claim: Claim, result: Any, then: Sequence[Message] = ()) -> None:
        """End a task as done, and store its result and its reply. Also send up to 100 messages that follow from it.

        The same claim with the same result and messages again changes nothing. Raises Fenced if the claim is not valid
        any more, and InvalidEnvelope for a result that cannot be stored.
        """
        checked = checked_finish(claim, result, self.settings.result_bytes_max)
        item = Finish(*checked, following_messages(then, claim.task_id, self.settings) if then else ())
        if then:  # Its messages may wait for locks, which would hold up the other calls of a shared transaction.
            (verdict,) = self._units.write(lambda unit: _finish(unit, [item]), repeatable=True)
        else:
            verdict = self._units.write_item(_finish, item)
        if verdict.error is not None:
            raise verdict.error
        report_finish(claim)

    def finish_batch(self, items: Iterable[tuple[Claim, Any]]) -> list[Verdict]:
        """Finish up to 10,000 tasks at once. Each has its own verdict: an error stops no other item."""
        checked = [self._checked_or_refused(item) for item in limited(items, "items")]
        verdicts = self._units.write(lambda unit: _finish(unit, checked), repeatable=True)
        for item, verdict in zip(checked, verdicts, strict=True):
            if verdict.error is None and not isinstance(item, Verdict):
                report_finish(item.claim)
        return verdicts

    def fail(self, claim: Claim, reason: object, *, retryable: bool = True, delay: Duration | None = None) -> str:
        """End a failed attempt. Return the new state: pending if the task will be tried again, else failed.

        `delay` is the wait in seconds before the next attempt, in place of the backoff.
        """
        return self._units.write(
            lambda unit: EndingRepository(unit).fail(claim, reason, retryable=retryable, delay=delay)
        )

    def release(self, claim: Claim, *, began: bool = True, delay: Duration | None = None) -> str:
        """Give a task back. The attempt does not count. Return the new state, pending.

        A task with `max_attempts=1` must not run twice, and becomes failed, unless you say with `began=False` that its
        work never began. With `delay`, the task is claimable only after so many seconds.
        """
        return self._units.write(lambda unit: EndingRepository(unit).release(claim, began=began, delay=delay))

    def questions(self, to: str | None = None) -> list[Task]:
        """List the open questions, all or those to one person, the oldest first.

        The `queue` of each is the person's name, and its payload has `question` and `choices`.
        """
        return self._units.read(lambda unit: QuestionRepository(unit).questions(to))

    def answer(self, task_id: str, answer: str, by: Actor = None, *, comment: str | None = None) -> None:
        """Answer a question, so that the task which asked goes on. `by` is recorded as the question's `owner`.

        `by` is by default the `principal` of the settings. Raises Unauthorized unless it is the person asked or an
        operator, and also if it is the question's sender. Raises WrongState for an answer that is not among the choices
        or comes too late, and NotFound. A `comment` of up to 4,000 characters is stored beside the answer.
        """
        self._units.write(lambda unit: QuestionRepository(unit).answer(task_id, answer, by, comment))

    def emit(self, name: str, payload: Payload | None = None, *, to: str) -> Ack:
        """Store an event from the `principal` of the settings, and wake the tasks of the queue `to` that wait for it.

        The event is kept for the retention, so a task that waits for it later gets it at once. The same event again
        changes nothing, and returns `duplicate=True`. Raises PayloadCollision if this sender has emitted this name to
        this queue with another payload, InvalidEnvelope, or Misconfigured if there is no principal.
        """
        event = event_message(name, payload, to, self.settings.principal, self.settings)
        return self._units.write(lambda unit: EventRepository(unit).emit(event), repeatable=True)

    def cancel(self, task_id: str, by: Actor = None, why: str | None = None, *, chain: bool = False) -> bool:
        """Cancel an open task. Return False if it is unknown, has ended, or has passed its deadline.

        `task_id` may also be the id of a message from your own principal or, with an `AuthContext`, from that one.
        `by` and `why` are recorded. For a task that was retried, this cancels the latest retry. Its open calls and
        questions are cancelled too. With `chain`, so is every open task below it, even if it has ended itself; the
        result then says whether any task was cancelled.
        """
        if chain:
            return self._cancel_chain(task_id, by, why)
        row = self._units.write(lambda unit: CancellationRepository(unit).cancel_latest(task_id, by, why))
        if row is not None and row.state == states.SUSPENDED:
            name = by.principal if isinstance(by, AuthContext) else self.settings.acting_principal(by)
            with suppress(RecoveryError):  # The task is cancelled, and the sweep does the rest.
                cancel_calls(self._units, [row.number], name)
        return row is not None

    def retry(
        self,
        task_id: str,
        by: Actor = None,
        why: str | None = None,
        *,
        expires_in: Duration | None = None,
        from_start: bool = False,
        budget_usd: float | None = None,
    ) -> Retried:
        """Do the work of a task again that has failed, was cancelled or has expired, in a new task.

        The new task has the same payload, queue, priority and attempts, and keeps a delay that has not passed.
        `expires_in` is the time until its deadline, in seconds: by default 7 days, or as long as the task had if that
        is more. If it is already open, nothing is changed, and `duplicate` is true. Raises NotFound for an unknown id,
        and WrongState if the task is done. An `AuthContext` must be that of an operator if the task has reached the
        hop or chain limit, if somebody else has cancelled it, or if a call's only attempt may repeat.

        A task with steps goes on where it failed, unless `from_start` drops its steps and its checkpoint. A call or
        question is retried only with its caller: by itself, it raises WrongState. The answer has the `warnings` that
        `Queue.retry_warnings` gives beforehand.

        `budget_usd` is a new budget for the whole request, including what it has cost so far; it is set even if the
        task is open. An `AuthContext` must be that of an operator for it. A request that has spent its budget raises
        WrongState.
        """
        options: dict[str, Any] = {"from_start": from_start, "budget_usd": budget_usd}
        return self._units.write(lambda unit: RetryRepository(unit).retry(task_id, by, why, expires_in, **options))

    def task(self, task_id: str) -> Task | None:
        """Return a task, or None for an unknown id."""
        return self._units.read(lambda unit: LookupRepository(unit).task(task_id), by_index=True)

    def tasks(
        self,
        *,
        state: str | None = None,
        queue: str | None = None,
        function: str | None = None,
        sender: str | None = None,
        key: str | None = None,
        root: str | None = None,
        message_id: str | None = None,
        title: str | None = None,
        search: str | None = None,
        since: float | datetime | None = None,
        until: float | datetime | None = None,
        ended_since: float | datetime | None = None,
        ended_until: float | datetime | None = None,
        newest: bool = True,
        limit: int = 100,
        after: Task | None = None,
    ) -> list[Task]:
        """List up to 1,000 tasks, the newest first.

        `root` is the id of a task: then its whole chain is listed. `message_id` is a part of the sender's id, and
        `title` a part of the title, in upper or lower case. `search` is a part of either. `since` and `until` are
        times of receipt. For the next page, set `after` to the last task of this one.
        The state `open` lists all tasks that have not ended, and `retrying` those that are pending after a failed
        attempt. `function` is the name of a task function.
        """
        wanted = task_filter(
            state=state,
            queue=queue,
            function=function,
            sender=sender,
            key=key,
            root=root,
            message_id=message_id,
            title=title,
            search=search,
            since=since,
            until=until,
            ended_since=ended_since,
            ended_until=ended_until,
        )
        return self._list(wanted, newest=bool(newest), limit=checked_page(limit, after), after=after)

    def has_open(self, queues: Sequence[str] = DEFAULT_QUEUES) -> bool:
        """Whether any task of these queues is open."""
        return self._units.read(lambda unit: LookupRepository(unit).has_open(queues), by_index=True)

    def _list(self, wanted: TaskFilter, *, newest: bool, limit: int, after: Task | None) -> list[Task]:
        # `RemoteQueue` reuses `tasks` with a `_list` of its own.
        return self._units.read(
            lambda unit: ListRepository(unit).tasks(wanted, newest=newest, limit=limit, after=after)
        )

    def _checked_or_refused(self, item: object) -> Finish | Verdict:
        if type(item) is not tuple or len(item) != 2:
            raise InvalidEnvelope("Each item must be a pair of a claim and its result.", field="items")
        try:
            return Finish(*checked_finish(*item, self.settings.result_bytes_max))
        except RecoveryError as error:
            return Verdict(getattr(item[0], "task_id", ""), None, error)

    def _cancel_chain(self, task_id: str, by: Actor, why: str | None) -> bool:
        def cancel(unit: Unit) -> int | None:
            return CancellationRepository(unit).cancel_chain(task_id, by, why)

        cancelled = 0
        while (count := self._units.write(cancel)) is not None:
            cancelled += count
        return cancelled > 0


def _finish(unit: Unit, items: Sequence[Finish | Verdict]) -> list[Verdict]:
    return EndingRepository(unit).finish(items)
