"""The report of a scenario: JSON with every round, and the medians as a page, a picture and text for the terminal."""

from __future__ import annotations

import json
import math
import os
import platform
import sys
import tempfile
import textwrap
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import takewhile
from operator import itemgetter
from pathlib import Path

import recovery

from . import cpu
from .databases import Database
from .measure import (
    COLUMNS,
    DISTANT_WORK,
    ONE_TRANSACTION,
    Marked,
    Point,
    cell,
    counted,
    medians,
    medians_with_spread,
    percentile_ms,
    two_digits,
)

SYNCS = 50
GAP = "  "
CPU_COLUMNS = {"worker_cpu_ms_per_task": "worker_CPU_ms", "cpu_ms_per_task": "total_CPU_ms"}
CONTENTION = ("contention", "distant")
"""The scenarios that have a small run, and whose reports begin with a summary."""
SMALL_RUN = "This is a small run. --full measures every way to claim, with more workers."


@dataclass(frozen=True)
class Section:
    """The rounds of one scenario. A report is named after its last section, and may open with another scenario."""

    name: str
    description: str
    points: list[Point]
    terminal_columns: Sequence[str] = ()
    """The columns that a terminal shows, if not all."""
    is_small: bool = False
    """Whether it is part of a small run, for which a terminal shows a chart in place of the summary."""

    @property
    def rows(self) -> list[Point]:
        """The medians of the rounds."""
        return (medians_with_spread if "spread_percent" in self.terminal_columns else medians)(self.points)


def _measured(sections: Sequence[Section]) -> list[Section]:
    return [section for section in sections if section.points]


def _summary(section: Section) -> tuple[str, list[Point]]:
    """A caption, and the rates on the first database, with a column for each number of workers."""
    database = section.points[0]["database"]
    rows = sorted((_marked(row) for row in section.rows if row["database"] == database), key=itemgetter("workers"))
    most = rows[-1]["workers"]
    lines: dict[str, Point] = {}
    for row in rows:
        name = _summary_name(row, rows)
        line = lines.setdefault(name, {"worker": name})
        line["1_worker" if row["workers"] == 1 else f"{row['workers']}_workers"] = row["tasks_per_second"]
        if row["workers"] == most:
            line |= {column: row[figure] for figure, column in CPU_COLUMNS.items() if figure in row}
    caption = (
        f"Tasks per second on {database}, with {_distance(rows[0])}. "
        "A claim takes one task, unless the row names a batch. "
        f'Rows with "{ONE_TRANSACTION.strip()}" finish a task and claim the next in one transaction. '
        "CPU times are for one task, with the most workers. The total is the whole machine's, including other programs."
    )
    return caption, [lines[name] for name in sorted(lines, key=lambda name: (", batch" in name, name.lower()))]


def _summary_name(row: Point, rows: Sequence[Point]) -> str:
    if row["worker"] == DISTANT_WORK:  # Its batch grows with the number of workers.
        return f"{cell(DISTANT_WORK)}, batch up to {max(other['batch'] for other in rows)}"
    return cell(row["worker"]) + ("" if row["batch"] == 1 else f", batch {row['batch']}")


def _chart(section: Section) -> Iterator[str]:
    """A caption, and a bar for each rate on the first database, grouped by the number of workers."""
    database = section.points[0]["database"]
    rows = [_marked(row) for row in section.rows if row["database"] == database]
    name_width = max(len(_summary_name(row, rows)) for row in rows)
    rate_width = max(len(cell(row["tasks_per_second"])) for row in rows)
    fastest = max(row["tasks_per_second"] for row in rows)
    yield f"Tasks per second on {database}, with {_distance(rows[0])}:"
    for workers in sorted({row["workers"] for row in rows}):
        lines = [counted(workers, "worker")]
        for row in (row for row in rows if row["workers"] == workers):
            rate = row["tasks_per_second"]
            label = f"{GAP}{_summary_name(row, rows):{name_width}}{GAP}{cell(rate):>{rate_width}}{GAP}"
            lines.append(label + "#" * math.ceil((COLUMNS - len(label)) * (rate / fastest)))
        yield "\n".join(lines)


def _distance(row: Point) -> str:
    return "a simulated distance" if row.get("added_delay_ms") else "no added delay"


def _marked(point: Point) -> Point:
    """Return the point, with its rate marked if the CPU limited it."""
    return point | {"tasks_per_second": Marked(point["tasks_per_second"])} if cpu.is_limited(point) else point


def _footnotes(points: Sequence[Point]) -> list[str]:
    return [cpu.FOOTNOTE] if any(_has(points, column, Marked) for column in _columns(points)) else []


def prepare_folder(folder: Path) -> None:
    """Create the folder of --out, before anything is measured. Raises Misconfigured."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=folder).close()
    except OSError as error:
        reason = f"--out: cannot write to {str(folder)!r}: {error.strerror}. Name another folder."
        raise recovery.Misconfigured(reason) from error


def save(folder: Path, sections: Sequence[Section], conditions: str, conclusion: str = "") -> None:
    """Write NAME.json, NAME.png and NAME.md. An opening section also gets a picture of its own."""
    *openings, main = sections
    document: dict[str, object] = {"scenario": main.name, "conditions": conditions, "points": main.points}
    if openings:
        document["other_scenarios"] = {section.name: section.points for section in openings}
    (folder / f"{main.name}.json").write_text(json.dumps(document, indent=1) + "\n", encoding="utf-8")
    parts = [f"# {title(main.name)}", SMALL_RUN if main.is_small else ""]
    if main.name in CONTENTION:
        caption, lines = _summary(sections[0])
        image = picture(folder, main.name, [row for section in sections for row in section.rows])
        parts += [caption, table(lines), conclusion, image]
        for section in _measured(sections):
            parts += [section.description, table(section.rows)]
        for section in openings if image else ():
            picture(folder, section.name, section.rows)
    else:
        parts.append(conclusion)
        for section in sections:
            parts += [picture(folder, section.name, section.rows), section.description, table(section.rows)]
    page = "\n\n".join(part.strip() for part in [*parts, conditions] if part) + "\n"
    (folder / f"{main.name}.md").write_text(page, encoding="utf-8")


def picture(folder: Path, name: str, points: list[Point]) -> str:
    """Write NAME.png, and return the Markdown that shows it. Without matplotlib there is no picture."""
    try:
        from .pictures import draw
    except ImportError:
        print("There is no picture, because matplotlib is missing: pip install matplotlib", file=sys.stderr)
        return ""
    draw(name, points, folder / f"{name}.png")
    return f"![{name}]({name}.png)\n\n"


def title(name: str) -> str:
    """The heading of a scenario."""
    return name.replace("-", " ").capitalize()


def table(points: Sequence[Point]) -> str:
    """A Markdown table with a row for each point."""
    points = list(map(_marked, points))
    columns = _columns(points)
    lines = [[column.replace("_", " ") for column in columns]]
    lines += [["---" if _has(points, column, str) else "---:" for column in columns]]
    lines += [[cell(point.get(column)) for column in columns] for point in points]
    return "\n\n".join(["\n".join(f"| {' | '.join(line)} |" for line in lines), *_footnotes(points)])


def text(sections: Sequence[Section], conditions: str, conclusion: str = "") -> str:
    """The report for a terminal of 80 columns."""
    parts = [title(sections[-1].name)]
    if sections[0].is_small:
        parts.append(SMALL_RUN)
    elif sections[0].name in CONTENTION:
        caption, lines = _summary(sections[0])
        parts += [_wrapped(caption), *_narrow_tables(lines)]
    for section in _measured(sections):
        parts += map(_wrapped, section.description.split("\n\n"))
        rows = [_with_columns(_marked(row), section.terminal_columns) for row in section.rows]
        for database in dict.fromkeys(row["database"] for row in rows):
            parts += [f"{database}:", *_narrow_tables([row for row in rows if row["database"] == database])]
    parts.append(_wrapped(conditions))
    if sections[0].is_small:
        parts += _chart(sections[0])
    parts += map(_wrapped, conclusion.split("\n\n"))
    return "\n\n".join(filter(None, parts)) + "\n"


def _with_columns(point: Point, names: Sequence[str]) -> Point:
    """The point with only its database and these columns, in this order. Without names it keeps all."""
    names = names or sorted(point, key=lambda name: isinstance(point[name], float))
    return {name: point[name] for name in ("database", *names) if name in point}


def _wrapped(paragraph: str) -> str:
    return textwrap.fill(" ".join(paragraph.split()), COLUMNS, break_on_hyphens=False)


def _narrow_tables(points: Sequence[Point]) -> Iterator[str]:
    """As many tables as the values need. Each repeats the columns that say what was measured."""
    columns = [column for column in _columns(points) if column != "database"]
    keys = list(takewhile(lambda column: not _has(points, column, float), columns))
    shown: list[str] = []
    for column in (column for column in columns if column not in keys):
        if shown and max(map(len, _aligned(points, [*keys, *shown, column]))) > COLUMNS:
            yield "\n".join(_aligned(points, [*keys, *shown]))
            shown = []
        shown.append(column)
    yield "\n".join(_aligned(points, [*keys, *shown]))
    yield from map(_wrapped, _footnotes(points))


def _aligned(points: Sequence[Point], columns: Sequence[str]) -> list[str]:
    """The lines of a table whose headings take several lines, so that its columns are narrow."""
    blocks = []
    for column in columns:
        cells = [cell(point.get(column)) or "-" for point in points]
        width = max(map(len, [*cells, *column.split("_")]))
        lines = [*textwrap.wrap(column.replace("_", " "), width), "-" * width, *cells]
        blocks.append([line.ljust(width) if _has(points, column, str) else line.rjust(width) for line in lines])
    height = max(map(len, blocks))
    padded = ([" " * len(block[0])] * (height - len(block)) + block for block in blocks)
    return [GAP.join(line).rstrip() for line in zip(*padded, strict=True)]


def _columns(points: Sequence[Point]) -> list[str]:
    """Not every point has every column. The one with the most decides the order."""
    return list(dict.fromkeys(column for point in sorted(points, key=len, reverse=True) for column in point))


def _has(points: Sequence[Point], column: str, kind: type) -> bool:
    return any(isinstance(point.get(column), kind) for point in points)


def conditions(databases: Sequence[Database], rounds: int = 1) -> str:
    """The date, the versions and the machine. Nothing that names a host or a person."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    facts = [
        f"{datetime.now(UTC):%Y-%m-%d}",
        *([f"medians of {rounds} rounds"] if rounds > 1 else []),
        f"recovery {recovery.__version__}",
        f"Python {platform.python_version()}",
        f"{cores} cores ({platform.machine()})",
        f"one sync of the disk takes {two_digits(disk_sync_ms())} ms",
    ]
    return ", ".join([*facts, *(f"{database.name}: {_version(database)}" for database in databases)]) + "."


def disk_sync_ms() -> float:
    """The time in which the disk for temporary files stores 4 KiB. Every commit waits for at least one sync."""
    durations = []
    with tempfile.TemporaryFile() as file:
        for _ in range(SYNCS):
            file.write(bytes(4096))
            file.flush()
            started = time.perf_counter()
            os.fsync(file.fileno())
            durations.append(time.perf_counter() - started)
    return percentile_ms(durations, 50)


def _version(database: Database) -> str:
    with database.new_tables() as tables:
        engine = recovery.open_engine(tables.url)
        with engine.connect() as connection:
            version = connection.dialect.server_version_info or ()
        engine.dispose()
    return ".".join(map(str, version))
