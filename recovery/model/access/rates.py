"""How many messages a token or a webhook may send."""

from __future__ import annotations

import re
from fractions import Fraction
from functools import lru_cache
from typing import Final, NamedTuple

from recovery.errors import InvalidEnvelope
from recovery.model.durations import NUMBER, exact_span

COUNT_MAX: Final = 1_000_000
PERIOD_SECONDS: Final = {"second": 1, "minute": 60, "hour": 3_600, "day": 86_400}
CHARACTERS_MAX: Final = 100
USAGE: Final = f"Write rate like 600/minute: 1 to {COUNT_MAX} per second, minute, hour or day."
_RATE: Final = re.compile(rf"(?i)({NUMBER}) *(?:/| (?:per|every|an?) ) *([0-9a-z].*)")


class Rate(NamedTuple):
    """So many messages in so many seconds."""

    messages: int
    seconds: int


def parse_rate(text: object) -> Rate:
    """Return the rate of a text such as `600/minute`, `10/s` or `100 per 5 minutes`. Raises InvalidEnvelope."""
    if type(text) is not str or len(text) > CHARACTERS_MAX:
        raise _refusal(USAGE)
    return _parsed(text)


@lru_cache(maxsize=256)
def _parsed(text: str) -> Rate:
    match = _RATE.fullmatch(text.strip())
    seconds = match and exact_span(match[2] if match[2][0].isdigit() else f"1{match[2]}")
    if not (match and seconds and (per_second := Fraction(match[1]) / seconds)):
        raise _refusal(f"{USAGE} For minutes, write m or min, and not M." if match and "M" in match[2] else USAGE)
    # Earlier releases read only a whole number for one of these periods. The one that was written comes first.
    for period in sorted(PERIOD_SECONDS.values(), key=lambda period: period != seconds):
        if (count := per_second * period).denominator == 1:
            if count > COUNT_MAX:
                raise _refusal(USAGE)
            return Rate(int(count), period)
    raise _refusal("rate must come to a whole number per second, minute, hour or day. Round it to one of these.")


def _refusal(sentence: str) -> InvalidEnvelope:
    return InvalidEnvelope(sentence, field="rate", limit=COUNT_MAX)


def checked_rate(text: str | None) -> str | None:
    """Return a rate in the spelling that every release reads, or None for no limit. Raises InvalidEnvelope."""
    if text is None:
        return None
    count, seconds = parse_rate(text)
    return f"{count}/{next(name for name, period in PERIOD_SECONDS.items() if period == seconds)}"
