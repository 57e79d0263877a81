"""Refuse the calls that are wrong above PostgreSQL's READ COMMITTED (clause 9.31).

At a higher level, all statements of a transaction see one snapshot. Most writes of the library first wait for a lock
and then read what its holder has committed, which a snapshot hides.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from recovery.errors import Misconfigured
from recovery.storage.backends.base import READ_COMMITTED


class RefusedCall(NamedTuple):
    """A call that needs READ COMMITTED, and what an application at another level can do instead."""

    name: str
    remedy: str = (
        'Use a separate engine for it, created with isolation_level="READ COMMITTED". It then commits apart from your '
        "transaction."
    )


SESSION_FUNCTION: Final = RefusedCall(
    "A task function with session=True",
    "Leave out session=True, open your own session, and make the function safe to run twice. A separate engine at READ "
    "COMMITTED is safe only if the function reads the rows that it changes with with_for_update().",
)
SEND_REMEDY: Final = (
    "Send it without them, or send a plain task that sends it; neither keeps the order of a key's tasks. A separate "
    "engine at READ COMMITTED keeps that order, but the message is then stored even if you roll back."
)


def require_read_committed(level: str, call: RefusedCall) -> None:
    """Raise Misconfigured, naming the call, for any isolation level but READ COMMITTED."""
    if level != READ_COMMITTED:
        raise Misconfigured(
            f"{call.name} needs READ COMMITTED, but the transaction is at {level.upper()}. {call.remedy} Do not "
            "lower the level of your own transactions: they could then lose updates."
        )
