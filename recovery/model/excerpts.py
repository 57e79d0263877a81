"""Excerpts of large payloads and results, which lists and the page show in their place (clause 8.24).

An excerpt is JSON of the same shape, so labels, masks and filters work on it unchanged. Short values are kept. A long
one becomes a string with its size and its start, such as `"<10.0 MB> iVBORw0…"`. Binary data has only its size.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto
from typing import Any, Final

from recovery.model.encoding.binary import BYTES_KEY
from recovery.model.encoding.canonical import stored_json
from recovery.model.messages import FUNCTION_KEY, function_of
from recovery.model.secrets import masked_start, masked_urls

LARGE_CHARACTERS: Final = 256 * 1024
BATCH_BYTES_MAX: Final = 32 * 1024 * 1024
"""The size of payloads and results at which a claim, a purge or another batch takes no further task."""
EXCERPT_CHARACTERS: Final = 16_000
START_CHARACTERS: Final = 200
SIZE: Final = re.compile(r"<(?P<number>[0-9]+\.[0-9]) (?P<unit>[kM])B>")
"""Matches the size that stands for binary data, or that precedes the start of a long value."""
EXCERPTS_HEADER: Final = "Recovery-Excerpts"
"""The request header with which the command asks the service for excerpts."""


class Reading(Enum):
    """How `Queue.task`, `Queue.tasks` and `Queue.explain` read large payloads and results."""

    WHOLE = auto()
    EXCERPTS = auto()
    """They return excerpts. A search by argument still reads the payloads, one at a time."""
    EXCERPTS_ONLY = auto()
    """A search by argument also sees only the excerpts. The caller must tell the user so."""


current_reading: Final = ContextVar("current_reading", default=Reading.WHOLE)


@contextmanager
def reading(kind: Reading) -> Iterator[None]:
    """Choose how tasks are read during a `with` block. Claims and retries always get the whole payload."""
    token = current_reading.set(kind)
    try:
        yield
    finally:
        current_reading.reset(token)


def wants_excerpts() -> bool:
    """Return whether the caller only displays or selects the tasks that it reads."""
    return current_reading.get() is not Reading.WHOLE


def is_large(text: str) -> bool:
    """Return whether a payload or result, as JSON, is stored with an excerpt."""
    return len(text) > LARGE_CHARACTERS


def excerpt_of(text: str) -> str:
    """Return the excerpt of a payload or result. Both are JSON texts. An object stays one, and keeps its function."""
    value = json.loads(text)
    excerpt = _shortened(with_sizes(value), EXCERPT_CHARACTERS)
    if isinstance(value, dict) and not isinstance(excerpt, dict):
        excerpt = {"…": excerpt}
    if (function := function_of(value)) is not None:
        excerpt[FUNCTION_KEY] = function
    return stored_json(excerpt)


def with_sizes(value: Any) -> Any:
    """Return a copy of a JSON value in which long binary data is replaced by its size, such as `"<5.0 MB>"`."""
    if isinstance(value, list):
        return [with_sizes(item) for item in value]
    if not isinstance(value, dict):
        return value
    if len(value) > 1 or not isinstance(text := value.get(BYTES_KEY), str) or len(text) <= START_CHARACTERS:
        return {name: with_sizes(member) for name, member in value.items()}
    characters: float = len(text)
    if stored := SIZE.match(text):  # An excerpt of 0.12.0 has the size of the Base64 text.
        characters = float(stored["number"]) * (1e6 if stored["unit"] == "M" else 1e3)
    return f"<{size_text(round(characters * 3 / 4))}>"


def _shortened(value: Any, characters: int) -> Any:
    """Shorten a JSON value to about this many characters. The members of an object get equal shares."""
    if isinstance(value, dict) and value:
        share = characters // len(value)
        if share >= START_CHARACTERS and max(map(len, value)) <= START_CHARACTERS:
            return {name: _shortened(member, share) for name, member in value.items()}
    text = value if isinstance(value, str) else stored_json(value)
    if len(text) <= characters:
        return value
    # Mask before cutting, because a secret is recognized by what surrounds it.
    start = text[:EXCERPT_CHARACTERS] if isinstance(value, str) else masked_start(text[:EXCERPT_CHARACTERS])
    return f"<{size_text(len(text.encode()))}> {masked_urls(start)[:START_CHARACTERS]}…"


def size_text(size_bytes: int) -> str:
    """Format a size for display, such as `10.0 MB`."""
    return f"{size_bytes / 1e6:.1f} MB" if size_bytes >= 1e6 else f"{size_bytes / 1e3:.1f} kB"
