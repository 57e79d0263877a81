"""How many messages a token or a webhook may send."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from recovery.errors import InvalidEnvelope

COUNT_MAX: Final = 1_000_000
PERIOD_SECONDS: Final = {"second": 1, "minute": 60, "hour": 3_600, "day": 86_400}


class Rate(NamedTuple):
    """So many messages in so many seconds."""

    messages: int
    seconds: int


def parse_rate(text: object) -> Rate:
    """Return the rate of a text such as `600/minute`. Raises InvalidEnvelope."""
    match = re.fullmatch(r"([1-9][0-9]{0,6})/([a-z]+)", text) if type(text) is str else None
    if match is None or match[2] not in PERIOD_SECONDS or int(match[1]) > COUNT_MAX:
        raise InvalidEnvelope(
            f"Write rate like 600/minute: 1 to {COUNT_MAX} per second, minute, hour or day.",
            field="rate",
            limit=COUNT_MAX,
        )
    return Rate(int(match[1]), PERIOD_SECONDS[match[2]])


def checked_rate(text: str | None) -> str | None:
    """Return a rate as it was written, or None for no limit. Raises InvalidEnvelope."""
    if text is not None:
        parse_rate(text)
    return text
