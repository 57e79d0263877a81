"""How text gets to a terminal: harmless, whoever wrote it, and measured in cells, of which a character takes 0 to 2."""

from __future__ import annotations

import os
import re
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Final, TextIO

from rich.cells import cell_len, chop_cells, set_cell_size

from recovery.model.encoding.display import harmless, printable

COLUMN_CELLS_MIN: Final = 19
"""A column is not cut below this, so that ids and times stay whole."""
LABEL_CELLS: Final = 12
"""Where the text begins in the labelled lines of `show` and `schedule list`."""
UNBROKEN: Final = re.compile(
    r"(?<=:) (?:recovery [a-z]+\b|pip install |git config |echo ).*| *`recovery [^`]*`[^ ]*| *[^ ]+"
)
"""A word, or a suggested command: with a line break in it, it could not be pasted."""


def clock_time(seconds: float) -> str:
    """Return a time of this computer's time zone."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))


def width() -> int:
    """How wide a line may be. Without a terminal, nothing is cut."""
    return shutil.get_terminal_size((sys.maxsize, 24)).columns


def cut(text: str, cells_max: int | None = None) -> str:
    """Make a line harmless, and cut it at this width, by default that of the terminal."""
    text = printable(text)
    cells_max = width() if cells_max is None else cells_max
    return text if cell_len(text) <= cells_max else f"{set_cell_size(text, cells_max - 1)}…"


def table(rows: Sequence[Sequence[str]], numbers: Sequence[int] = ()) -> list[str]:
    """Return lines with aligned columns. Those in `numbers` are aligned to the right. The widest are cut to fit."""
    # Not `rich.table`: it takes a millisecond for a row, and a list can have a hundred thousand.
    widths = [max(cell_len(printable(text)) for text in column) for column in zip(*rows, strict=True)]
    line_cells = width()
    while sum(widths) + 2 * (len(widths) - 1) > line_cells and max(widths) > COLUMN_CELLS_MIN:
        widths[widths.index(max(widths))] -= 1

    def aligned(column: int, text: str) -> str:
        cells = widths[column]
        return text.rjust(cells) if column in numbers else set_cell_size(cut(text, cells), cells)

    return [cut("  ".join(aligned(*cell) for cell in enumerate(row)).rstrip(), line_cells) for row in rows]


def table_with_notes(rows: Sequence[Sequence[str]], numbers: Sequence[int] = ()) -> list[str]:
    """Return a table whose last column is never cut. A text that does not fit there is wrapped below its row."""
    lines = table(rows, numbers)
    if all(line.endswith(printable(row[-1])) for line, row in zip(lines, rows, strict=True)):
        return lines
    starts = table([row[:-1] for row in rows], numbers)
    start_cells = max(map(cell_len, starts)) + 2
    lines = []
    for start, row in zip(starts, rows, strict=True):
        line = (set_cell_size(start, start_cells) + printable(row[-1])).rstrip()
        if cell_len(line) > width():
            line = start if row is rows[0] else f"{start}\n{wrapped('  ' + printable(row[-1]))}"
        lines.append(line)
    return lines


def wrapped(text: str, indent_cells: int | None = None) -> str:
    """Break lines at the width of the terminal. By default, a line goes on two cells further in than it began."""
    return "\n".join(part for line in text.split("\n") for part in _parts(printable(line), width(), indent_cells))


def error_text(sentence: object) -> str:
    """Return an error for standard error, harmless and wrapped. It may repeat what a user wrote."""
    return "\n".join(_parts(printable(f"Error: {sentence}"), _error_width()))


def print_error(sentence: object) -> None:
    """Print an error."""
    print(error_text(sentence), file=sys.stderr, flush=True)


def _error_width() -> int:
    """The width of standard error, which can be a terminal while standard output is a pipe, or the other way round."""
    if (columns := os.environ.get("COLUMNS", "")).isdecimal() and int(columns):
        return int(columns)
    try:
        return os.get_terminal_size(sys.stderr.fileno()).columns or sys.maxsize
    except (OSError, ValueError):
        return sys.maxsize


def quotation(text: str) -> Iterator[str]:
    """Yield somebody's text with a bar before each line, so that none of it can pass for a line of ours."""
    cells_max = max(COLUMN_CELLS_MIN, width() - 4)
    for line in harmless(text).expandtabs().rstrip("\n").split("\n"):
        for part in _parts(line, cells_max, 0):
            yield from (f"  | {piece}".rstrip() for piece in chop_cells(part, cells_max) or [""])


def _parts(line: str, cells_max: int, indent_cells: int | None = None) -> Iterator[str]:
    part = ""
    continuation = " " * (len(line) - len(line.lstrip(" ")) + 2 if indent_cells is None else indent_cells)
    for word in UNBROKEN.findall(line):
        if part and cell_len(part + word) > cells_max:
            yield part
            part = continuation + word.lstrip(" ")
        else:
            part += word
    yield part


def reserve_output() -> TextIO:
    """Return standard output for our report alone. What users' code and its programs print goes to standard error."""
    output = os.fdopen(os.dup(1), "w", encoding=sys.stdout.encoding, errors="backslashreplace", closefd=False)
    os.dup2(2, 1)
    sys.stdout = sys.stderr
    return output
