"""Escape untrusted text for display in a terminal, a log or the web page.

Ordinary text in any script is left unchanged. Characters that could move the cursor, reorder a line or hide text are
replaced with escape sequences.
"""

from __future__ import annotations

import re
import unicodedata
from typing import Final

NOT_PRINTABLE: Final = re.compile(
    r"[\x00-\x1f\x7f-\x9f\u2028\u2029"  # Controls and line breaks.
    r"\u202a-\u202e\u2066-\u206f"  # These change the direction of the following text.
    r"\u2061-\u2064\ufeff\ufff9-\ufffb\U000e0000-\U000e007f"  # Invisible, and not needed by any script.
    r"\ud800-\udfff]"  # These cannot be encoded.
)
_JOINERS: Final = r"\u200b-\u200d\u2060"
"""Zero-width characters that are needed to write Persian, Hindi, Thai and emoji."""
_DIRECTION_MARKS: Final = r"\u061c\u200e\u200f"
_VARIATIONS: Final = r"\ufe00-\ufe0f\U000e0100-\U000e01ef"
_SUSPECT: Final = re.compile(
    r"(?P<flag>\U0001f3f4[\U000e0030-\U000e007a]{3,7}\U000e007f)"  # Flag emoji, such as Scotland's.
    rf"|(?P<invisible>[{_JOINERS}{_DIRECTION_MARKS}]+)|[{_VARIATIONS}]{{2,}}|{NOT_PRINTABLE.pattern}"
)
_INVISIBLE_RUN_MAX: Final = 2
_NEIGHBOURS: Final = 40
"""The number of characters on each side of a direction mark to search for a right-to-left letter."""
_BREAKS: Final = re.compile(r"[ \t-\r\x1c-\x1f\x85\u2028\u2029]+")


def printable(line: str) -> str:
    """Make untrusted text safe to print on one line, by escaping line breaks, tabs and other control characters."""
    return line if line.isascii() and line.isprintable() else _SUSPECT.sub(_escape_match, line)


def escape_multiline(text: str) -> str:
    """Make untrusted text safe to print, keeping its line breaks and tabs. CRLF becomes LF."""
    return re.sub(r"[^\n\t]+", lambda match: printable(match[0]), text.replace("\r\n", "\n"))


def one_line(text: str | None) -> str:
    """Make untrusted text safe to print, joining its lines with spaces."""
    return printable(_BREAKS.sub(" ", text or "").strip(" "))


def quoted_text(text: str) -> str:
    """Quote untrusted text for display. Unlike `repr`, do not escape harmless characters such as no-break spaces."""
    quote = '"' if "'" in text and '"' not in text else "'"
    return quote + printable(text.replace("\\", "\\\\").replace(quote, f"\\{quote}")) + quote


def _escape_match(match: re.Match[str]) -> str:
    is_ordinary = match["flag"] or (match["invisible"] and _is_needed_by_script(match))
    return match[0] if is_ordinary else ascii(match[0])[1:-1]


def _is_needed_by_script(match: re.Match[str]) -> bool:
    """Return whether invisible characters should stay unescaped because the language needs them.

    For example, Arabic text uses invisible marks to set the writing direction.
    """
    text = match.string
    (start, end) = match.span()
    if end - start > _INVISIBLE_RUN_MAX:
        return False
    if re.search(f"[{_DIRECTION_MARKS}]", match[0]):
        around = text[max(0, start - _NEIGHBOURS) : end + _NEIGHBOURS]
        return any(letter.isalpha() and unicodedata.bidirectional(letter) in ("R", "AL") for letter in around)
    # Between ASCII characters, invisible ones only serve to make different strings look the same.
    return not (text[max(0, start - 1) : start] + text[end : end + 1]).isascii()
