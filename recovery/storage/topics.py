"""Topics say roughly what a transaction has changed, so that only those who wait for it are woken."""

from __future__ import annotations

import zlib
from typing import Final

import sqlalchemy as sa

OUTBOX: Final = "outbox"
"""A task has ended, or a reply is pending again."""
QUEUE_TOPICS: Final = 997
"""Queues share this many topics. All of them fit in one notice, and no name of a user's is in it."""
_CHANGED: Final = "recovery.changed_topics"


def of_queue(queue: str) -> str:
    """Return the topic of a queue's pending tasks."""
    return str(zlib.crc32(queue.encode()) % QUEUE_TOPICS)


def add_changed(connection: sa.Connection, topic: str) -> None:
    """Record that the connection's transaction has changed a topic."""
    connection.info.setdefault(_CHANGED, set()).add(topic)


def pop_changed(connection: sa.Connection) -> set[str]:
    """Return the topics that were changed since the last call."""
    return set(connection.info.pop(_CHANGED, ()))
