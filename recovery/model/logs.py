"""The progress and output that a task reports while it runs."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from decimal import Decimal
from numbers import Real
from typing import Any, Final, cast

from recovery.errors import InvalidEnvelope
from recovery.model.validation import safe_text

OUTPUT_CHARACTERS_MAX: Final = 16_000
PROGRESS_BYTES_MAX: Final = 300
CUT_MARK: Final = "…"


@dataclass(frozen=True, slots=True)
class Log:
    """A task's latest progress and the last 16,000 characters of its output, as stored at the time `at`.

    `fraction` is from 0 to 1. `end` is the total number of characters logged, including those that were discarded.
    """

    progress: str | None = field(default=None, repr=False)
    fraction: float | None = None
    output: str = field(default="", repr=False)
    end: int = 0
    at: float = 0.0

    def after(self, end: int) -> str:
        """Return the output that is new since an earlier `Log`. Pass that log's `end`, its total character count."""
        return self.output[max(0, len(self.output) - (self.end - end)) :]

    def progress_line(self) -> str:
        """Format the progress for display, such as `40% Copying`. Return an empty string if there is none."""
        percent = "" if self.fraction is None else f"{self.fraction:.0%}"
        return f"{percent} {self.progress or ''}".strip()


def storable_end(output: str) -> str:
    """Return the tail of a task's output that fits the size limit, replacing characters that cannot be stored."""
    return output[-OUTPUT_CHARACTERS_MAX:].replace("\0", "\ufffd").encode(errors="replace").decode()


def checked_progress(text: object, fraction: object) -> tuple[str | None, float | None]:
    """Return the text and fraction of a progress report, ready to store. Raises InvalidEnvelope for a bad fraction."""
    line = None if text is None else _progress_text(text)
    if fraction is None:
        return line, None
    if not isinstance(fraction, int | float) or not 0 <= fraction <= 1:
        raise InvalidEnvelope("fraction must be a number from 0 to 1, such as done / total.", field="fraction", limit=1)
    return line, float(fraction)


def limited_fraction(fraction: object) -> object:
    """Return the nearest fraction from 0 to 1, or None for NaN. Return anything but a number unchanged."""
    if not isinstance(fraction, Real | Decimal):
        return fraction
    is_nan = fraction.is_nan() if isinstance(fraction, Decimal) else fraction != fraction
    return None if is_nan else float(min(max(cast("Any", fraction), 0), 1))


def _progress_text(text: object) -> str:
    """Make a progress text safe to store, truncating it with an ellipsis if it is too long."""
    line = safe_text(text, PROGRESS_BYTES_MAX + 4)  # Enough for one more character.
    if len(line.encode()) <= PROGRESS_BYTES_MAX:
        return line
    return safe_text(line, PROGRESS_BYTES_MAX - len(CUT_MARK.encode())) + CUT_MARK


def without_colours(output: str) -> str:
    """Remove ANSI colour codes from output, and turn the carriage returns of progress bars into line breaks."""
    return re.sub(r"\r+\n?", "\n", re.sub(r"\x1b\[[0-9;]*[mK]", "", output))
