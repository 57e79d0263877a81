"""Store the tasks of retries, with the checkpoints and steps that they take over, and the retries of their calls."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

import sqlalchemy as sa

from recovery.model import states
from recovery.model.encoding.canonical import retry_id
from recovery.model.inputs.messages import NewMessage, first_task_id, retried
from recovery.model.options import EXPIRES_IN
from recovery.model.validation import safe_text
from recovery.model.workflows.steps import FIRST_STEP, cleanup_hash
from recovery.repositories.base import Repository, among_parameter, is_among
from recovery.repositories.entries import RETRY, JournalEntryRepository, Kind
from recovery.repositories.inbox import MessageRepository
from recovery.repositories.rows import IdentifiedTaskRow, StoredTaskRow, TaskRow
from recovery.repositories.tasks.callers import CallerRepository
from recovery.repositories.tasks.locking import TaskLeases
from recovery.repositories.tasks.lookups import LookupRepository
from recovery.repositories.tasks.retry_plans import RetryPlan, RetryPlanRepository
from recovery.repositories.unit import Unit
from recovery.repositories.workflows.approval_questions import ApprovalQuestionRepository

CancelCalls = Callable[[Sequence[TaskRow], str | None], None]
"""`cancel_calls(rows, by)` cancels the open ones among locked calls."""


@dataclass(frozen=True)
class Retry:
    """Who retries, why, and with how much time. Without `expires_in`, clause 5.8 decides."""

    by: str | None = None
    why: str | None = None
    expires_in: float | None = None


class NewRetryRepository(Repository):
    """Creates retries that were already allowed.

    It is given `cancel_calls` because endings and retries need each other: an end passes its key on, perhaps to a
    retry, which ends the calls that it replaces.
    """

    def __init__(self, unit: Unit, cancel_calls: CancelCalls) -> None:
        super().__init__(unit)
        self.cancel_calls = cancel_calls
        self.leases = TaskLeases(unit)
        self.lookups = LookupRepository(unit)
        self.steps = RetriedStepRepository(unit)

    def create(
        self,
        rows: Sequence[IdentifiedTaskRow],
        plans: Mapping[str, RetryPlan],
        retry: Retry,
        caller: StoredTaskRow | None = None,
    ) -> None:
        """Create a task for each locked row, in the order of the rows. Calls come with their new caller."""
        stored = self.lookups.stored_batch([row.task_id for row in rows])
        spans = self._spans(stored.values()) if caller is None else self._call_spans(stored.values(), caller)
        messages: dict[int, NewMessage] = {}
        for row in rows:
            expires_in = spans[row.task_id] if retry.expires_in is None else retry.expires_in
            message = messages[row.number] = retried(stored[row.task_id], expires_in)
            message.run_at = plans[row.task_id].start_time()
            message.caller = caller
        reason = None if retry.why is None else safe_text(retry.why)
        JournalEntryRepository(self.unit).add_actions(RETRY, rows, retry.by, reason)
        MessageRepository(self.unit).receive(list(messages.values()))
        if renewed := [messages[row.number].task_id for row in rows if row.state == states.HOP_LIMIT]:
            JournalEntryRepository(self.unit).add_budgets(self.lookups.stored_batch(renewed).values())
        continued = [plans[row.task_id] for row in rows if not plans[row.task_id].from_start]
        if continued:
            self._copy_checkpoints({plan.task.number: messages[plan.task.number].task_id for plan in continued})
        for plan in continued:
            if plan.steps:
                self._continue_steps(plan, self.lookups.existing(messages[plan.task.number].task_id), retry)

    def continue_unblocked(self, numbers: Sequence[int]) -> None:
        """Retry the calls of tasks that have just got their key. Only a retry has steps by then."""
        inbox = self.tables.inbox
        for number, calls in self.steps.last_calls(numbers).items():
            task_id = self.execute(sa.select(inbox.c.task_id).where(inbox.c.number == number)).scalar_one()
            new = self.lookups.existing(task_id)
            if not new.is_late():
                self._resume_calls(calls, Retry(), new)

    def continue_approved(self, new: StoredTaskRow) -> None:
        """Retry the calls that have waited for the approval of a retry."""
        self.retry_calls(self.steps.last_calls([new.number]).get(new.number, []), Retry(), new)

    def _resume_calls(self, calls: Sequence[str], retry: Retry, new: StoredTaskRow) -> None:
        """No worker stands before these calls. So if the work has needed an approval, the retry itself asks again."""
        questions = ApprovalQuestionRepository(self.unit)
        asked = questions.before_retry(new) if calls else None
        if asked is None or all(row.state == states.DONE for row in self.leases.lock_latest(calls).values()):
            self.retry_calls(calls, retry, new)
            return
        self._cancel_below(calls, retry.by)
        questions.ask(new, asked.question.sender, asked.question.queue, kind=Kind.HOLDS_CALLS)

    def retry_calls(self, calls: Sequence[str], retry: Retry, caller: StoredTaskRow) -> None:
        """Retry those calls in a task's steps that are not done, and suspend the task while they are open."""
        latest = self.leases.lock_latest(calls)
        if unfinished := [row for row in latest.values() if row.state != states.DONE]:
            self.cancel_calls(unfinished, retry.by)
            plans = RetryPlanRepository(self.unit).plans([row.task_id for row in unfinished])
            self.create(unfinished, plans, retry, caller)
            if CallerRepository(self.unit).open_calls([caller.number]):
                self.update(self.tables.tasks, [caller], state=states.SUSPENDED, lease_until=None)
        replacements = {
            task_id: row.task_id if row.state == states.DONE else retry_id(row.sender, row.task_id)
            for task_id, row in latest.items()
        }
        if any(old != new for old, new in replacements.items()):
            self.steps.replace_calls(caller.number, replacements)

    def _continue_steps(self, plan: RetryPlan, new: StoredTaskRow, retry: Retry) -> None:
        self.steps.copy(plan, new.number)
        if new.state == states.BLOCKED:  # Its calls must not run before its turn: see `continue_unblocked`.
            self._cancel_below(plan.resumed_calls(), retry.by)
        elif new.state in states.TASK_OPEN:
            self._resume_calls(plan.resumed_calls(), Retry(retry.by, retry.why), new)

    def _cancel_below(self, calls: Sequence[str], by: str | None) -> None:
        """Cancel those calls that are still open, and theirs."""
        if unfinished := [row for row in self.leases.lock_latest(calls).values() if row.state != states.DONE]:
            self.cancel_calls(unfinished, by)
            below = self.steps.last_calls([row.number for row in unfinished])
            self._cancel_below([call for calls in below.values() for call in calls], by)

    def _spans(self, rows: Collection[StoredTaskRow]) -> dict[str, float]:
        """Return how many seconds each retry gets: 7 days, or as many as the task or its first one had."""
        first_ids = {row.task_id: first_task_id(row) for row in rows}
        earlier = [first_id for task_id, first_id in first_ids.items() if first_id != task_id]
        firsts = self.lookups.stored_batch(earlier) if earlier else {}
        return {
            row.task_id: max(EXPIRES_IN, _span(row), _span(firsts.get(first_ids[row.task_id], row))) for row in rows
        }

    def _call_spans(self, calls: Collection[StoredTaskRow], new_caller: StoredTaskRow) -> dict[str, float]:
        """A call that had a deadline of its own gets as much time again, and any other as much as its caller."""
        callers = self.lookups.stored_batch(list({str(call.caller_id) for call in calls}))
        return {
            call.task_id: call.deadline - call.received_at
            if call.received_at < call.deadline < callers[str(call.caller_id)].deadline
            else new_caller.deadline - new_caller.received_at
            for call in calls
        }

    def _copy_checkpoints(self, new_ids: dict[int, str]) -> None:
        """`new_ids` has the id of each retry by the number of the old task."""
        checkpoints = self.tables.checkpoints
        old = sa.select(checkpoints).where(is_among(checkpoints.c.number, "numbers", is_one=len(new_ids) == 1))
        rows = self.execute(old, **among_parameter("numbers", list(new_ids)))
        data = {new_ids[row.number]: row.data for row in rows}
        retries = self.leases.lock(data).values()
        self.insert(checkpoints, [{"number": row.number, "data": data[row.task_id]} for row in retries])


def _span(row: StoredTaskRow) -> float:
    """Once a task has been claimed, its row no longer says when it first became claimable."""
    return float(row.deadline - (row.available_at if row.claimed_at is None else row.received_at))


class RetriedStepRepository(Repository):
    """Tasks are named by their numbers."""

    def last_calls(self, numbers: Sequence[int]) -> dict[int, list[str]]:
        """Return the task ids of the calls in the last step of each task that has any."""
        steps = self.tables.steps
        other = self.tables.steps.alias("other")
        last = sa.select(sa.func.max(other.c.step)).where(other.c.number == steps.c.number).scalar_subquery()
        items = sa.select(steps.c.number, steps.c.called).where(self._of(numbers), steps.c.step == last)
        calls: dict[int, list[str]] = {}
        for row in self.execute(items.order_by(steps.c.number, steps.c.item), **among_parameter("numbers", numbers)):
            if row.called:
                calls.setdefault(row.number, []).append(row.called)
        return calls

    def with_deleted_calls(self, numbers: Sequence[int]) -> set[int]:
        """Return the tasks with steps from whose chain `purge` has begun to delete calls."""
        steps = self.tables.steps
        inbox = self.tables.inbox
        root = sa.select(sa.func.coalesce(inbox.c.root, inbox.c.number)).where(inbox.c.number == steps.c.number)
        is_first = (steps.c.step == FIRST_STEP) & (steps.c.item == 0)
        stepped = sa.select(steps.c.number, root.label("root")).where(self._of(numbers), is_first)
        rows = self.execute(stepped, **among_parameter("numbers", numbers)).all()
        return {row.number for row in rows if self._has_deleted_call(row.root)}

    def _has_deleted_call(self, root: int) -> bool:
        steps = self.tables.steps
        inbox = self.tables.inbox
        chain = self.execute(sa.select(inbox.c.number, inbox.c.task_id).where(inbox.c.root == root)).all()
        numbers = [root, *(row.number for row in chain)]
        called = self.execute(sa.select(steps.c.called).where(self._of(numbers)), **among_parameter("numbers", numbers))
        return bool(set(called.scalars()) - {None, *(row.task_id for row in chain)})

    def copy(self, plan: RetryPlan, new: int) -> None:
        """Give a retry the steps of its plan: those up to the failed one as they are, and the kept ones after them."""
        steps = self.tables.steps
        places = {number: -place for place, number in enumerate(plan.kept, 1)}
        rows = self.execute(sa.select(steps).where(steps.c.number == plan.task.number)).all()
        forgotten = (row for row in rows if row.step in plan.anew and row.item == 0)
        hashes = {cleanup_hash(row.kind, row.name, row.content, row.arguments) for row in forgotten}
        copies = []
        for row in (row for row in rows if row.step not in plan.anew):
            copies.append(row._asdict() | {"number": new, "step": places.get(row.step, row.step)})
            if hashes and (row.step, row.item) == (plan.resume_at, 0):
                copies[-1]["forgotten_cleanups"] = " ".join(sorted({*hashes, *(row.forgotten_cleanups or "").split()}))
        self.insert(steps, copies)

    def replace_calls(self, number: int, calls: Mapping[str, str]) -> None:
        """Let the steps of a task name other calls. `calls` has the new task ids by the old ones."""
        steps = self.tables.steps
        rows = self.execute(sa.select(*steps.c["step", "item", "called"]).where(steps.c.number == number))
        changes = [
            {"at_step": row.step, "at_item": row.item, "called": calls[row.called]}
            for row in rows
            if calls.get(row.called, row.called) != row.called
        ]
        if changes:
            is_item = (steps.c.step == sa.bindparam("at_step"), steps.c.item == sa.bindparam("at_item"))
            self.connection.execute(sa.update(steps).where(steps.c.number == number, *is_item), changes)

    def _of(self, numbers: Sequence[int]) -> sa.ColumnElement[bool]:
        return is_among(self.tables.steps.c.number, "numbers", is_one=len(numbers) == 1)
