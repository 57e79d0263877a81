"""Formats text for a terminal: masks URLs, escapes control characters, wraps and truncates lines, and aligns tables.

Widths are measured in terminal cells. A character occupies 0, 1 or 2 cells.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Iterator, Sequence
from typing import Final, TextIO

from rich.cells import cell_len, chop_cells, set_cell_size

from recovery.model.cut_texts import masked_text
from recovery.model.encoding.display import escape_multiline, printable
from recovery.model.secrets import masked_urls

COLUMN_CELLS_MIN: Final = 19
"""The minimum width to which a table column is truncated, so that ids and timestamps stay complete."""
LABEL_CELLS: Final = 12
"""The width of the label column, including its indentation, in the output of `show` and `schedule list`."""
UNBROKEN: Final = re.compile(
    r"(?<=:) (?:recovery [a-z]+\b|pip install |git config |echo ).*| *`recovery [^`]*`[^ ]*| *[^ ]+"
)
"""Matches text that wrapping must not split: a word, or a suggested command that the user may copy and paste."""


def width() -> int:
    """Return the terminal width in cells, or `sys.maxsize` if there is no terminal and COLUMNS is unset."""
    return shutil.get_terminal_size((sys.maxsize, 24)).columns


def _shown(line: str) -> str:
    return printable(masked_text(line))


def cut(text: str, cells_max: int | None = None) -> str:
    """Escape control characters in a line, and truncate it to the given width or the terminal's width."""
    text = _shown(text)
    cells_max = width() if cells_max is None else cells_max
    return text if cell_len(text) <= cells_max else f"{set_cell_size(text, cells_max - 1)}…"


def table(rows: Sequence[Sequence[str]], numbers: Sequence[int] = ()) -> list[str]:
    """Format rows as lines with aligned columns. Columns of numbers can be right-aligned.

    If the table is too wide for the terminal, the widest columns are truncated.
    """
    # `rich.table` is too slow: it takes a millisecond per row, and a list can have 100,000 rows.
    widths = [max(cell_len(_shown(text)) for text in column) for column in zip(*rows, strict=True)]
    line_cells = width()
    while sum(widths) + 2 * (len(widths) - 1) > line_cells and max(widths) > COLUMN_CELLS_MIN:
        widths[widths.index(max(widths))] -= 1

    def aligned(column: int, text: str) -> str:
        cells = widths[column]
        return text.rjust(cells) if column in numbers else set_cell_size(cut(text, cells), cells)

    return [cut("  ".join(aligned(*cell) for cell in enumerate(row)).rstrip(), line_cells) for row in rows]


def table_with_notes(rows: Sequence[Sequence[str]], numbers: Sequence[int] = ()) -> list[str]:
    """Format rows as a table without truncating the last column.

    If a value in the last column does not fit, it is moved below its row and wrapped.
    """
    lines = table(rows, numbers)
    if all(line.endswith(_shown(row[-1])) for line, row in zip(lines, rows, strict=True)):
        return lines
    starts = table([row[:-1] for row in rows], numbers)
    start_cells = max(map(cell_len, starts)) + 2
    lines = []
    for start, row in zip(starts, rows, strict=True):
        line = (set_cell_size(start, start_cells) + _shown(row[-1])).rstrip()
        if cell_len(line) > width():
            line = start if row is rows[0] else f"{start}\n{wrapped('  ' + _shown(row[-1]))}"
        lines.append(line)
    return lines


def without_empty_column(rows: Sequence[Sequence[str]], heading: str) -> Sequence[Sequence[str]]:
    """Leave the column with this heading out of a table, if no row has a value in it."""
    index = rows[0].index(heading)
    return rows if any(row[index] for row in rows[1:]) else [(*row[:index], *row[index + 1 :]) for row in rows]


def wrapped(text: str, indent_cells: int | None = None) -> str:
    """Escape control characters in a text, and wrap its lines at the terminal width.

    By default, continuation lines are indented by two more spaces than the line that they continue.
    """
    return "\n".join(part for line in text.split("\n") for part in _parts(_shown(line), width(), indent_cells))


def error_text(sentence: object) -> str:
    """Format an error message for standard error: add the prefix "Error:", escape control characters and wrap it.

    The message may safely contain user input.
    """
    return "\n".join(_parts(printable(f"Error: {sentence}"), _error_width()))


def print_error(sentence: object) -> None:
    """Print an error message to standard error, with the prefix "Error:"."""
    print(error_text(sentence), file=sys.stderr, flush=True)


def _error_width() -> int:
    """Return the terminal width for standard error.

    It is measured separately from standard output, because only one of the two may be a terminal.
    """
    if (columns := os.environ.get("COLUMNS", "")).isdecimal() and int(columns):
        return int(columns)
    try:
        return os.get_terminal_size(sys.stderr.fileno()).columns or sys.maxsize
    except (OSError, ValueError):
        return sys.maxsize


def quotation(text: str, *, is_whole: bool = False) -> Iterator[str]:
    """Yield the lines of untrusted text, wrapped and prefixed with a vertical bar.

    The prefix prevents the text from being mistaken for the command's own output. With `is_whole`, URLs are not masked.
    """
    text = text if is_whole else masked_urls(text)
    cells_max = max(COLUMN_CELLS_MIN, width() - 4)
    for line in escape_multiline(text).expandtabs().rstrip("\n").split("\n"):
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
    """Redirect standard output to standard error, and return a file that writes to the original standard output.

    This keeps anything that user code or its subprocesses print out of the command's own report.
    """
    output = os.fdopen(os.dup(1), "w", encoding=sys.stdout.encoding, errors="backslashreplace", closefd=False)
    os.dup2(2, 1)
    sys.stdout = sys.stderr
    return output
