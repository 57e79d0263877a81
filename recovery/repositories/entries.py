"""The entries of the journal: attempts that ended without ending their task or delivery.

It also has who cancelled or retried a task, or delivered a reply again. The row of a task or reply has only its last
claim; `journal` puts both together.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Final

import sqlalchemy as sa

from recovery.model import states
from recovery.repositories.base import Repository
from recovery.repositories.rows import LeaseRow, NumberedRow, StoredTaskRow, TaskRow
from recovery.storage.clock import NOW_ONCE

TASK: Final = "task"
REPLY: Final = "reply"
NOTICE: Final = "notice"
CANCEL: Final = "cancel"
RETRY: Final = "retry"
REPLAY: Final = "replay"
RESOLVE: Final = "resolve"
"""Subjects of entries. The last four say who has done this, and why."""
APPROVAL: Final = "approval"
"""An entry of a task for each question that has asked for its approval."""
COMMENT: Final = "comment"
"""An entry of a question: `reason` is what the person wrote beside the answer."""
TRACEBACK: Final = "traceback"
"""An entry of a task: `reason` is where the handler was when the attempt that began with `fence` failed."""
CAUSE: Final = "cause"
"""An entry of a task: `reason` is the cause that the worker has named for a failed attempt (clause 8.19)."""
BUDGET: Final = "budget"
"""An entry of a root: the budget of its chain begins again at the task whose number is in `fence`."""
DATABASE: Final = "database"
"""The subject of entries with the number 0: tasks were deleted, or a copy was restored."""
RESTORE: Final = "restore"
"""The subject of another such entry, which only a restore makes."""
UPGRADE: Final = "upgrade"
"""The subject of one more such entry: the tables of release 905cba8 were converted."""
DELETED_EARLY: Final = "deleted:"
"""With a queue's name appended, the subject of an entry with the number 0: `keep` has deleted up to `ended_at`."""
DELIVERED_TO: Final = "delivered:"
"""The same with a recipient's name: `keep` has deleted a reply that was delivered to it by `ended_at`."""
UNPAUSE: Final = "unpause:"
"""With a queue's name appended, the subject of an entry with the number 0 whose `attempt` counts its unpauses."""


class Kind(StrEnum):
    """How an attempt ended. Its reason cannot say that, because users write reasons too."""

    FAILED = "failed"
    RELEASED = "released"
    LEASE_EXPIRED = "lease_expired"
    RESUMED = "resumed"
    SUSPENDED = "suspended"
    SLEPT = "slept"
    """A step has left the task pending: a sleep, or calls that had all ended."""
    FUNCTION_UNKNOWN = "function_unknown"
    FUNCTION_PAUSED = "function_paused"
    """These two are released without having run: see `Declined`."""
    CASCADE = "cascade"
    """Of a cancellation: it only follows from the end of the task's caller."""
    HOLDS_CALLS = "holds_calls"
    """Of an approval: the calls of a retry are sent again only after its yes."""


KIND_BY_REASON: Final = {
    states.RELEASED: Kind.RELEASED,
    states.RESTORED: Kind.RELEASED,
    states.LEASE_EXPIRED: Kind.LEASE_EXPIRED,
    states.DELIVERY_LEASE_EXPIRED: Kind.LEASE_EXPIRED,
    states.RESUMED: Kind.RESUMED,
}
"""Only for entries without a kind, as release 2c0ea14 writes them."""


class EntryRow(NumberedRow):
    """What an entry says."""

    subject: str
    fence: int
    owner: str
    kind: str | None
    reason: str


class TimedEntryRow(EntryRow):
    """A whole entry."""

    attempt: int
    claimed_at: float
    ended_at: float


def kind_of(entry: EntryRow) -> str:
    """Return how the attempt of an entry ended. A newer release may have written a kind that is not in `Kind`."""
    return str(entry.kind or KIND_BY_REASON.get(entry.reason, Kind.FAILED))


def comment_of(journal: sa.Table, number: sa.ColumnElement[int]) -> sa.ScalarSelect[str]:
    """The comment on the answer to the question with this number."""
    return sa.select(journal.c.reason).where(journal.c.number == number, journal.c.subject == COMMENT).scalar_subquery()


class JournalEntryRepository(Repository):
    """Adds and reads the entries of the journal."""

    def add(
        self,
        subject: str,
        rows: Sequence[LeaseRow],
        reason: str,
        *,
        ended_at: float | None = None,
        kind: Kind = Kind.FAILED,
    ) -> None:
        """Note that the last attempt of each row ended, by default now. The rows are as they were before."""
        self.add_each(subject, [(row, reason, kind) for row in rows], ended_at=ended_at)

    def add_each(
        self, subject: str, ended: Sequence[tuple[LeaseRow, str, Kind]], *, ended_at: float | None = None
    ) -> None:
        """The same with a reason and a kind for each row."""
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

    def add_action(self, subject: str, row: LeaseRow, by: str | None, why: str | None) -> None:
        """Note who has done this with a locked row. `owner` is empty if nobody is named."""
        self.add_actions(subject, [row], by, why)

    def add_actions(
        self, subject: str, rows: Sequence[LeaseRow], by: str | None, why: str | None, kind: Kind | None = None
    ) -> None:
        """The same for many rows."""
        action = {"subject": subject, "owner": by or "", "reason": why or "", "kind": kind and kind.value}
        entries = [
            dict(action, number=row.number, fence=row.fence, attempt=row.attempts, claimed_at=row.now, ended_at=row.now)
            for row in rows
        ]
        self.insert(self.tables.journal, entries)

    def add_failure_details(self, details: Sequence[tuple[TaskRow, str, str]]) -> None:
        """Store a subject and its text for the last attempt of each row, unless that attempt already has it."""
        entries = [
            {"number": row.number, "subject": subject, "fence": row.fence - row.resumes, "attempt": row.attempts}
            | {"owner": row.owner, "claimed_at": row.now, "ended_at": row.now, "reason": text}
            for row, subject, text in details
        ]
        if entries:
            insert = self.backend.insert_new(self.tables.journal, "number", "subject", "fence")
            self.backend.insert(self.connection, insert, entries)

    def add_budgets(self, retries: Iterable[StoredTaskRow]) -> None:
        """Let the budget of each chain begin again at a retry, given as its stored row."""
        unused = {"attempt": 0, "owner": "", "reason": ""}
        entries = [
            {"number": row.root, "subject": BUDGET, "fence": row.number, "claimed_at": row.now, "ended_at": row.now}
            for row in retries
        ]
        self.insert(self.tables.journal, [entry | unused for entry in entries])

    def is_retained(self, seconds: float) -> bool:
        """Whether all rows count as younger than this. The age of those of release 905cba8 begins at the upgrade."""
        journal = self.tables.journal
        upgrade = (journal.c.number == 0, journal.c.subject == UPGRADE, journal.c.ended_at > NOW_ONCE - seconds)
        return bool(self.execute(sa.select(sa.exists().where(*upgrade))).scalar())

    def last_restore(self) -> int | None:
        """Return the first fence after the last restore, if there was one. No other copy of the database has it."""
        journal = self.tables.journal
        fences = sa.select(sa.func.max(journal.c.fence)).where(journal.c.number == 0, journal.c.subject == RESTORE)
        fence: int | None = self.connection.execute(fences).scalar()
        return fence

    def of_message(self, number: int) -> list[TimedEntryRow]:
        """Return the attempts at a task and at its delivery, oldest first."""
        journal = self.tables.journal
        order = (journal.c.claimed_at, journal.c.fence, journal.c.subject)
        attempts = sa.select(journal).where(journal.c.number == number).order_by(*order)
        return self.fetch(TimedEntryRow, attempts)
