"""Mask the secret of a URL that a size limit has cut in two before the text was stored (clause 8.21).

`https://TOKEN@host` is recognized by both of its ends. Without its `@`, it looks like `https://host`. So these
functions mask such a URL only where they know of a cut.
"""

from __future__ import annotations

import re
from typing import Final

from recovery.model.encoding.display import one_line
from recovery.model.logs import CUT_MARK, Log, without_colours
from recovery.model.secrets import MASK, UNFINISHED_URL, masked_end, masked_urls
from recovery.model.validation import REASON_BYTES_MAX

CUT_REASON_BYTES_MIN: Final = REASON_BYTES_MAX - 3
"""The size of a reason that was cut, which leaves no mark. A character of up to four bytes is not split."""
FIRST_CUT_BYTES: Final = 1_400
"""How early a reason can be cut, to make room for its source location and for a remark."""
END_OF_REASON: Final = re.compile(UNFINISHED_URL + r"(?=\Z| \(at |[.;] )")
REST_OF_LOGIN: Final = re.compile(rf"(?m)^{CUT_MARK}[^\s\"',]*@")


def masked_text(text: str) -> str:
    """Mask the URLs in a text for display. It may quote a stored reason or traceback."""
    if _size_bytes(text) < CUT_REASON_BYTES_MIN:
        return masked_urls(_with_masked_start(text))

    def mask_if_late(url: re.Match[str]) -> str:
        return url[1] + MASK if _size_bytes(text[: url.end()]) >= FIRST_CUT_BYTES else url[0]

    return masked_urls(_with_masked_start(END_OF_REASON.sub(mask_if_late, text)))


def masked_line(line: str) -> str:
    """Mask the URLs in a title or a line of progress, which ends with an ellipsis if it was cut."""
    if line.endswith(CUT_MARK):
        line = masked_end(line.removesuffix(CUT_MARK)) + CUT_MARK
    return masked_urls(line)


def masked_output(output: str, *, is_cut: bool) -> str:
    """Mask the URLs in a task's output, and remove its colours. `is_cut` says that its start was not kept."""
    output = without_colours(output)
    if is_cut:
        output = _with_masked_start(CUT_MARK + output).removeprefix(CUT_MARK)
    return masked_urls(output)


def output_of(log: Log) -> str:
    """Return all that is kept of a task's output, for display."""
    return masked_output(log.output, is_cut=log.end > len(log.output))


def progress_of(log: Log) -> str:
    """Return a task's progress as one line, for display."""
    return one_line(masked_line(log.progress_line()))


def _with_masked_start(text: str) -> str:
    return REST_OF_LOGIN.sub(f"{CUT_MARK}{MASK}@", text) if CUT_MARK in text else text


def _size_bytes(text: str) -> int:
    """Return the size of a text. A long one counts only as far as these limits need."""
    return len(text[:REASON_BYTES_MAX].encode(errors="replace"))
