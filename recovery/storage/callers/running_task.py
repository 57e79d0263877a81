"""How the queue reaches the worker when a task's own code calls it. Lower layers cannot import the worker.

Threads and asyncio tasks that copy a task's context keep these values, even after its attempt has ended.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, Protocol

from recovery.model.messages import Claim
from recovery.storage.schema import Tables
from recovery.storage.transactions import Transactions

if TYPE_CHECKING:
    from sqlalchemy import Connection
    from sqlalchemy.orm import Session


class WriteWatcher(Protocol):
    """Learns of the queue's writes in all handlers and hooks, for as long as their worker runs."""

    def on_finish(self, claim: Claim) -> None:
        """Record that the running code has called `finish` itself."""

    def after_write(self, bind: Session | Connection, result: object) -> None:
        """Record that a writing call of the queue has returned in a transaction that its caller has to commit."""


class NotedSends(Protocol):
    """Holds the messages of one call of a function with `session=True`, until its session commits."""

    def before_own_write(self, transactions: Transactions) -> None:
        """Raise Misconfigured if a write on the queue's own connection would wait for the function's session."""

    def before_wait(self, tables: Tables, task_id: str) -> None:
        """Raise Misconfigured if a task that is about to be awaited may depend on the function's transaction."""

    def before_checkpoint(self, claim: Claim, connection: Connection | None) -> None:
        """Raise Misconfigured if a checkpoint would outlast changes. `connection` is None for the queue's own."""

    def before_reading_duplicate(self) -> None:
        """Write the noted messages if possible, because only a write decides which of two senders is the first."""


write_watcher: Final[ContextVar[WriteWatcher | None]] = ContextVar("recovery.write_watcher", default=None)
noted_sends: Final[ContextVar[NotedSends | None]] = ContextVar("recovery.noted_sends", default=None)
