"""The last step of the methods that also work over HTTP, or that a function with a session only notes.

Each protocol is implemented beside its repository for a database, and in `remote/queue.py` for a service.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import sqlalchemy as sa

from recovery.model.filters import TaskFilter
from recovery.model.inputs.new_messages import NewMessage
from recovery.model.messages import Ack, Actor, Claim, Task


class InboxStorage(Protocol):
    """Stores checked messages. No backlog limit applies to those that are `is_from_task`."""

    has_own_transaction: bool
    """Whether it commits each call, instead of joining a transaction of the caller."""

    def own_engine(self) -> sa.Engine | None:
        """Return the engine on which it opens its own transactions, if it does."""

    def store(self, message: NewMessage, parent: Claim | None, *, is_from_task: bool) -> Ack:
        """Store a message, as a child of `parent` if that is given."""

    def store_all(self, messages: Sequence[NewMessage], *, is_from_task: bool) -> list[Ack]:
        """Store all of the messages, or none."""


class TaskStorage(Protocol):
    """Cancels and lists tasks, with checked arguments. A cancel returns whether it has cancelled any task."""

    def cancel_task(self, task_id: str, by: Actor, why: str | None, *, chain: bool) -> bool:
        """Cancel a task by its id or message id."""

    def cancel_key(self, queue: str, key: str, by: Actor, why: str | None) -> bool:
        """Cancel the sender's tasks with a key."""

    def cancel_tenant(self, queue: str, tenant: str, by: Actor, why: str | None, spare: Sequence[str]) -> bool:
        """Cancel a tenant's tasks, except those whose ids are in `spare`."""

    def tasks(self, wanted: TaskFilter, *, newest: bool, limit: int, after: Task | None) -> list[Task]:
        """List a page of the tasks that match a filter."""

    def count(self, wanted: TaskFilter, *, with_retried: bool) -> int:
        """Count the tasks that match a filter."""
