"""Store an event, and wake the tasks that are waiting for it."""

from __future__ import annotations

from collections.abc import Sequence

import sqlalchemy as sa

from recovery.model import states
from recovery.model.inputs.new_messages import NewMessage
from recovery.model.messages import Ack
from recovery.model.workflows.events import arrival
from recovery.model.workflows.steps import Note, StepNote
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.messages.storing import MessageSql
from recovery.repositories.sql.tasks.finishing import EndingSql
from recovery.repositories.sql.workflows.event_waits import EventWaitSql
from recovery.repositories.sql.workflows.step_storage import StepNoteSql


class EventSql(Sql):
    """Stores events, and wakes the workflows that are waiting for them."""

    # The lock order is the event's name, then the waits for the event, and then their callers.

    def emit(self, event: NewMessage) -> Ack:
        """Store an event, and wake the workflows that are waiting for it.

        Raises PayloadCollision if the event was already emitted with a different payload.
        """
        waits = EventWaitSql(self.unit)
        waits.lock([event.task_id])
        (ack,) = MessageSql(self.unit).receive([event])
        endings = EndingSql(self.unit)
        result = arrival(str(event.title), event.payload)
        rows = endings.leases.lock(waits.take(event.task_id)).values()
        if waiting := [row for row in rows if row.state == states.BLOCKED and not row.is_late()]:
            endings.end(states.DONE, [(row, result) for row in waiting])
        elif expired := [row.task_id for row in rows if row.state == states.EXPIRED or row.is_late()]:
            self._note_late_event(expired)
        return ack

    def _note_late_event(self, wait_ids: Sequence[str]) -> None:
        """Flag the workflows of these expired waits as needing attention: an order may have been paid after all."""
        steps = self.tables.steps
        lookups = LookupSql(self.unit)
        for wait in lookups.stored_batch(wait_ids).values():
            if (caller := lookups.stored(wait.caller_id or "")) is not None:
                waited = sa.select(steps.c.step).where(steps.c.number == caller.number, steps.c.called == wait.task_id)
                notes = [StepNote(row.step, Note.LATE_EVENT) for row in self.execute(waited)]
                StepNoteSql(self.unit).add(caller, notes)
