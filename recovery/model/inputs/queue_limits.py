"""The arguments of `Queue.limit`."""

from __future__ import annotations

from recovery.errors import InvalidEnvelope
from recovery.model.access.rates import checked_rate
from recovery.model.queue_limits import RUNNING_MAX
from recovery.model.validation import checked_int, checked_text


def checked_limits(queue: object, rate: str | None, running: object, fair: object) -> str:
    """Check the limits of a queue, and return its name. Raises InvalidEnvelope."""
    checked_rate(rate)
    if running is not None:
        checked_int(running, "running", 1, RUNNING_MAX)
    if type(fair) is not bool:
        raise InvalidEnvelope("fair must be True or False.", field="fair")
    return checked_text(queue, "queue")
