"""Reads and writes the journal, the table that holds the history of tasks and replies.

The row of a task or reply describes only its latest attempt, so the journal records the earlier ones. It also records
actions, such as who cancelled a task. The module `journal` builds the full history from these entries.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.options import EXPIRES_IN
from recovery.repositories.sql.common import Sql, first_by
from recovery.repositories.sql.rows import LeaseRow, NumberedRow, StoredTaskRow, TaskRow
from recovery.storage.backends.sql import is_same
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import Tables

TASK: Final = "task"
REPLY: Final = "reply"
NOTICE: Final = "notice"
CANCEL: Final = "cancel"
RETRY: Final = "retry"
REPLAY: Final = "replay"
RESOLVE: Final = "resolve"
RUN_NOW: Final = "run_now"
"""Subjects of journal entries. Those from `CANCEL` on record who acted, and why."""
APPROVAL: Final = "approval"
"""The subject of an entry that links a task to one of its approval questions. `reason` is the question's task id."""
COMMENT: Final = "comment"
"""The subject of an entry whose `reason` is the comment that a person added when answering a question."""
TRACEBACK: Final = "traceback"
"""The subject of an entry whose `reason` is the traceback of a failed attempt. `fence` is the attempt's first fence."""
CAUSE: Final = "cause"
"""The subject of an entry whose `reason` is the cause that the worker reported for a failed attempt (clause 8.19)."""
WRAPPED_ERROR: Final = "wrapped_error"
"""The subject of an entry whose `reason` is the message of the error that a failure was raised from (clause 8.20)."""
OUTCOME_UNKNOWN: Final = "outcome_unknown"
"""The subject of an entry that marks a call whose failed attempt may have taken effect (clause 11.36)."""
DEADLINE: Final = "deadline"
"""The subject of an entry whose `reason` says whether a task's deadline is the default, or was named (clause 11.38)."""
DEFAULT_DEADLINE: Final = "default"
NAMED_DEADLINE: Final = "named"
ROUNDING_SECONDS: Final = 0.001
BUDGET: Final = "budget"
"""The subject of an entry on a root task that resets the chain's task count.

Counting towards `chain_tasks_max` restarts at the task whose number is stored in `fence`.
"""
DATABASE: Final = "database"
"""The subject of database-wide entries (number 0) that raise the initial fence after a deletion or a restore."""
RESTORE: Final = "restore"
"""The subject of the database-wide entry (number 0) that is written after a backup is restored."""
RETENTION: Final = "retention"
"""The subject of the database-wide entry (number 0) that records a retention period longer than the default."""
UPGRADE: Final = "upgrade"
"""The subject of the database-wide entry (number 0) that is written when the first release's tables are converted."""
DELETED_EARLY: Final = "deleted:"
"""A subject prefix, followed by a queue name, for an entry (number 0) that tracks early deletion in that queue.

`ended_at` is the latest end time of any task that was deleted because of `keep`.
"""
DELIVERED_TO: Final = "delivered:"
"""A subject prefix, followed by a recipient's name, for an entry (number 0) that tracks deliveries to that recipient.

It shows that a reply, since deleted because of `keep`, was delivered no later than `ended_at`.
"""
SUPERSEDED: Final = "superseded"
"""The subject of an entry whose `reason` is the id of the task in favour of which `if_open` dropped this one."""
HOOK: Final = "hook:"
"""A subject prefix, followed by a queue and an `on_abandoned` hook, for the entry of a task that the hook has seen.

In the entry with the number 0, `ended_at` is the time at which the hook was first deployed.
"""
RERUN: Final = "rerun:"
"""A subject prefix, followed by the number of a run within its attempt, for a run that has had a conflict (4.49)."""
RERUNS: Final = "reruns:"
"""A subject prefix, followed by a queue and a function as JSON, for an entry (number 0) that counts such tasks.

`attempt` is their number from `claimed_at` to `ended_at`, and `reason` is the id of the last one.
"""
UNPAUSE: Final = "unpause:"
"""A subject prefix, followed by a queue name, for an entry (number 0) whose `attempt` counts the queue's unpauses."""
UNPAUSED: Final = "unpaused:"
"""A subject prefix, followed by a queue and a tenant or null as JSON, for an entry (number 0) on the last unpause."""


class EntryKind(StrEnum):
    """The ways in which an attempt can end, as recorded in a journal entry."""

    # The kind cannot be derived from the entry's reason, which may be text written by a user.

    FAILED = "failed"
    RELEASED = "released"
    LEASE_EXPIRED = "lease_expired"
    RESUMED = "resumed"
    SUSPENDED = "suspended"
    SLEPT = "slept"
    """A workflow step left the task pending, because the step was a sleep or because all of its calls had ended."""
    CHUNK = "chunk"
    """The function returned `NextChunk`. Only a task's latest entry of this kind is kept."""
    FUNCTION_UNKNOWN = "function_unknown"
    FUNCTION_PAUSED = "function_paused"
    """This kind and `FUNCTION_UNKNOWN` mean that the worker released the task without running it. See `Declined`."""
    CASCADE = "cascade"
    """Marks a cancellation that happened only because the task's caller ended."""
    CONTINUED = "continued"
    """Marks a retry that does not begin from the start."""
    HOLDS_CALLS = "holds_calls"
    """Marks an approval that must be granted before a retried workflow's calls are sent again."""


KIND_BY_REASON: Final = {
    states.RELEASED: EntryKind.RELEASED,
    states.RESTORED: EntryKind.RELEASED,
    states.LEASE_EXPIRED: EntryKind.LEASE_EXPIRED,
    states.DELIVERY_LEASE_EXPIRED: EntryKind.LEASE_EXPIRED,
    states.RESUMED: EntryKind.RESUMED,
}
"""Maps a reason to an `EntryKind`, for the entries that are stored without a kind."""


class EntryRow(NumberedRow):
    """A journal entry without its timestamps and attempt number."""

    subject: str
    fence: int
    owner: str
    kind: str | None
    reason: str


class TimedEntryRow(EntryRow):
    """A journal entry with all of its columns."""

    attempt: int
    claimed_at: float
    ended_at: float


def kind_of(entry: EntryRow) -> str:
    """Return how the attempt in a journal entry ended, such as `failed` or `released`.

    A newer release may have written a value that is not in the `EntryKind` enum.
    """
    return str(entry.kind or KIND_BY_REASON.get(entry.reason, EntryKind.FAILED))


def comment_of(journal: sa.Table, number: sa.ColumnElement[int]) -> sa.ScalarSelect[str]:
    """Build a subquery for the comment that a person wrote when answering a question."""
    return sa.select(journal.c.reason).where(journal.c.number == number, journal.c.subject == COMMENT).scalar_subquery()


class JournalEntrySql(Sql):
    """Adds and reads journal entries."""

    def add(
        self,
        subject: str,
        rows: Sequence[LeaseRow],
        reason: str,
        *,
        ended_at: float | None = None,
        kind: EntryKind = EntryKind.FAILED,
    ) -> None:
        """Record in the journal that an attempt has ended for each of these tasks or replies.

        The attempt's details are copied from `rows`, so pass the rows as they were before it ended.
        """
        self.add_each(subject, [(row, reason, kind) for row in rows], ended_at=ended_at)

    def add_each(
        self, subject: str, ended: Sequence[tuple[LeaseRow, str, EntryKind]], *, ended_at: float | None = None
    ) -> None:
        """Record the end of several attempts in the journal, each with its own reason."""
        attempts = [
            {
                "number": row.number,
                "subject": subject,
                "fence": row.fence,
                "attempt": row.attempts,
                "owner": row.owner,
                "claimed_at": row.claimed_at,
                "ended_at": row.now if ended_at is None else ended_at,
                "reason": reason,
                "kind": kind.value,
            }
            for row, reason, kind in ended
        ]
        self.insert(self.tables.journal, attempts)
        late = (row.number for row, _, _ in ended if isinstance(row, TaskRow) and _began_in_last_week(row))
        self.add_deadline_kinds(dict.fromkeys(late, NAMED_DEADLINE))

    def add_deadline_kinds(self, kinds: Mapping[int, str]) -> None:
        """Record whether each of these tasks has a default or a named deadline, unless that is recorded already."""
        entry = {"subject": DEADLINE, "fence": 0, "attempt": 0, "owner": "", "claimed_at": 0.0, "ended_at": 0.0}
        if entries := [entry | {"number": number, "reason": kind} for number, kind in kinds.items()]:
            insert = self.backend.insert_new(self.tables.journal, "number", "subject", "fence")
            self.backend.insert(self.connection, insert, entries)

    def add_action(self, subject: str, row: LeaseRow, by: str | None, why: str | None) -> None:
        """Record in the journal who acted on a locked task or reply (for example, who cancelled it), and why."""
        self.add_actions(subject, [row], by, why)

    def add_actions(
        self, subject: str, rows: Sequence[LeaseRow], by: str | None, why: str | None, kind: EntryKind | None = None
    ) -> None:
        """Record in the journal who acted on several locked tasks or replies (for example, cancelled them), and why."""
        action = {"subject": subject, "owner": by or "", "reason": why or "", "kind": kind and kind.value}
        entries = [
            dict(action, number=row.number, fence=row.fence, attempt=row.attempts, claimed_at=row.now, ended_at=row.now)
            for row in rows
        ]
        self.insert(self.tables.journal, entries)

    def add_successors(self, successors: Mapping[int, str], now: float) -> None:
        """Record which task replaces each one that `if_open` dropped. `successors` maps task numbers to task ids."""
        entry = {"subject": SUPERSEDED, "fence": 0, "attempt": 0, "owner": "", "claimed_at": now, "ended_at": now}
        entries = [entry | {"number": number, "reason": task_id} for number, task_id in successors.items()]
        self.insert(self.tables.journal, entries)

    def add_failure_details(self, details: Sequence[tuple[TaskRow, str, str]]) -> None:
        """Store tracebacks and failure causes in the journal, under each task's latest attempt.

        Existing entries are not overwritten.
        """
        entries = [
            {"number": row.number, "subject": subject, "fence": row.fence - row.resumes, "attempt": row.attempts}
            | {"owner": row.owner, "claimed_at": row.now, "ended_at": row.now, "reason": text}
            for row, subject, text in details
        ]
        if entries:
            insert = self.backend.insert_new(self.tables.journal, "number", "subject", "fence")
            self.backend.insert(self.connection, insert, entries)

    def reset_chain_limits(self, retries: Iterable[StoredTaskRow]) -> None:
        """Let these retries create child tasks, even if their request had reached its size limit.

        The count towards that limit, `chain_tasks_max`, starts over.
        """
        unused = {"attempt": 0, "owner": "", "reason": ""}
        entries = [
            {"number": row.root, "subject": BUDGET, "fence": row.number, "claimed_at": row.now, "ended_at": row.now}
            for row in retries
        ]
        self.insert(self.tables.journal, [entry | unused for entry in entries])

    def was_upgraded_within(self, seconds: float) -> bool:
        """Return whether the database was upgraded from this library's first release within the last `seconds`.

        Old tasks are not deleted until a full retention period has passed since that upgrade.
        """
        journal = self.tables.journal
        upgrade = (journal.c.number == 0, journal.c.subject == UPGRADE, journal.c.ended_at > NOW_ONCE - seconds)
        return bool(self.execute(sa.select(sa.exists().where(*upgrade))).scalar())

    def last_restore(self) -> int | None:
        """Return a number that increases each time the database is restored from a backup, or None if it never was."""
        journal = self.tables.journal
        fences = sa.select(sa.func.max(journal.c.fence)).where(journal.c.number == 0, journal.c.subject == RESTORE)
        fence: int | None = self.connection.execute(fences).scalar()
        return fence

    def of_message(self, number: int) -> list[TimedEntryRow]:
        """Return all journal entries for a task and for the delivery of its reply, oldest first."""
        journal = self.tables.journal
        order = (journal.c.claimed_at, journal.c.fence, journal.c.subject)
        attempts = sa.select(journal).where(journal.c.number == number).order_by(*order)
        return self.fetch(TimedEntryRow, attempts)


def _began_in_last_week(row: TaskRow) -> bool:
    """Return whether a task with more than the default time was claimed as late as a delayed one with the default."""
    due_at = row.deadline - EXPIRES_IN
    return (
        row.caller is None and row.available_at + ROUNDING_SECONDS < due_at <= (row.claimed_at or 0) + ROUNDING_SECONDS
    )


def first_claimed_at(tables: Tables) -> sa.ScalarSelect[Any]:
    """Build a subquery for when a task was first claimed, according to the journal.

    It is NULL for a task that never had to run again, because the journal records only earlier runs.
    """
    journal = tables.journal
    runs = sa.select(journal.c.claimed_at).where(journal.c.number == tables.tasks.c.number, journal.c.subject == TASK)
    return first_by(runs.correlate(tables.tasks), journal.c.fence).scalar_subquery()


def last_failed_at(tables: Tables, *, is_first_attempt: bool = False) -> sa.ColumnElement[Any]:
    """Build an expression for when an open task's last failed attempt began. Later releases of the task do not count.

    With `is_first_attempt`, it is the time at which the task's current series of failures began.
    """
    journal = tables.journal
    failures = sa.select(sa.func.max(journal.c.claimed_at)).where(is_failed_attempt(tables)).correlate(tables.tasks)
    if is_first_attempt:
        failures = failures.where(journal.c.attempt == 1)
    return sa.func.coalesce(failures.scalar_subquery(), tables.tasks.c.claimed_at)


def is_failed_attempt(tables: Tables) -> sa.ColumnElement[bool]:
    """Build the condition that a journal entry records a task's failed attempt. A final failure has no entry."""
    journal = tables.journal
    has_failed = (journal.c.kind == EntryKind.FAILED.value) | (journal.c.kind == EntryKind.LEASE_EXPIRED.value)
    return is_same(journal.c.number, tables.tasks.c.number) & (journal.c.subject == TASK) & has_failed


def longest_earlier_run(
    tables: Tables, kinds: Sequence[EntryKind] = (EntryKind.SUSPENDED, EntryKind.SLEPT, EntryKind.CHUNK)
) -> sa.ScalarSelect[Any]:
    """Build a subquery for the duration of a task's longest earlier run, in seconds.

    A run lasts from a claim until a workflow next waits or sleeps, or a chunk is stored.
    """
    journal = tables.journal
    is_wait = sa.or_(*(journal.c.kind == kind.value for kind in kinds))
    longest = sa.select(sa.func.max(journal.c.ended_at - journal.c.claimed_at))
    return longest.where(
        journal.c.number == tables.tasks.c.number, journal.c.subject == TASK, is_wait
    ).scalar_subquery()


def of_last_attempt(tables: Tables, column: str) -> sa.ScalarSelect[str]:
    """Build a subquery for one column of the journal entry about a pending task's last attempt."""
    tasks = tables.tasks
    journal = tables.journal
    is_last = (journal.c.number == tasks.c.number, journal.c.subject == TASK, journal.c.fence == tasks.c.fence)
    return sa.select(journal.c[column]).where(*is_last).limit(1).scalar_subquery()
