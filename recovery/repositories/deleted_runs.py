"""What the warnings still need to know about the tasks that `keep` has deleted (clause 8.22)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final, Protocol

import sqlalchemy as sa

from recovery.repositories.base import Repository
from recovery.repositories.entries import DELETED_EARLY, DELIVERED_TO
from recovery.storage.clock import NOW

MINUTE: Final = 60
DETAIL_SECONDS: Final = 86_400
LONG_RUN_SECONDS: Final = 360
"""After a day, only minutes with so long a run stay. They tell how long a nightly function usually takes."""


class DeletedTask(Protocol):
    """The columns of a deleted task that are summed up."""

    number: int
    queue: str
    function: str | None
    claimed_at: float | None
    ended_at: float | None
    recipient: str | None


class DeletedRunRepository(Repository):
    """Sums up deleted tasks by function and by the minute in which they started."""

    def add(self, tasks: Sequence[DeletedTask]) -> None:
        """Record tasks that are being deleted."""
        now = float(self.execute(sa.select(NOW)).scalar_one())
        runs = defaultdict[tuple[str, str, float], list[float]](list)
        latest = defaultdict[str, float](float)
        for task in tasks:
            ended_at = task.ended_at or now
            latest[DELETED_EARLY + task.queue] = max(latest[DELETED_EARLY + task.queue], ended_at)
            if task.recipient is not None:
                latest[DELIVERED_TO + task.recipient] = now
            if task.claimed_at is not None:
                minute_at = task.claimed_at // MINUTE * MINUTE
                runs[task.queue, task.function or "", minute_at].append(ended_at - task.claimed_at)
        for subject in sorted(latest):
            self._raise_time(subject, latest[subject])
        table = self.tables.deleted_runs
        rows = [
            {"queue": queue, "minute_at": minute_at, "function": function, "number": tasks[0].number}
            | {"run_count": len(seconds), "longest_seconds": max(seconds)}
            for (queue, function, minute_at), seconds in runs.items()
        ]
        if rows:
            self.backend.insert(self.connection, self.backend.insert_new(table, *table.primary_key.c.keys()), rows)

    def forget_old(self) -> None:
        """Delete the records that no warning needs any more."""
        now = self.execute(sa.select(NOW)).scalar_one()
        table = self.tables.deleted_runs
        is_detail = (table.c.minute_at < now - DETAIL_SECONDS) & (table.c.longest_seconds < LONG_RUN_SECONDS)
        self.execute(sa.delete(table).where(is_detail | (table.c.minute_at < now - self.settings.retention_seconds)))

    def _raise_time(self, subject: str, at: float) -> None:
        journal = self.tables.journal
        key = {"number": 0, "subject": subject, "fence": 0}
        entry = {"attempt": 0, "owner": "", "reason": "", "claimed_at": at, "ended_at": at}
        self.execute(self.backend.insert_new(journal, *key).values(**key, **entry))
        self.execute(sa.update(journal).filter_by(**key).where(journal.c.ended_at < at).values(ended_at=at))

    def deleted_until(self) -> dict[str, float]:
        """Return, for each queue that has had tasks deleted, when the last of them had ended."""
        return self._times(DELETED_EARLY)

    def delivered_at(self) -> dict[str, float]:
        """Return, for each recipient, about when it last got the reply of a task that is now deleted."""
        return self._times(DELIVERED_TO)

    def _times(self, prefix: str) -> dict[str, float]:
        journal = self.tables.journal
        after_prefix = prefix.replace(":", ";")  # A range uses the index, which LIKE may not.
        is_entry = (journal.c.number == 0, journal.c.subject > prefix, journal.c.subject < after_prefix)
        rows: Any = self.execute(sa.select(journal.c.subject, journal.c.ended_at).where(*is_entry))
        return {subject.removeprefix(prefix): at for subject, at in rows}

    def minutes(self, queues: Sequence[str], since: float = 0.0) -> Sequence[Any]:
        """Return rows of `queue`, `function`, `minute_at`, `run_count` and `longest_seconds`."""
        table = self.tables.deleted_runs
        key = (table.c.queue, table.c.minute_at, table.c.function)
        rows = sa.select(
            table.c.queue,
            table.c.minute_at,
            sa.func.nullif(table.c.function, sa.literal_column("''")).label("function"),
            sa.func.sum(table.c.run_count).label("run_count"),
            sa.func.max(table.c.longest_seconds).label("longest_seconds"),
        )
        return self.execute(rows.where(table.c.queue.in_(queues), table.c.minute_at >= since).group_by(*key)).all()
