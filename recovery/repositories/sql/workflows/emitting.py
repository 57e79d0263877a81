"""Store an event, and wake the tasks that are waiting for it."""

from __future__ import annotations

from recovery.model import states
from recovery.model.inputs.new_messages import NewMessage
from recovery.model.messages import Ack
from recovery.model.workflows.events import arrival
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.messages.storing import MessageSql
from recovery.repositories.sql.tasks.finishing import EndingSql
from recovery.repositories.sql.workflows.event_waits import EventWaitSql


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
        endings.end(states.DONE, [(row, result) for row in rows if row.state == states.BLOCKED and not row.is_late()])
        return ack
