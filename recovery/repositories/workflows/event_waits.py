"""Track the waits for events that have not been emitted yet.

Creating a wait and emitting an event both start by locking the event's name, using the same mechanism as task keys.
Whichever transaction comes second therefore sees the first one's changes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

import sqlalchemy as sa

from recovery.model import states
from recovery.model.inputs.messages import NewMessage
from recovery.model.workflows.events import arrival, awaited_ids
from recovery.repositories.base import Repository, among_parameter, is_among
from recovery.repositories.keys import SEPARATOR, KeyRepository
from recovery.repositories.lines import InitialState
from recovery.repositories.rows import NumberedRow


class EventRow(NumberedRow):
    """A stored event. `title` contains the event's name."""

    title: str
    payload: str


def lock_names(event_ids: Iterable[str]) -> set[str]:
    """Return the key names that are used to lock these events.

    They have an empty queue name, which no real queue can have, so they never collide with a task's key.
    """
    return {SEPARATOR + event_id for event_id in event_ids}


class EventWaitRepository(Repository):
    """Records which waits are blocked on which events."""

    def lock(self, event_ids: Iterable[str]) -> None:
        """Lock the names of events until the transaction ends."""
        keys = KeyRepository(self.unit)
        keys.forget_free(keys.lock(lock_names(event_ids)))

    def start(self, number: int, wait: NewMessage, event_ids: Sequence[str]) -> InitialState:
        """Return the initial state of a new wait.

        If any of its events was already emitted, the wait is done, with the earliest event as its result. Otherwise it
        is blocked, and is registered for each of the events.
        """
        self.lock(event_ids)
        stored = _events(self.tables.inbox, is_one=len(event_ids) == 1)
        if events := self.fetch(EventRow, stored, **among_parameter("task_ids", event_ids)):
            first = min(events, key=lambda event: event.number)
            return InitialState(states.DONE, result=arrival(first.title, first.payload))
        row = {"task_id": wait.task_id, "number": number}
        # Rows may already exist if an earlier release purged a wait with the same id, but left its rows behind.
        insert = self.backend.insert_new(self.tables.event_waits, "event_id", "task_id")
        self.execute(insert.values([row | {"event_id": event_id} for event_id in event_ids]))
        return InitialState(states.BLOCKED)

    def take(self, event_id: str) -> Sequence[str]:
        """Unregister all waits for a locked event, and return their task ids. Some of the waits may have ended."""
        return self.execute(_take(self.tables.event_waits), event=event_id).scalars().all()


def awaited_in(messages: Iterable[NewMessage], queue: str) -> set[str]:
    """Return the event lock keys that will be needed if these messages are stored as waits in `queue`."""
    return lock_names(event_id for message in messages for event_id in awaited_ids(message, queue))


@cache
def _events(inbox: sa.Table, *, is_one: bool) -> sa.Select[Any]:
    return sa.select(*inbox.c["number", "title", "payload"]).where(is_among(inbox.c.task_id, "task_ids", is_one=is_one))


@cache
def _take(waits: sa.Table) -> sa.Executable:
    return sa.delete(waits).where(waits.c.event_id == sa.bindparam("event")).returning(waits.c.task_id)
