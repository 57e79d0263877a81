"""Stores what a task's later attempts get: its own checkpoint, or the position of its chunks (clauses 4.5 and 4.44)."""

from __future__ import annotations

import json
from functools import cache
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope
from recovery.model.chunks import DO_NOT_MIX, advanced, encoded_position, position_in
from recovery.model.exchange import Update
from recovery.model.messages import Claim
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import TASK, EntryKind
from recovery.repositories.sql.leases import Requeue
from recovery.repositories.sql.locking import NOT_RESUMABLE, TaskLeases
from recovery.repositories.sql.rows import NumberedRow, TaskRow

CHUNK_STORED: Final = "a chunk was stored"


class CheckpointRow(NumberedRow):
    """The checkpoint of a task, as JSON."""

    data: str


class CheckpointSql(Sql):
    """Reads and writes checkpoints."""

    def find(self, number: int) -> Any:
        """Return the checkpoint of a task, or None."""
        row = self.fetch_first(CheckpointRow, _checkpoint(self.tables.checkpoints), task=number)
        return None if row is None else json.loads(row.data)

    def store(self, claim: Claim, data: str) -> None:
        """Replace a task's own checkpoint. Raises InvalidEnvelope if the task has a position."""
        row = TaskLeases(self.unit).lock_claimed(claim)
        if position_in(self.find(row.number)) is not None:
            raise InvalidEnvelope(DO_NOT_MIX, field="data")
        self.replace_row(self.tables.checkpoints, "number", {"number": row.number, "data": data})

    def store_chunk(self, row: TaskRow, update: Update) -> Requeue[TaskRow]:
        """Advance a locked task's position, and return the release that must follow. Raises InvalidEnvelope."""
        checkpoint = self.find(row.number)
        position = advanced(checkpoint, json.loads(update.result), row.fence)
        data = encoded_position(position, update.details)
        self.replace_row(self.tables.checkpoints, "number", {"number": row.number, "data": data})
        if (before := position_in(checkpoint)) is not None:
            self.execute(_forget_chunk(self.tables.journal), task=row.number, earlier_fence=before.fence)
        values = {"attempts": 0, "resumes": NOT_RESUMABLE, "isolated_at": None, "last_error": None}
        values["chunks"] = position.chunks
        return Requeue(row, row.now + (update.delay or 0.0), CHUNK_STORED, EntryKind.CHUNK, values)

    def has_stored_chunk(self, row: TaskRow, claim: Claim) -> bool:
        """Return whether a claim that is no longer valid has ended with a stored chunk."""
        # A chunk's entry is deleted by the next chunk. An attempt that has ended in any other way keeps its entry.
        journal = self.tables.journal
        since = (journal.c.number == row.number, journal.c.subject == TASK, journal.c.fence >= claim.fence)
        is_telling = (journal.c.fence == claim.fence) | (journal.c.kind == EntryKind.CHUNK.value)
        first = sa.select(journal.c.kind).where(*since, is_telling).order_by(journal.c.fence).limit(1)
        return self.execute(first).scalar() == EntryKind.CHUNK


@cache
def _checkpoint(checkpoints: sa.Table) -> sa.Select[Any]:
    return sa.select(checkpoints).where(checkpoints.c.number == sa.bindparam("task"))


@cache
def _forget_chunk(journal: sa.Table) -> sa.Delete:
    entry = {"number": sa.bindparam("task"), "subject": TASK, "fence": sa.bindparam("earlier_fence")}
    return sa.delete(journal).filter_by(**entry, kind=EntryKind.CHUNK.value)
