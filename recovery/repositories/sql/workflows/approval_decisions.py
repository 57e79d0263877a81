"""Decide whether a task that requires approval may run, and apply a person's answer to the task."""

from __future__ import annotations

import json
from typing import Final

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope
from recovery.model import states
from recovery.model.messages import Approval, Claim
from recovery.model.workflows.approvals import YES, ApprovalRequirement, Decision
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import TASK, EntryKind, JournalEntrySql, comment_of
from recovery.repositories.sql.locking import NOT_RESUMABLE, checked_resumable
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.retries.new_retries import NewRetrySql
from recovery.repositories.sql.rows import StoredTaskRow, TaskRow
from recovery.repositories.sql.tasks.finishing import EndingSql
from recovery.repositories.sql.unit import Unit
from recovery.repositories.sql.workflows.approval_questions import ApprovalQuestionSql, Asked

NOT_APPROVED: Final = "not approved"
RESTORED: Final = "The database was restored since the last question, so the task may have had its effect."
NOT_SHOWN: Final = (
    "the payload cannot be shown whole for its approval. {problem} Send a reference in its place, such as a commit id."
)


class ApprovalSql(Sql):
    """Checks whether tasks have the approval that they need to run, and applies people's answers.

    The check happens after a worker has claimed the task. If the task then has to wait for approval, that claim does
    not use up one of its attempts.
    """

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        self.endings = EndingSql(unit)
        self.leases = self.endings.leases
        self.lookups = LookupSql(unit)
        self.questions = ApprovalQuestionSql(unit)

    def decide(self, claim: Claim, guard: ApprovalRequirement) -> Decision:
        """Decide whether a claimed task that requires approval may run.

        If it has no valid approval, ask a person for one. If approval was refused or cannot be obtained, end the task.
        Raises Fenced if the worker has lost the task, for example because another worker has claimed it since.
        """
        row = self.leases.lock_one(claim.task_id)
        asked = None if row is None else self.questions.latest(row.number)
        if row and asked and row.owner == claim.owner and claim.fence == row.fence == asked.entry.fence:
            # This claim already asked for approval, but the response to the worker was lost.
            return Decision(row.state)
        row = checked_resumable(row, claim)
        if asked is None:
            return self._ask(claim, guard, [])
        question = asked.question
        if question.state != states.DONE:
            return self._end(claim, states.FAILED, f"the question for its approval is {question.state}")
        if _answer_of(question) != YES:  # A refusal may be stored while its task is still open.
            return self._end(claim, states.CANCELLED, _refusal(question.owner), question.owner)
        if (remark := self._invalidity_remark(asked, guard, row.now)) is not None:
            return self._ask(claim, guard, [remark, *self._earlier_run_remarks(row)])
        return Decision(states.RUNNING, self._as_approval(question))

    def last_approval(self, task_id: str) -> Approval | None:
        """Return the latest approval that a person gave for a task, or None. It may no longer be valid.

        If the task is a retry without an approval of its own, use the approval from before the retry.
        """
        task = self.lookups.stored(task_id)
        for asked in () if task is None else (self.questions.latest(task.number), self.questions.before_retry(task)):
            if asked is not None and asked.question.state == states.DONE and _answer_of(asked.question) == YES:
                return self._as_approval(asked.question)
        return None

    def _as_approval(self, question: StoredTaskRow) -> Approval:
        comment = self.execute(sa.select(comment_of(self.tables.journal, sa.literal(question.number)))).scalar()
        return Approval(str(question.owner), float(question.ended_at or 0), question.task_id, comment)

    def apply_answer(self, task_id: str, answer: str, by: str, comment: str | None) -> None:
        """Apply a person's approval or refusal to the locked task that was waiting for it.

        A refusal cancels the task. If the task is a retried workflow, an approval restarts its unfinished child tasks.
        """
        task = self.lookups.existing(task_id)
        if answer != YES:
            # Cancel the task immediately, so that no worker can claim it.
            self.endings.cancel_rows([task], by, _refusal(by) + (f": {comment}" if comment else ""))
        elif (asked := self.questions.latest(task.number)) and asked.entry.kind == EntryKind.HOLDS_CALLS:
            if self._is_from_before_restore(asked):
                self.questions.ask(task, asked.question.sender, asked.question.queue, [RESTORED], EntryKind.HOLDS_CALLS)
            else:
                NewRetrySql(self.unit, self.endings.cancel_calls_of_ended).continue_approved(task)

    def _is_from_before_restore(self, asked: Asked) -> bool:
        return asked.entry.fence < (JournalEntrySql(self.unit).last_restore() or 0)

    def _invalidity_remark(self, asked: Asked, guard: ApprovalRequirement, now: float) -> str | None:
        """Return a sentence that explains why an earlier approval is no longer valid, or None if it is still valid."""
        question = asked.question
        if self._is_from_before_restore(asked):
            return RESTORED
        if question.queue != guard.person:
            return f"{question.owner!r} has said yes, but the worker now asks {guard.person!r}."
        if guard.valid_seconds is not None and now >= (question.ended_at or 0) + guard.valid_seconds:
            return f"The yes of {question.owner!r} has expired."
        return None

    def _earlier_run_remarks(self, row: TaskRow) -> list[str]:
        has_run = self.questions.has_had_worker(row.number)
        return ["A worker has had the task before, so it may have had a part of its effect."] if has_run else []

    def _ask(self, claim: Claim, guard: ApprovalRequirement, remarks: list[str]) -> Decision:
        task = self._running_task(claim)
        try:
            state = self.questions.ask(task, str(self.settings.principal), guard.person, remarks)
        except InvalidEnvelope as refusal:
            return self._end(claim, states.FAILED, NOT_SHOWN.format(problem=refusal))
        self.update(self.tables.tasks, [task], attempts=task.attempts - 1, resumes=NOT_RESUMABLE)
        kind = EntryKind.SUSPENDED if state == states.SUSPENDED else EntryKind.SLEPT
        JournalEntrySql(self.unit).add(TASK, [task], f"it asks {guard.person!r} for approval", kind=kind)
        return Decision(state)

    def _end(self, claim: Claim, state: str, reason: str, by: str | None = None) -> Decision:
        self.endings.end_attempts([self.endings.after_release(self._running_task(claim), NOT_APPROVED, began=False)])
        task = self.lookups.existing(claim.task_id)
        if state == states.CANCELLED:
            self.endings.cancel_rows([task], by, reason)
        else:
            self.endings.end_with_reason(state, [task], reason)
        return Decision(state, reason=reason)

    def _running_task(self, claim: Claim) -> StoredTaskRow:
        """Return a claimed task's row. If an expired lease has made the task pending, first mark it as running."""
        task = self.lookups.existing(claim.task_id)
        if task.state == states.RUNNING:
            return task
        self.leases.resume_row(task)
        return self.lookups.existing(claim.task_id)


def _answer_of(question: StoredTaskRow) -> object:
    return json.loads(question.result or "null")


def _refusal(person: str | None) -> str:
    return f"{person!r} has refused its approval"
