"""Track which workflows are waiting for events that have not been emitted yet.

Waiting for an event and emitting it both lock the event's name first. A workflow therefore cannot miss an event that is
emitted just as it starts to wait.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

import sqlalchemy as sa

from recovery.model import states
from recovery.model.inputs.new_messages import NewMessage
from recovery.model.workflows.events import arrival, awaited_ids
from recovery.repositories.sql.common import Sql, among_parameter, is_among
from recovery.repositories.sql.messages.keys import SEPARATOR, KeySql
from recovery.repositories.sql.messages.lines import InitialState
from recovery.repositories.sql.rows import NumberedRow


class EventRow(NumberedRow):
    """A stored event, with its name (in the column `title`) and its payload."""

    title: str
    payload: str


def lock_names(event_ids: Iterable[str]) -> set[str]:
    """Return a lock name for each event. An event is locked like a task key, through a row in `task_keys`."""
    # The queue part is empty, which no real queue name can be, so these names never collide with a task's key.
    return {SEPARATOR + event_id for event_id in event_ids}


class EventWaitSql(Sql):
    """Records which events each workflow is waiting for. Each wait is stored as a child task of its workflow."""

    def lock(self, event_ids: Iterable[str]) -> None:
        """Lock events until the transaction ends, so that no other transaction can emit them or start to wait for them.

        The events do not have to exist yet.
        """
        keys = KeySql(self.unit)
        keys.forget_free(keys.lock(lock_names(event_ids)))

    def start(self, number: int, wait: NewMessage, event_ids: Sequence[str]) -> InitialState:
        """Make a workflow wait for the first of these events. The wait is stored as a child task.

        Return that task's initial state: `done` if an event has already arrived, and otherwise `blocked`.
        """
        self.lock(event_ids)
        stored = _events(self.tables.inbox, is_one=len(event_ids) == 1)
        if events := self.fetch(EventRow, stored, **among_parameter("task_ids", event_ids)):
            # The earliest event becomes the result.
            first = min(events, key=lambda event: event.number)
            return InitialState(states.DONE, result=arrival(first.title, first.payload))
        row = {"task_id": wait.task_id, "number": number}
        # The table may still hold the rows of a purged wait with the same id.
        insert = self.backend.insert_new(self.tables.event_waits, "event_id", "task_id")
        self.execute(insert.values([row | {"event_id": event_id} for event_id in event_ids]))
        return InitialState(states.BLOCKED)

    def take(self, event_id: str) -> Sequence[str]:
        """Clear an event's waiting list, and return the ids of the tasks that were on it, including ended ones.

        Lock the event first.
        """
        return self.execute(_take(self.tables.event_waits), event=event_id).scalars().all()


def awaited_in(messages: Iterable[NewMessage], queue: str) -> set[str]:
    """Return the lock names of the events that these messages wait for. `queue` is the workflow's queue."""
    return lock_names(event_id for message in messages for event_id in awaited_ids(message, queue))


@cache
def _events(inbox: sa.Table, *, is_one: bool) -> sa.Select[Any]:
    return sa.select(*inbox.c["number", "title", "payload"]).where(is_among(inbox.c.task_id, "task_ids", is_one=is_one))


@cache
def _take(waits: sa.Table) -> sa.Executable:
    return sa.delete(waits).where(waits.c.event_id == sa.bindparam("event")).returning(waits.c.task_id)
