"""Parse and normalize rate limits, such as `600/minute`, for tokens, webhooks and queues."""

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
USAGE: Final = f"rate must look like 600/minute: 1 to {COUNT_MAX} per second, minute, hour or day."
_RATE: Final = re.compile(rf"(?i)({NUMBER}) *(?:/| (?:per|every|an?) ) *([0-9a-z].*)")


class Rate(NamedTuple):
    """A rate limit that allows `messages` messages in each period of `seconds` seconds."""

    messages: int
    seconds: int


def parse_rate(text: object) -> Rate:
    """Parse a rate limit such as `600/minute`, `10/s` or `100 per 5 minutes`. Raises InvalidEnvelope."""
    if type(text) is not str or len(text) > CHARACTERS_MAX:
        raise _refusal(USAGE)
    return _parsed(text)


@lru_cache(maxsize=256)
def _parsed(text: str) -> Rate:
    match = _RATE.fullmatch(text.strip())
    seconds = match and exact_span(match[2] if match[2][0].isdigit() else f"1{match[2]}")
    if not (match and seconds and (per_second := Fraction(match[1]) / seconds)):
        raise _refusal(f"{USAGE} For minutes, write m or min, and not M." if match and "M" in match[2] else USAGE)
    # A rate is stored as a whole number per standard period. Prefer the period that the user wrote.
    for period in sorted(PERIOD_SECONDS.values(), key=lambda period: period != seconds):
        if (count := per_second * period).denominator == 1:
            if count > COUNT_MAX:
                raise _refusal(USAGE)
            return Rate(int(count), period)
    raise _refusal("rate must be a whole number per second, minute, hour or day, such as 10/second or 500/day.")


def _refusal(sentence: str) -> InvalidEnvelope:
    return InvalidEnvelope(sentence, field="rate", limit=COUNT_MAX)


def checked_rate(text: str | None) -> str | None:
    """Normalize a rate limit to the form `600/minute`, which every release can parse. Raises InvalidEnvelope.

    None means no limit, and is returned unchanged.
    """
    if text is None:
        return None
    count, seconds = parse_rate(text)
    return f"{count}/{next(name for name, period in PERIOD_SECONDS.items() if period == seconds)}"
