"""`Queue`, `AsyncQueue` and `Receiver`: every method that callers use."""

from recovery.queue.queue import (
    NOT_ENDED,
    POLL_SECONDS,
    WAIT_SECONDS_MAX,
    PrincipalMethods,
    Queue,
    database_runtime,
    pauses,
)
from recovery.repositories.public import ROW_LOCK_SECONDS

LOOK_SECONDS = POLL_SECONDS  # Its released name.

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
