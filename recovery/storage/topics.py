"""Topics, which name a kind of database change, such as "a task has ended".

A waiting thread subscribes to a topic, so that unrelated commits do not wake it.
"""

from __future__ import annotations

import zlib
from typing import Final

import sqlalchemy as sa

OUTBOX: Final = "outbox"
"""The topic that changes when a task ends or a reply becomes pending again."""
QUEUE_TOPICS: Final = 997
"""The number of topics that queue names are hashed into.

Hashing lets all topics fit in one notification, and keeps users' queue names out of it.
"""
_CHANGED: Final = "recovery.changed_topics"


def of_queue(queue: str) -> str:
    """Return the notification topic that signals new pending tasks in a queue."""
    return str(zlib.crc32(queue.encode()) % QUEUE_TOPICS)


def add_changed(connection: sa.Connection, topic: str) -> None:
    """Record a kind of change, such as "a task has ended", to announce to waiting threads on commit."""
    connection.info.setdefault(_CHANGED, set()).add(topic)


def pop_changed(connection: sa.Connection) -> set[str]:
    """Return the kinds of change that this connection has yet to announce to waiting threads, and forget them."""
    return set(connection.info.pop(_CHANGED, ()))
