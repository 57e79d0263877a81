"""Records that a function has run again after a conflict in its session, and counts how often (clause 4.49)."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery.model.messages import Claim
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import RERUN, RERUNS
from recovery.repositories.sql.lookups import LookupSql

COUNT_SECONDS: Final = 3_600
"""For how long a function's reruns are added up, and for how long after the last one they are reported."""
OUTSIDE_WORK_REMEDY: Final = (
    "Each run repeats outside work, such as a mail or a charge, so send that as a task of its own"
)


class RerunCount(NamedTuple):
    """How many of a function's tasks have run again since a time, and the latest of them."""

    queue: str
    function: str
    total: int
    since: float
    task_id: str


class RerunSql(Sql):
    """Writes and reads the journal entries about reruns."""

    def add(self, claims: Sequence[Claim], function: str | None, run_number: int, reason: str) -> None:
        """Record that this run of the tasks of one call has had a conflict, and that another follows."""
        journal = self.tables.journal
        rows = LookupSql(self.unit).stored_batch([claim.task_id for claim in claims], excerpts=True)
        entries = [
            {"number": row.number, "subject": f"{RERUN}{run_number}", "fence": claim.fence, "attempt": claim.attempt}
            | {"owner": claim.owner, "claimed_at": row.now, "ended_at": row.now, "reason": reason}
            for claim in claims
            if (row := rows.get(claim.task_id)) is not None
        ]
        if not entries:
            return
        insert = self.backend.insert_new(journal, "number", "subject", "fence")
        self.backend.insert(self.connection, insert, entries)
        if run_number > 1:  # A task counts once, however often it runs.
            return
        latest = next(iter(rows.values()))
        key = {"number": 0, "subject": RERUNS + json.dumps([latest.queue, function]), "fence": 0}
        entry = {"owner": "", "reason": latest.task_id, "ended_at": latest.now}
        self.execute(insert.values(**key, **entry, attempt=0, claimed_at=latest.now))
        is_recent = journal.c.claimed_at > latest.now - COUNT_SECONDS
        total = sa.case((is_recent, journal.c.attempt), else_=0) + len(entries)
        since = sa.case((is_recent, journal.c.claimed_at), else_=latest.now)
        self.execute(sa.update(journal).filter_by(**key).values(**entry, attempt=total, claimed_at=since))

    def recent_counts(self, now: float) -> list[RerunCount]:
        """Return the count of each function that has lately run again."""
        journal = self.tables.journal
        is_count = (journal.c.number == 0, journal.c.subject > RERUNS, journal.c.subject < RERUNS.replace(":", ";"))
        rows: Any = self.execute(sa.select(journal).where(*is_count, journal.c.ended_at > now - COUNT_SECONDS))
        counts = []
        for row in rows:
            queue, function = json.loads(row.subject.removeprefix(RERUNS))
            counts.append(RerunCount(queue, function, row.attempt, row.claimed_at, row.reason))
        return counts
