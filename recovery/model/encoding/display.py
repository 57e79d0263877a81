"""The one rule for showing somebody's text, in a terminal, a log or the page.

Ordinary text in any script stays as it is. A character that could move the cursor, reorder a line or hide something
from the reader is shown as its code.
"""

from __future__ import annotations

import re
import unicodedata
from typing import Final

NOT_PRINTABLE: Final = re.compile(
    r"[\x00-\x1f\x7f-\x9f\u2028\u2029"  # Controls and line breaks.
    r"\u202a-\u202e\u2066-\u206f"  # These turn the direction of what follows.
    r"\u2061-\u2064\ufeff\ufff9-\ufffb\U000e0000-\U000e007f"  # Invisible, and no part of any spelling.
    r"\ud800-\udfff]"  # These cannot be encoded.
)
_JOINERS: Final = r"\u200b-\u200d\u2060"
"""Invisible, but Persian, Hindi, Thai and emoji are spelled with them."""
_DIRECTION_MARKS: Final = r"\u061c\u200e\u200f"
_VARIATIONS: Final = r"\ufe00-\ufe0f\U000e0100-\U000e01ef"
_SUSPECT: Final = re.compile(
    r"(?P<flag>\U0001f3f4[\U000e0030-\U000e007a]{3,7}\U000e007f)"  # Such as that of Scotland.
    rf"|(?P<invisible>[{_JOINERS}{_DIRECTION_MARKS}]+)|[{_VARIATIONS}]{{2,}}|{NOT_PRINTABLE.pattern}"
)
_INVISIBLE_RUN_MAX: Final = 2
_NEIGHBOURS: Final = 40
"""How far from a direction mark a letter of a right-to-left script is looked for."""
_BREAKS: Final = re.compile(r"[ \t-\r\x1c-\x1f\x85\u2028\u2029]+")


def printable(line: str) -> str:
    """Return a text that cannot leave its line: line breaks and tabs are shown as codes too."""
    return line if line.isascii() and line.isprintable() else _SUSPECT.sub(_shown, line)


def harmless(text: str) -> str:
    """Return a text with its lines and tabs. A line may end as it does on Windows."""
    return re.sub(r"[^\n\t]+", lambda match: printable(match[0]), text.replace("\r\n", "\n"))


def one_line(text: str | None) -> str:
    """Return a text with its lines joined by spaces."""
    return printable(_BREAKS.sub(" ", text or "").strip(" "))


def quoted_text(text: str) -> str:
    """Return a text in quotes. Use it in place of `repr`, which shows a no-break space or a joiner as a code."""
    quote = '"' if "'" in text and '"' not in text else "'"
    return quote + printable(text.replace("\\", "\\\\").replace(quote, f"\\{quote}")) + quote


def _shown(match: re.Match[str]) -> str:
    is_ordinary = match["flag"] or (match["invisible"] and _is_spelling(match))
    return match[0] if is_ordinary else ascii(match[0])[1:-1]


def _is_spelling(match: re.Match[str]) -> bool:
    """Whether invisible characters stand in a script that needs them. Within ASCII, they only make look-alikes."""
    text = match.string
    (start, end) = match.span()
    if end - start > _INVISIBLE_RUN_MAX:
        return False
    if re.search(f"[{_DIRECTION_MARKS}]", match[0]):
        around = text[max(0, start - _NEIGHBOURS) : end + _NEIGHBOURS]
        return any(letter.isalpha() and unicodedata.bidirectional(letter) in ("R", "AL") for letter in around)
    return not (text[max(0, start - 1) : start] + text[end : end + 1]).isascii()
