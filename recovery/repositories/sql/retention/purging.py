"""Deletes old tasks and receipts, and invalidates existing claims after the database is restored from a backup."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery.model import states
from recovery.repositories.sql.common import Sql, among_parameter, is_among, joined_by_number
from recovery.repositories.sql.entries import DATABASE, RESTORE, RETENTION, JournalEntrySql
from recovery.repositories.sql.large_values import ExcerptSql, or_excerpt
from recovery.repositories.sql.locking import NOT_RESUMABLE, TaskLeases
from recovery.repositories.sql.retention.deleted_runs import DeletedRunSql
from recovery.repositories.sql.retention.early_deletion import EarlyDeletionRow, EarlyDeletionSql, Position
from recovery.repositories.sql.retention.sending_requests import SendingRequestSql
from recovery.repositories.sql.rows import NumberedRow
from recovery.repositories.sql.stopping import StoppingSql
from recovery.repositories.sql.tasks.finishing import EndingSql
from recovery.storage.backends.sql import unindexed_number
from recovery.storage.clock import NOW, NOW_ONCE
from recovery.storage.schema import Tables, first_fence, in_state, is_running
from recovery.storage.settings import WEEK_SECONDS

DELETED_MAX: Final = 1_000
"""The maximum number of old tasks that one transaction deletes."""
RECEIPTS_MAX: Final = 1_000


class ChainRow(NumberedRow):
    """The columns that determine whether a task is old enough to be deleted."""

    task_id: str
    state: str
    ended_at: float | None
    fence: int
    is_being_delivered: bool | None


class ReceivedRow(ChainRow):
    """A task that was read while scanning for old tasks to delete."""

    root: int | None
    received_at: float
    now: float


class PurgeResult(NamedTuple):
    """The result of deleting one batch of old tasks."""

    # The task number after which the next transaction continues, or None if the purge is complete.
    after: int | None
    deleted: int = 0
    late_seconds: float = 0.0
    """How far the purge is behind: the time since the last of these tasks became old enough to delete."""
    has_rival: bool = False
    """Whether a concurrent process deleted some of the selected tasks first."""


class RetentionSql(Sql):
    """Deletes old receipts, and old tasks together with all of their related rows."""

    def record_retention(self) -> None:
        """Record this process's retention period, for the processes that have only the default."""
        journal = self.tables.journal
        values = {"reason": str(self.settings.retention_seconds), "claimed_at": NOW, "ended_at": NOW}
        update = sa.update(journal).where(journal.c.number == 0, journal.c.subject == RETENTION).values(values)
        if not self.execute(update).rowcount:
            entry = {"number": 0, "subject": RETENTION, "fence": 0, "attempt": 0, "owner": ""}
            self.execute(self.backend.insert_new(journal, "number", "subject", "fence").values(entry | values))

    def recorded_retention(self) -> float | None:
        """Return the retention period that a process has recorded within the last week, if any."""
        journal = self.tables.journal
        recorded = sa.select(journal.c.reason).where(journal.c.number == 0, journal.c.subject == RETENTION)
        seconds = self.execute(recorded.where(journal.c.ended_at > NOW_ONCE - WEEK_SECONDS)).scalar()
        return None if seconds is None else float(seconds)

    def delete_after(self, number: int) -> PurgeResult:
        """Delete up to 1,000 old tasks, or fewer if they are large, scanning from just after the given task number.

        A root task is deleted together with its descendants and retries.
        """
        if number == 0:
            ExcerptSql(self.unit).delete_stale()
        if JournalEntrySql(self.unit).was_upgraded_within(self.settings.retention_seconds):
            return PurgeResult(None)
        page = self.fetch(ReceivedRow, _tasks_after(self.tables), after=number, limit=DELETED_MAX)
        now = page[0].now if page else 0.0
        until = now - self.settings.retention_seconds
        old = [row for row in page if row.received_at <= until]
        roots = [row for row in old if row.root is None and row.ended_at is not None and row.ended_at <= until]
        roots = [row for row in roots if not row.is_being_delivered]
        needed = SendingRequestSql(self.unit).needed([row.number for row in roots])
        roots = [row for row in roots if row.number not in needed]
        # Lock the roots that could still be retried, to prevent a concurrent retry.
        TaskLeases(self.unit).lock(row.task_id for row in roots if row.state != states.DONE)
        with_chain = self._roots_with_chain(roots)
        rows: list[ChainRow] = []
        # Stop at a task that is too young, because all later tasks are younger still. The exception is a time in the
        # future: it came from a clock that was ahead, and old tasks can follow it.
        after = page[-1].number if len(page) == DELETED_MAX and not until < page[-1].received_at <= now else None
        for root in roots:
            chain = self._old_chain(root, until) if root.number in with_chain else [root]
            free_count = DELETED_MAX - len(rows)
            # If the chain does not fit into this batch, its root is deleted last, in a later batch.
            rows += chain[::-1][:free_count]
            if len(chain) > free_count:
                after = root.number - 1
                break
        if not rows:
            return PurgeResult(after)
        if (count := ExcerptSql(self.unit).count_in_batch([row.number for row in rows])) < len(rows):
            rows = rows[:count]
            after = number
        deleted = self._delete(rows)
        late_seconds = until - max(row.ended_at or 0.0 for row in rows)
        return PurgeResult(after, deleted, late_seconds, has_rival=deleted < len(rows))

    def delete_early(self, after: Position) -> tuple[int, Position | None]:
        """Delete the next batch of tasks whose `keep` period has expired.

        Return how many tasks were deleted, and the cursor for the next batch (None after the last batch).
        """
        rows, following = EarlyDeletionSql(self.unit).find_due(after)
        if not rows:
            return 0, following
        if (count := ExcerptSql(self.unit).count_in_batch([row.number for row in rows])) < len(rows):
            rows = rows[:count]
            following = after
        deleted = self._delete(rows)
        # Do this last: all deleting processes share these rows, so locking them earlier could deadlock.
        DeletedRunSql(self.unit).add([row for row in rows if not row.is_part_of_caller()])
        return deleted, following

    def _roots_with_chain(self, roots: Sequence[ChainRow]) -> set[int]:
        """Return the numbers of the root tasks that have a child or a retry."""
        if not roots:
            return set()
        numbers = among_parameter("numbers", [row.number for row in roots])
        return set(self.execute(_roots_among(self.tables.inbox, is_one=len(roots) == 1), **numbers).scalars())

    def _old_chain(self, first: ChainRow, until: float) -> list[ChainRow]:
        """Return all tasks of a request if it is old enough to delete, or else `[]`. All must have ended by `until`."""
        chain = [first, *self.fetch(ChainRow, _chain(self.tables), root=first.number)]
        retryable = [row.task_id for row in chain[1:] if row.state != states.DONE]
        # The lock prevents new retries. Read the chain again to see any that were created before it.
        if TaskLeases(self.unit).lock(retryable):
            chain = [first, *self.fetch(ChainRow, _chain(self.tables), root=first.number)]
        is_old = all(row.ended_at is not None and row.ended_at <= until for row in chain)
        return chain if is_old and not any(row.is_being_delivered for row in chain) else []

    def _delete(self, rows: Sequence[ChainRow | EarlyDeletionRow]) -> int:
        """Delete tasks with their messages, replies and other related rows, and return how many were deleted."""
        is_one = len(rows) == 1
        numbers = among_parameter("numbers", [row.number for row in rows])
        outbox = self.tables.outbox
        fences = sa.select(sa.func.max(outbox.c.fence)).where(is_among(outbox.c.number, "numbers", is_one=is_one))
        # Raise the initial fence for new tasks to the highest deleted fence, so that fences are never reused.
        self.raise_first_fence(max(self.execute(fences, **numbers).scalar() or 0, *(row.fence for row in rows)))
        details = (
            self.tables.journal,
            self.tables.checkpoints,
            self.tables.webhook_digests,
            self.tables.steps,
            self.tables.event_waits,
            self.tables.logs,
            self.tables.costs,
            self.tables.notices,
            self.tables.deletions,
            self.tables.excerpts,
        )
        for table in (*details, outbox, self.tables.tasks):
            self.execute(_delete(table, is_one=is_one), **numbers)
        return self.execute(_delete(self.tables.inbox, is_one=is_one), **numbers).rowcount

    def raise_first_fence(self, fence: int, subject: str = DATABASE) -> None:
        """Ensure that tasks created from now on get fencing tokens greater than `fence`.

        This keeps an old claim from becoming valid again after its task was deleted or a backup was restored.
        """
        journal = self.tables.journal
        if fence <= self.execute(sa.select(first_fence(journal))).scalar_one():
            return
        entry = {"number": 0, "subject": subject, "fence": fence, "attempt": 0, "owner": "", "reason": ""}
        insert = self.backend.insert_new(journal, "number", "subject", "fence")
        self.execute(insert.values(entry | {"claimed_at": NOW, "ended_at": NOW}))
        # Delete the lower entries, because every send reads them and only the highest matters.
        of_deletions = (journal.c.number == 0, journal.c.subject == DATABASE)
        lower = sa.select(journal.c.fence).where(*of_deletions, journal.c.fence < fence).correlate(None)
        is_lower = journal.c.fence.in_(lower.with_for_update(skip_locked=True))
        self.execute(sa.delete(journal).where(*of_deletions, is_lower))

    def delete_receipts_after(self, reply_id: str) -> str | None:
        """Delete up to 1,000 old receipts, starting after `reply_id`. Return the last deleted id, or None.

        A receipt lets a receiver recognize a duplicate reply. Replies can be resent throughout the retention period, so
        receipts are kept twice as long.
        """
        if JournalEntrySql(self.unit).was_upgraded_within(2 * self.settings.retention_seconds):
            return None
        receipts = self.tables.receipts
        is_old = receipts.c.received_at <= NOW_ONCE - 2 * self.settings.retention_seconds
        page = sa.select(receipts.c.reply_id).where(receipts.c.reply_id > reply_id, is_old)
        ids = self.execute(page.order_by(receipts.c.reply_id).limit(RECEIPTS_MAX)).scalars().all()
        if not ids:
            return None
        among = is_among(receipts.c.reply_id, "ids", is_one=len(ids) == 1)
        # Check the age again, because another consumer may have accepted one of the ids meanwhile.
        self.execute(sa.delete(receipts).where(among, is_old), **among_parameter("ids", ids))
        return str(ids[-1])

    def end_claims(self) -> None:
        """Invalidate all claims on tasks and replies, after the database was restored from a backup (clause 8.11)."""
        now: float = self.execute(sa.select(NOW)).scalar_one()
        # Fences issued after the backup are unknown. The time in milliseconds exceeds all of them, because no task is
        # claimed 1,000 times a second.
        fence = max(int(now * 1_000), self.execute(sa.select(first_fence(self.tables.journal))).scalar_one() + 1)
        self.raise_first_fence(fence, RESTORE)
        new: dict[str, Any] = {"fence": fence, "owner": None, "claimed_at": None}
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        running = sa.select(inbox.c.task_id).join(tasks, tasks.c.number == inbox.c.number)
        endings = EndingSql(self.unit)
        rows = endings.leases.lock(self.execute(running.where(is_running(tasks))).scalars().all()).values()
        endings.end_attempts([endings.after_release(row, states.RESTORED) for row in rows])
        StoppingSql(self.unit).expire_all()
        unclaimed = in_state(tasks, states.PENDING, *states.TASK_PARKED)
        self.execute(sa.update(tasks).where(unclaimed).values(**new, resumes=NOT_RESUMABLE))
        for table in (self.tables.outbox, self.tables.notices):
            sending = sa.update(table).where(in_state(table, states.SENDING))
            self.execute(sending.values(state=states.PENDING, lease_until=None, attempts=table.c.attempts - 1))
            self.execute(sa.update(table).where(in_state(table, states.PENDING, states.DEAD)).values(**new))


@cache
def _tasks_after(tables: Tables) -> sa.Select[*tuple[Any, ...]]:
    """Build the query for the next page of tasks after a given task number, oldest first."""
    tasks = tables.tasks
    inbox = tables.inbox
    columns = (tasks.c.number, tasks.c.state, tasks.c.received_at, tasks.c.ended_at, tasks.c.fence)
    rows = sa.select(*columns, inbox.c.task_id, or_excerpt(tables, inbox.c.root).label("root"), NOW.label("now"))
    rows = rows.add_columns(_is_being_delivered(tables)).select_from(joined_by_number(tasks, inbox))
    rows = rows.where(tasks.c.number > sa.bindparam("after", type_=sa.BigInteger)).order_by(tasks.c.number)
    return rows.limit(sa.bindparam("limit", type_=sa.Integer))


@cache
def _chain(tables: Tables) -> sa.Select[Any]:
    """Build the query for all descendants and retries of a root task."""
    tasks = tables.tasks
    inbox = tables.inbox
    rows = sa.select(tasks.c.number, tasks.c.state, tasks.c.ended_at, tasks.c.fence, inbox.c.task_id)
    rows = rows.add_columns(_is_being_delivered(tables)).select_from(joined_by_number(inbox, tasks))
    return rows.where(inbox.c.root == sa.bindparam("root", type_=sa.BigInteger)).order_by(
        unindexed_number(inbox.c.number)
    )


def _is_being_delivered(tables: Tables) -> sa.Label[bool]:
    """Build the column that says whether a dispatcher has tried a task's reply, which is neither delivered nor dead."""
    outbox = tables.outbox
    was_tried = outbox.c.claimed_at.is_not(None) | outbox.c.last_error.is_not(None)  # A restore clears `claimed_at`.
    reply = sa.select(was_tried & outbox.c.ended_at.is_(None)).where(outbox.c.number == tables.tasks.c.number)
    return reply.label("is_being_delivered")


@cache
def _roots_among(inbox: sa.Table, *, is_one: bool) -> sa.Select[Any]:
    return sa.select(inbox.c.root).where(is_among(inbox.c.root, "numbers", is_one=is_one), inbox.c.root.is_not(None))


@cache
def _delete(table: sa.Table, *, is_one: bool) -> sa.Delete:
    return sa.delete(table).where(is_among(table.c.number, "numbers", is_one=is_one))
