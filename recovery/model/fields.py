"""Validation rules for input fields, shared by the Python API, the commands, the HTTP API and the web page."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.durations import AMBIGUOUS, exact_span, is_ambiguous
from recovery.model.validation import (
    KEY_BYTES_MAX,
    checked_id,
    checked_int,
    checked_seconds,
    checked_text,
    checked_time,
)


@dataclass(frozen=True, slots=True)
class Rule:
    """The validation rule for a field.

    `check(value, name)` returns the validated value or raises an error. `schema` is the equivalent JSON Schema.
    """

    check: Callable[[object, str], Any]
    schema: dict[str, Any]


_KEY_LIMITS: Final[Mapping[str, Any]] = {"minLength": 1, "maxLength": KEY_BYTES_MAX}
TEXT_KEY: Final = Rule(checked_text, {"type": "string", **_KEY_LIMITS, "pattern": r"^[^\u0000-\u001f\u007f-\u009f]+$"})
ID: Final = Rule(checked_id, TEXT_KEY.schema)
TIME: Final = Rule(checked_time, {"type": "number"})
TITLE_CHARACTERS_MAX: Final = 200
_NOT_IN_TITLES: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


def _checked_title(value: object, name: str) -> str:
    if type(value) is not str:
        raise InvalidEnvelope(f"{name} must be a str.", field=name)
    if len(value) > TITLE_CHARACTERS_MAX or not value.strip() or _NOT_IN_TITLES.search(value):
        rule = f"one line of 1 to {TITLE_CHARACTERS_MAX} characters: not blank, and without control characters"
        raise InvalidEnvelope(f"{name} must be {rule}.", field=name, limit=TITLE_CHARACTERS_MAX)
    return value


TITLE: Final = Rule(_checked_title, TEXT_KEY.schema | {"maxLength": TITLE_CHARACTERS_MAX})


def as_title(text: str, characters_max: int = TITLE_CHARACTERS_MAX) -> str | None:
    """Convert arbitrary text to a valid title by removing control characters and truncating. Return None if blank."""
    return shortened(_NOT_IN_TITLES.sub(" ", text), characters_max) or None


def shortened(text: str, characters_max: int = 80) -> str:
    """Collapse a text's whitespace to single spaces, and truncate it with an ellipsis to `characters_max`."""
    line = " ".join(text.split(maxsplit=characters_max))
    return line if len(line) <= characters_max else f"{line[: characters_max - 1]}…"


def integer(low: int, high: int) -> Rule:
    """Return a validation rule for an integer from `low` to `high`."""
    return Rule(partial(checked_int, low=low, high=high), {"type": "integer", "minimum": low, "maximum": high})


def seconds(low: float, high: float) -> Rule:
    """Return a validation rule for a duration from `low` to `high` seconds. It also accepts text such as `1h30m`."""
    schema = {"type": ["number", "string"], "minimum": low, "maximum": high}
    return Rule(partial(checked_seconds, low=low, high=high), schema)


def one_of(choices: Sequence[str]) -> Rule:
    """Return a validation rule that accepts only the strings in `choices`."""

    def check(value: object, name: str) -> object:
        if value not in choices:
            raise InvalidEnvelope(f"{name} must be one of {', '.join(choices)}.", field=name)
        return value

    return Rule(check, {"enum": list(choices)})


def parse_time(text: str, name: str) -> float:
    """Parse a time entered by a user, and return it as seconds since the epoch. Raises InvalidEnvelope.

    The text can be an age such as `2h`, an ISO 8601 time (local time if it has no zone), or seconds since the epoch.
    """
    if (age_seconds := exact_span(text)) is not None:
        return time.time() - float(age_seconds)
    if re.fullmatch(r"\d{9,}(\.\d+)?", text):  # A shorter number is an age that lacks its unit.
        return float(text)
    with suppress(ValueError, OverflowError, OSError):
        return datetime.fromisoformat(text).timestamp()
    if is_ambiguous(text):
        raise InvalidEnvelope(f"{name}: {AMBIGUOUS}", field=name)
    raise InvalidEnvelope(f"Write {name} as an age like 30s, 5m, 2h, 1d or 1w, or like 2026-01-31T14:00.", field=name)
