"""Notes on steps. Each is an entry of the journal: its subject is the kind of note, and its fence the step's number."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import sqlalchemy as sa

from recovery.model.workflows.steps import DIFFERENCES, Note, StepNote
from recovery.repositories.base import Repository
from recovery.repositories.entries import EntryRow
from recovery.repositories.rows import TaskRow
from recovery.storage.schema import WARNING

WARNINGS: Final = (*DIFFERENCES, Note.LATE)
"""The notes that need attention."""


class StepNoteRepository(Repository):
    """Stores notes. The same note on the same step again changes nothing."""

    def add(self, row: TaskRow, notes: Iterable[StepNote]) -> None:
        """Store the notes of a task."""
        steps, journal, entries = self.tables.steps, self.tables.journal, []
        common = {"number": row.number, "attempt": 0, "owner": "", "claimed_at": row.now, "ended_at": row.now}
        for note in dict.fromkeys(notes):
            if note.kind is Note.ADOPTED:
                is_unnamed = (steps.c.number == row.number, steps.c.step == note.step, steps.c.name.is_(None))
                self.connection.execute(sa.update(steps).where(*is_unnamed).values(name=note.name))
                continue
            if note.kind in (Note.MARKED, Note.UNMARKED):
                is_its = (steps.c.number == row.number, steps.c.step == note.step)
                self.connection.execute(sa.update(steps).where(*is_its).values(is_cleanup=note.kind is Note.MARKED))
                continue
            kind = WARNING if note.kind in WARNINGS else None
            entry = {"subject": note.kind.value, "fence": note.step, "kind": kind, "reason": note.name or ""}
            entries.append(common | entry)
        if entries:
            insert = self.backend.insert_new(journal, "number", "subject", "fence")
            self.backend.insert(self.connection, insert, entries)


def notes_in(entries: Iterable[EntryRow]) -> list[StepNote]:
    """Return the notes among the journal entries of a task."""
    kinds = {kind.value: kind for kind in Note}
    return [StepNote(entry.fence, kinds[entry.subject]) for entry in entries if entry.subject in kinds]
