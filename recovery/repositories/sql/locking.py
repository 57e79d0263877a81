"""Lock tasks by id or number, and resume their claims."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.encoding.canonical import retry_id
from recovery.model.inputs.finishes import checked_claim
from recovery.model.messages import Claim
from recovery.model.validation import is_text_key
from recovery.repositories.sql.common import among_parameter, is_among
from recovery.repositories.sql.entries import TASK, EntryKind, JournalEntrySql
from recovery.repositories.sql.leases import Leases, fenced, rows_by_id, state_columns, with_time
from recovery.repositories.sql.rows import IdentifiedTaskRow, NamedTaskRow, TaskRow
from recovery.repositories.sql.stopping import StoppingSql
from recovery.repositories.sql.unit import Unit
from recovery.storage import topics
from recovery.storage.schema import Tables

NOT_RESUMABLE: Final = -1
"""The value of the `resumes` column that prevents a task's last claim from being resumed.

It is set when a worker gives up the task, and when the database is restored.
"""
UNKNOWN_TASK: Final = "the task is unknown"


class TaskLeases(Leases[TaskRow, NamedTaskRow]):
    """Locks task rows, and manages their claims and leases."""

    subject = TASK
    claimed_state = states.RUNNING
    open_states = states.TASK_ACTIVE
    state_row = TaskRow
    named_row = NamedTaskRow

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit, unit.settings.tables.tasks)

    def topic_of(self, row: TaskRow) -> str:
        return topics.of_queue(row.queue)

    def lock_claimed(self, claim: Claim) -> NamedTaskRow:
        """Lock and return the task of a claim.

        Raises Fenced if the claim is no longer valid, and InvalidEnvelope if the argument is not a `Claim`.
        """
        return self.lock_valid(checked_claim(claim).task_id, claim)

    def lock_available(self, task_ids: Sequence[str], numbers: Mapping[str, int]) -> dict[str, IdentifiedTaskRow]:
        """Lock the given tasks, skipping any that another transaction has locked. Return the rows by task id."""
        rows: list[IdentifiedTaskRow] = []
        if wanted := [numbers[task_id] for task_id in task_ids if task_id in numbers]:
            lock = _rows_by_number(self.tables, is_one=len(wanted) == 1)
            rows += self.fetch(IdentifiedTaskRow, lock, **among_parameter("numbers", wanted))
        locked = {row.task_id for row in rows}
        # `numbers` caches row numbers by task id. Look a task up by id if its number is missing or stale.
        if others := [task_id for task_id in task_ids if task_id not in locked and is_text_key(task_id)]:
            lock = rows_by_id(self.tables, self.table, is_one=len(others) == 1, skip_locked=True, is_named=False)
            rows += self.fetch(IdentifiedTaskRow, lock, **among_parameter("task_ids", others))
        return {row.task_id: row for row in rows}

    def lock_stopping(self, numbers: Sequence[int]) -> list[IdentifiedTaskRow]:
        """Lock these stopping tasks, skipping any that another transaction has locked."""
        if not numbers:
            return []
        lock = _rows_by_number(self.tables, is_one=len(numbers) == 1)
        rows = self.fetch(IdentifiedTaskRow, lock, **among_parameter("numbers", numbers))
        if len(rows) < len(numbers):
            StoppingSql(self.unit).forget_deleted()
        return rows

    def lock_latest(self, task_ids: Sequence[str]) -> dict[str, NamedTaskRow]:
        """Lock tasks and their retries. Map each task id to its latest retry, or to the task itself if it has none.

        Unknown ids are omitted.
        """
        latest = {}
        next_ids = {task_id: task_id for task_id in task_ids if is_text_key(task_id)}
        while locked := self.lock(next_ids.values()):
            rows = {task_id: locked[next_id] for task_id, next_id in next_ids.items() if next_id in locked}
            latest.update(rows)
            next_ids = {task_id: retry_id(row.sender, row.task_id) for task_id, row in rows.items()}
        return latest

    def resume_row(self, row: TaskRow) -> float:
        """Give a task a new lease and fencing token, and return when the lease ends. The row must be locked."""
        if row.state == states.RUNNING:  # In any other state, the journal already records the end of the lease.
            has_expired = row.has_lease_expired()
            journal = JournalEntrySql(self.unit)
            kind = EntryKind.LEASE_EXPIRED if has_expired else EntryKind.RESUMED
            journal.add(self.subject, [row], states.LEASE_EXPIRED if has_expired else states.RESUMED, kind=kind)
        lease_until = row.now + self.settings.lease_seconds
        running: dict[str, Any] = {"state": states.RUNNING, "claimed_at": row.now, "lease_until": lease_until}
        self.update(self.table, [row], increment=("fence", "resumes"), **running)
        return lease_until


def resume_refusal_reason(row: TaskRow, claim: Claim) -> str | None:
    """Return why a worker may not continue with its claim, such as "the deadline has passed", or None if it may.

    An expired lease alone is not a reason (clause 4.4).
    """
    if row.state not in states.TASK_ACTIVE:
        return f"the task is {row.state}"
    if row.is_late():
        return "the deadline has passed"
    if not row.is_last_attempt(claim):
        if row.state == states.PENDING:
            return "the task was given back"
        return f"{row.owner!r} has since claimed the task"
    return None


def checked_resumable(row: NamedTaskRow | None, claim: Claim) -> NamedTaskRow:
    """Return the task's row, or raise Fenced if the worker has lost the task. An expired lease alone is allowed."""
    if row is None:
        raise fenced(claim, UNKNOWN_TASK, None)
    if reason := resume_refusal_reason(row, claim):
        raise fenced(claim, reason, row)
    return row


@cache
def _rows_by_number(tables: Tables, *, is_one: bool) -> sa.Select[Any]:
    table = tables.tasks
    task_id = sa.select(tables.inbox.c.task_id).where(tables.inbox.c.number == table.c.number).label("task_id")
    rows = sa.select(task_id, *state_columns(table)).where(is_among(table.c.number, "numbers", is_one=is_one))
    return with_time(rows.with_for_update(of=table, key_share=True, skip_locked=True))
