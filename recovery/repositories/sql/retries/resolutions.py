"""Resolve an unsuccessful task by hand: either supply its result, or close it (clauses 5.10 and 11.26)."""

from __future__ import annotations

import sqlalchemy as sa

from recovery.errors import WrongState
from recovery.model import states
from recovery.model.encoding.canonical import is_same_json, own_message_id
from recovery.model.inputs.new_messages import retried
from recovery.model.messages import QUESTION_ATTEMPTS, Actor, Resolved
from recovery.model.options import EXPIRES_IN
from recovery.model.suggestions import suggested
from recovery.model.validation import safe_text
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import RESOLVE, RETRY, JournalEntrySql
from recovery.repositories.sql.locking import TaskLeases
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.messages.storing import MessageSql
from recovery.repositories.sql.retries.retry_plans import RetryPlan, RetryPlanSql, has_ended_badly
from recovery.repositories.sql.retries.retrying import RetrySql, cleanup_refusal
from recovery.repositories.sql.retries.unknown_outcomes import awaits_settling, has_unknown_outcome
from recovery.repositories.sql.rows import NamedTaskRow, StoredTaskRow
from recovery.repositories.sql.unit import Unit
from recovery.short_ids import short_id


class ResolutionSql(Sql):
    """Implements `queue.resolve()`, with which an operator supplies a failed task's result or closes the task."""

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        self.journal = JournalEntrySql(unit)
        self.leases = TaskLeases(unit)
        self.lookups = LookupSql(unit)
        self.retries = RetrySql(unit)

    def resolve(self, task_id: str, result: str | None, by: Actor, why: str | None) -> Resolved:
        """Let an operator supply the result of an unsuccessful task, as JSON.

        With `result=None`, the task is only marked as dealt with. It keeps its state, and bulk retries skip it.
        """
        name = self.lookups.operator(by, "resolve a task")
        reason = None if why is None else safe_text(why)
        # As in a retry, the request is locked before its calls.
        request_id = self.lookups.request_of(self.lookups.existing(task_id).task_id).task_id
        request = self.retries.lock_settled([request_id])[request_id]
        named = self.lookups.existing(task_id)
        if named.caller is not None:
            return self._resolve_call(named, request, result, name, reason)
        latest = self.lookups.existing(request.task_id)
        stored = latest.result if latest.state == states.DONE else None
        if latest.resolved_at is not None and is_same_json(stored, result):
            return Resolved(latest.task_id, duplicate=True)
        if not has_ended_badly(latest):
            command = suggested("cancel", short_id(latest.task_id))
            remedy = "" if latest.state == states.DONE else f" Cancel it first: {command}"
            message_id = own_message_id(latest.message_id)
            raise WrongState(f"Message {message_id!r} cannot be resolved: its task is {latest.state}.{remedy}")
        if result is None:
            self.journal.add_action(RESOLVE, request, name, reason)
            self._close_calls(self._unknown_calls_of(latest), name, reason)
            return Resolved(request.task_id, duplicate=False)
        return Resolved(self._give_result(request, result, name, reason), duplicate=False)

    def _resolve_call(
        self, call: StoredTaskRow, request: NamedTaskRow, result: str | None, by: str | None, why: str | None
    ) -> Resolved:
        prefix = short_id(request.task_id)
        if result is None:
            if self._has_unknown_outcome(call):
                if call.resolved_at is None:
                    self._close_calls([call.task_id], by, why)
                return Resolved(call.task_id, duplicate=call.resolved_at is not None)
            raise WrongState(
                f"A call or question cannot be closed by itself. Close its request: {suggested('resolve', prefix)}"
            )
        if call.max_attempts == QUESTION_ATTEMPTS:
            command = suggested("show", short_id(call.task_id)) if call.ended_at is None else suggested("retry", prefix)
            raise WrongState(
                "This call cannot be resolved. Only an answer ends a question, and only an event ends a wait. "
                f"Run: {command}"
            )
        latest = self.lookups.latest_retry(call)
        if latest.resolved_at is not None and is_same_json(latest.result, result):
            return Resolved(latest.task_id, duplicate=True)
        failed_calls = self._failed_calls(request) if has_ended_badly(request) else []
        row = self.leases.lock_one(latest.task_id) if latest.task_id in failed_calls else None
        if row is None or not has_ended_badly(row):
            dismissal = "To dismiss it, resolve it without a result. " * self._has_unknown_outcome(latest)
            raise WrongState(
                "A call can be given a result only if its request failed because of it or was cancelled. "
                f"This call is {latest.state}, and its request is {request.state}. "
                f"{dismissal}See: {suggested('show', prefix)}"
            )
        task_id = self._give_result(row, result, by, why)
        others = self._failed_calls(request)
        if others or request.state == states.CANCELLED:  # Giving a call a result never restarts a cancelled request.
            return Resolved(task_id, duplicate=False, failed_calls=tuple(others))
        if refusal := cleanup_refusal(request, self._plan(request)):
            return Resolved(task_id, duplicate=False, warnings=(str(refusal),))
        outcome = self.retries.retry(request.task_id, by, why, None, even_if_spent=True)
        return Resolved(task_id, duplicate=False, request=outcome.task_id, warnings=outcome.warnings)

    def _has_unknown_outcome(self, call: StoredTaskRow) -> bool:
        is_unknown = sa.select(has_unknown_outcome(self.tables)).where(self.tables.tasks.c.number == call.number)
        return has_ended_badly(call) and bool(self.execute(is_unknown).scalar())

    def _unknown_calls_of(self, request: StoredTaskRow) -> list[str]:
        """Return the unsettled calls with an unknown outcome that a request, or a task that it retries, has made."""
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        in_chain = sa.select(inbox.c.task_id).join_from(inbox, tasks, inbox.c.number == tasks.c.number)
        in_chain = in_chain.where(inbox.c.root == (request.root or request.number), awaits_settling(self.tables))
        return [
            task_id
            for task_id in self.execute(in_chain).scalars().all()
            if self.lookups.latest_retry(self.lookups.request_of(task_id)).task_id == request.task_id
        ]

    def _close_calls(self, task_ids: list[str], by: str | None, why: str | None) -> None:
        if task_ids:
            self.journal.add_actions(RESOLVE, list(self.leases.lock(task_ids).values()), by, why)

    def _failed_calls(self, request: NamedTaskRow) -> list[str]:
        return [call.task.task_id for call in self._plan(request).failed_calls()]

    def _plan(self, request: NamedTaskRow) -> RetryPlan:
        return RetryPlanSql(self.unit).plans([request.task_id])[request.task_id]

    def _give_result(self, row: NamedTaskRow, result: str, by: str | None, why: str | None) -> str:
        """Store a result that an operator supplied for a locked task.

        An ended task cannot change, so this creates a retry that is already `done`, and returns the retry's id.
        """
        old = self.lookups.existing(row.task_id)
        message = retried(old, EXPIRES_IN)
        message.result = result
        message.caller = None if old.caller_id is None else self.lookups.existing(old.caller_id)
        self.journal.add_action(RETRY, row, by, why)
        MessageSql(self.unit).receive([message])
        self.journal.add_action(RESOLVE, self.lookups.existing(message.task_id), by, why)
        return message.task_id
