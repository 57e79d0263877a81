"""Refuse the calls that are wrong above PostgreSQL's READ COMMITTED (clause 9.31).

At a higher level, all statements of a transaction see one snapshot. Most writes of the library first wait for a lock
and then read what its holder has committed, which a snapshot hides.
"""

from __future__ import annotations

from typing import Final

from recovery.errors import Misconfigured
from recovery.storage.backends.base import READ_COMMITTED

SESSION_FUNCTION: Final = "A task function with session=True"
SEPARATE_ENGINE: Final = (
    "{call} needs READ COMMITTED, but the transaction is at {level}. Use a separate engine for it, created with "
    'isolation_level="READ COMMITTED". Do not lower the level of your own transactions: they could then lose updates.'
)


def require_read_committed(level: str | None, call: str) -> None:
    """Raise Misconfigured, naming the call, for any isolation level but READ COMMITTED."""
    if level != READ_COMMITTED:
        raise Misconfigured(SEPARATE_ENGINE.format(call=call, level=str(level).upper()))
