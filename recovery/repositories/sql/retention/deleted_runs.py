"""Statistics about successful tasks that were deleted early because of their `keep` option (clause 8.22).

Health warnings, such as that a queue has a backlog, depend on how long its past tasks waited and ran. These statistics
preserve that information after the tasks are gone.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from statistics import median
from typing import Any, Final, Protocol

import sqlalchemy as sa

from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import DELETED_EARLY, DELIVERED_TO
from recovery.storage.clock import NOW

MINUTE: Final = 60
DETAIL_SECONDS: Final = 86_400
LONG_SECONDS: Final = 360
"""After a day, only the summaries with a run or a wait this long are kept. Warnings about nightly work need them."""
DROPPED: Final = "recovery:dropped"
FIRST_WAIT: Final = "recovery:first wait"
"""Values of the column `function` for rows that count only waits.

They are for tasks that never started, and for the first wait of tasks that ran several times.
"""


class DeletedTask(Protocol):
    """The fields that the statistics need from a task that is being deleted."""

    number: int
    queue: str
    function: str | None
    waiting_since: float
    received_at: float
    first_claimed_at: float | None
    longest_earlier_run: float | None
    claimed_at: float | None
    ended_at: float | None
    recipient: str | None


class DeletedRunSql(Sql):
    """Keeps per-minute statistics about the tasks that were deleted because of the `keep` option."""

    def add(self, tasks: Sequence[DeletedTask]) -> None:
        """Add tasks to the per-minute statistics about deleted tasks."""
        now = float(self.execute(sa.select(NOW)).scalar_one())
        runs = defaultdict[tuple[str, str, float, int], list[float]](list)
        latest = defaultdict[str, float](float)
        for task in tasks:
            ended_at = task.ended_at or now
            latest[DELETED_EARLY + task.queue] = max(latest[DELETED_EARLY + task.queue], ended_at)
            if task.recipient is not None:
                latest[DELIVERED_TO + task.recipient] = now
            if task.claimed_at is not None:
                run_seconds = max(ended_at - task.claimed_at, task.longest_earlier_run or 0.0)
                runs[task.queue, task.function or "", *_wait(task.waiting_since, task.claimed_at)].append(run_seconds)
            elif ended_at >= task.waiting_since:
                runs[task.queue, DROPPED, *_wait(task.waiting_since, ended_at)].append(0.0)
            if task.first_claimed_at is not None and task.waiting_since > task.received_at:
                runs[task.queue, FIRST_WAIT, *_wait(task.received_at, task.first_claimed_at)].append(0.0)
        for subject in sorted(latest):
            self._advance_timestamp(subject, latest[subject])
        table = self.tables.deleted_runs
        rows = [
            {
                "queue": queue,
                "minute_at": minute_at,
                "function": function,
                "wait_minutes": wait_minutes,
                "number": tasks[0].number,
                "run_count": len(seconds),
                "median_seconds": median(seconds),
                "longest_seconds": max(seconds),
            }
            for (queue, function, minute_at, wait_minutes), seconds in runs.items()
        ]
        if rows:
            self.backend.insert(self.connection, self.backend.insert_new(table, *table.primary_key.c.keys()), rows)

    def forget_old(self) -> None:
        """Delete old statistics about deleted tasks."""
        now = self.execute(sa.select(NOW)).scalar_one()
        table = self.tables.deleted_runs
        is_short = (table.c.longest_seconds < LONG_SECONDS) & (table.c.wait_minutes < LONG_SECONDS // MINUTE)
        is_detail = (table.c.minute_at < now - DETAIL_SECONDS) & is_short
        self.execute(sa.delete(table).where(is_detail | (table.c.minute_at < now - self.settings.retention_seconds)))

    def _advance_timestamp(self, subject: str, at: float) -> None:
        journal = self.tables.journal
        key = {"number": 0, "subject": subject, "fence": 0}
        entry = {"attempt": 0, "owner": "", "reason": "", "claimed_at": at, "ended_at": at}
        self.execute(self.backend.insert_new(journal, *key).values(**key, **entry))
        self.execute(sa.update(journal).filter_by(**key).where(journal.c.ended_at < at).values(ended_at=at))

    def deleted_until(self) -> dict[str, float]:
        """Return, for each queue, the time up to which its history has gaps because tasks were deleted early."""
        return self._timestamps(DELETED_EARLY)

    def delivered_at(self) -> dict[str, float]:
        """Return roughly when each recipient last received a reply that has since been deleted early.

        Without this, a recipient whose replies are all deleted would seem never to collect any.
        """
        return self._timestamps(DELIVERED_TO)

    def _timestamps(self, prefix: str) -> dict[str, float]:
        journal = self.tables.journal
        after_prefix = prefix.replace(":", ";")  # A range condition uses the index, whereas LIKE might not.
        is_entry = (journal.c.number == 0, journal.c.subject > prefix, journal.c.subject < after_prefix)
        rows: Any = self.execute(sa.select(journal.c.subject, journal.c.ended_at).where(*is_entry))
        return {subject.removeprefix(prefix): at for subject, at in rows}

    def minutes(self, queues: Sequence[str], since: float = 0.0) -> Sequence[Any]:
        """Return the count and run times of deleted tasks, with one row per queue, task function and minute."""
        table = self.tables.deleted_runs
        key = (table.c.queue, table.c.minute_at, table.c.function)
        rows = sa.select(
            table.c.queue,
            table.c.minute_at,
            sa.func.nullif(table.c.function, sa.literal_column("''")).label("function"),
            sa.func.sum(table.c.run_count).label("run_count"),
            (sa.func.sum(table.c.median_seconds * table.c.run_count) / sa.func.sum(table.c.run_count)).label(
                "median_seconds"
            ),
            sa.func.max(table.c.longest_seconds).label("longest_seconds"),
        )
        rows = rows.where(table.c.function.not_in([DROPPED, FIRST_WAIT]))
        return self.execute(rows.where(table.c.queue.in_(queues), table.c.minute_at >= since).group_by(*key)).all()

    def waits(self, queue: str, since: float) -> Sequence[Any]:
        """Return a histogram of how long a queue's deleted tasks waited for a worker.

        Each row says that `run_count` tasks started in the minute `minute_at`, after waiting `wait_minutes`.
        """
        table = self.tables.deleted_runs
        key = (table.c.minute_at, table.c.wait_minutes, table.c.function)
        rows = sa.select(*key, sa.func.sum(table.c.run_count).label("run_count"))
        return self.execute(rows.where(table.c.queue == queue, table.c.minute_at >= since).group_by(*key)).all()


def _wait(began_at: float, ended_at: float) -> tuple[float, int]:
    """Return the histogram bucket of a wait: the minute in which the wait ended, and its length in minutes."""
    return ended_at // MINUTE * MINUTE, max(0, int(ended_at // MINUTE - began_at // MINUTE))
