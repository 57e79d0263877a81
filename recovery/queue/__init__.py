"""The main classes of the public API: `Queue`, `AsyncQueue` and `Receiver`."""

from recovery.queue.queue import (
    NOT_ENDED,
    POLL_SECONDS,
    WAIT_SECONDS_MAX,
    PrincipalMethods,
    Queue,
    database_runtime,
    pauses,
)
from recovery.repositories.sql.public import ROW_LOCK_SECONDS

LOOK_SECONDS = POLL_SECONDS  # An alias for the name that earlier releases used.

__all__ = [
    "LOOK_SECONDS",
    "NOT_ENDED",
    "ROW_LOCK_SECONDS",
    "WAIT_SECONDS_MAX",
    "PrincipalMethods",
    "Queue",
    "database_runtime",
    "pauses",
]
