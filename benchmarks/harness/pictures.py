"""The picture of each scenario."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

from matplotlib import rc_context
from matplotlib.axes import Axes
from matplotlib.figure import Figure, SubFigure

from . import cpu
from .measure import DISTANT_WORK, LABELS, ONE_TRANSACTION, STAGES, Point, cell, two_digits

COLOURS = {"SQLite": "#d9762b", "PostgreSQL": "#2f6fb0", "PostgreSQL in a container": "#7fb0dc"}
STAGE_COLOURS = ("#1f4e79", "#2f6fb0", "#5b8fc4", "#7a3f10", "#b3601f", "#d9762b")
OURS, OTHERS = "#2f6fb0", "#b5b5b5"
LABEL_BOX = {"facecolor": "white", "edgecolor": "none", "pad": 1}
"""Keeps a reference line from running through a bar's label."""
STYLE: dict[Any, Any] = {
    "font.size": 10,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.axisbelow": True,
    "axes.titleweight": "bold",
    "grid.color": "#e2e2e2",
    "legend.frameon": False,
}


@dataclass(frozen=True)
class Lines:
    """A picture with a panel for each value of one column, and in it a line for each database."""

    panels: str
    x: str
    y: str
    x_label: str
    y_label: str
    title: Callable[[Any], str]
    same_scale: bool = True


CONTENTION = {
    "tasks_per_second": "Tasks per second",
    "lock_wait_percent": "Time waiting for locks, %",
    "claim_p99_ms": "Claim latency (p99), ms",
}
CONTENTION_NOTE = (
    "Compare the dashed lines with each other: plain SQL claims one task at a time, and skips most of what a queue "
    "does.\nA claim of recovery work takes as many tasks as it has free slots, and also stores the last results."
    "\n(1 tx): one transaction finishes a task and claims the next."
)
WORKER_COLOURS = {
    "loop": "#7fb0dc",
    "TaskRepository": "#8e5bb5",
    "real TaskRepository": "#8e5bb5",
    "recovery work": "#1f4e79",
    "SKIP LOCKED": "#2e8b57",
    "BEGIN IMMEDIATE": "#2e8b57",
    "FOR UPDATE": "#c0392b",
    "advisory lock": "#999999",
    "optimistic update": "#d9a02b",
    "plain SKIP LOCKED": "#2e8b57",
    "plain FOR UPDATE": "#c0392b",
}
LOOPS = ("loop", "TaskRepository")
LINES = {
    "callers": Lines(
        "call", "callers", "calls_per_second", "threads that call at the same time", "calls per second",
        lambda call: f"queue.{call}(…)",
    ),
    "growth": Lines(
        "other_tasks", "rows", "whole_way_ms", "other tasks in the tables", "from sender to receipt, ms (median)",
        lambda state: f"Beside tasks that {'are finished' if state == 'finished' else 'wait'}",
    ),
    "status": Lines("view", "ended_tasks", "median_ms", "ended tasks", "ms (median)", str, same_scale=False),
    "memory": Lines("queue", "tasks", "worker_mb", "tasks done", "resident memory, MB", str),
}  # fmt: skip
BARS = {
    "peers": ("tasks_processed_per_second", "{queue}", "{database}, {panel}: tasks per second"),
    "same-handler": ("tasks_per_second", "{queue}", "{handler}, slots: {slots}, tasks per second on {database}"),
    "shapes": ("ratio", "{shape}: {workers} x {worker}, batch {batch}", "{database}: share of the baseline's speed"),
    "strategies": ("tasks_per_second", "{strategy}", "{database}, workers: {workers}: tasks per second"),
    "floor": ("ratio", "{work}", "{database}: share of the speed of plain SQL"),
    "round-trips": ("round_trips", "{call}", "{database}: round trips"),
    "cost": ("estimated_tasks_per_second", "{use}", "{database} with 16 cores: tasks per second (an estimate)"),
    "storage": ("bytes_per_task", "{database}", "Bytes that a finished task takes"),
    "purge": ("ratio", "purge", "{database}: tasks deleted in the time that it takes to end one"),
    "sending": ("tasks_enqueued_per_second", "{queue}", "{database}: tasks sent per second, {callers} at a time"),
    "send-cost": ("cpu_us_per_message", "{queue}", "{driver}, sends: {sends}: CPU microseconds for each message"),
    "senders": ("tasks_sent_per_second", "{processes} processes", "{database}: tasks sent per second"),
    "latency": ("median_ms", "{queue}", "{database}: ms from send to the handler (median)"),
    "waiting": ("tasks_per_second", "{queue}", "{database}: plain tasks per second, --slots {slots}"),
    "fan-out": ("median_ms", "{calls} calls", "{database}: ms for one request (median)"),
    "calls": ("requests_per_second", "{queue}", "{database}: requests with three calls per second"),
    "footprint": ("command_mb", "--slots {slots}", "{database}: memory of recovery work, MB"),
}
FIGURES = {
    "example": (
        "{database}",
        {
            "tasks_per_second": "Tasks per second",
            "round_trips_per_task": "Round trips of a task",
            "round_trips_per_send": "Round trips of a send",
            "connections": "Worker connections",
        },
    ),
    "fleet": (
        "{database}, workers: {workers}, queues: {queues}",
        {
            "claims_per_task": "Claims per task",
            "total_cpu_ms_per_task": "CPU per task, ms",
            "connections_per_process": "Connections per process",
            "wait_median_ms": "Wait (median), ms",
            "burst_ms": "Start of a burst, ms",
        },
    ),
}
"""The heading of each row of panels, and the title of each figure's panel."""


def draw(name: str, points: list[Point], file: Path) -> None:
    """Draw the picture of a scenario."""
    if name == "peers":
        points = _headline_peers(points)
    if name == "shapes":
        points = [_with_delay(point) for point in points]
    with rc_context(STYLE):
        figure = Figure(layout="constrained")
        if name in ("contention", "distant"):
            _contention(figure, points)
        elif name == "end-to-end":
            _stages(figure, points)
        elif name == "steady":
            _over_time(figure, points)
        elif name == "cost" and not all(BARS[name][0] in point for point in points):
            _bars(figure, points, "wal_bytes", "{use}", "{database}: bytes of WAL for each task")
        elif name in FIGURES:
            _figures(figure, points, *FIGURES[name])
        elif name in BARS:
            _bars(figure, points, *BARS[name])
        else:
            _lines(figure, points, LINES[name])
        figure.savefig(file, dpi=144)


def _contention(figure: Figure, points: list[Point]) -> None:
    """A row for each distant database, and below them one for each database without a delay."""
    distant = [point for point in points if "round_trip_ms" in point]
    near = [point for point in points if point not in distant]
    # Large batches would dwarf the rest.
    near = [point for point in near if point["worker"] not in LOOPS or point["batch"] == 1] or near
    rows = [(_distant_row, own) for own in _grouped(distant, "{database} {added_delay_ms}").values()]
    rows += [(_near_row, own) for own in _grouped(near, "{database}").values()]
    heights = [3.8 if draw_row is _distant_row else 2.9 for draw_row, _ in rows]
    figure.set_size_inches(11, 0.5 + sum(heights))
    parts = figure.subfigures(len(rows), squeeze=False, height_ratios=heights, hspace=0.04)[:, 0]
    for part, (draw_row, own) in zip(parts, rows, strict=True):
        draw_row(part, own)
    if any(_contention_line(point).startswith("plain") for point in near):
        parts[-1].supxlabel(CONTENTION_NOTE, fontsize=9)


def _distant_row(part: SubFigure, points: list[Point]) -> None:
    distance_ms = median(point["round_trip_ms"] for point in points)
    heading = f"{points[0]['database']}, {distance_ms:.0f} ms away, with handlers that wait 20 ms"
    heading += " (both simulated)" if points[0]["added_delay_ms"] else ""
    part.suptitle(heading, x=0.005, ha="left", fontweight="bold")
    rows = _grouped(points, "{worker}")
    if DISTANT_WORK in rows:
        rates, waits, batches = part.subplots(1, 3, width_ratios=(2, 1, 1.1))
        _batches_panel(batches, rows.pop(DISTANT_WORK))
    else:
        rates, waits = part.subplots(1, 2, width_ratios=(2, 1))
    # Where a loop was measured both ways, show the faster one.
    lines = {
        cell(name).removesuffix(ONE_TRANSACTION): own
        for name, own in rows.items()
        if name + ONE_TRANSACTION not in rows
    }
    ranked = sorted(lines.items(), key=lambda line: -line[1][-1]["tasks_per_second"])
    lines = {f"{name}: {two_digits(own[-1]['tasks_per_second'])}": own for name, own in ranked}
    _workers_panel(rates, lines, "tasks_per_second")
    _workers_panel(waits, lines, "lock_wait_percent")
    rates.legend(loc="upper left", title="One task in each claim", alignment="left")


def _batches_panel(axes: Axes, points: list[Point]) -> None:
    """Show `recovery work` apart, because each of its claims takes several tasks."""
    names = [f"{point['workers']}\n({point['batch']})" for point in points]
    bars = axes.bar(names, [point["tasks_per_second"] for point in points], color=OTHERS)
    labels = [two_digits(point["tasks_per_second"]) + "\n(CPU limit)" * cpu.is_limited(point) for point in points]
    axes.bar_label(bars, labels, padding=2)
    axes.set_title(
        "recovery work claims in batches:\ntasks per second, on its own scale", fontsize=10, fontweight="normal"
    )
    axes.set_xlabel("slots (batch size)")
    axes.margins(y=0.15)
    axes.yaxis.set_visible(False)
    axes.spines.left.set_visible(False)


def _near_row(part: SubFigure, points: list[Point]) -> None:
    heading = f"{points[0]['database']}, with no added delay and handlers that do nothing"
    part.suptitle(heading, x=0.005, ha="left", fontweight="bold")
    lines = _grouped([point | {"line": _contention_line(point)} for point in points], "{line}")
    for axes, column in zip(part.subplots(1, len(CONTENTION)), CONTENTION, strict=True):
        _workers_panel(axes, lines, column)
    axes.legend(loc="center left", bbox_to_anchor=(1, 0.5), fontsize=9)


def _workers_panel(axes: Axes, lines: dict[str, list[Point]], column: str) -> None:
    """Plot one column against the number of workers, with a line for each way to claim."""
    counts = sorted({point["workers"] for own in lines.values() for point in own})
    for line, own in lines.items():
        shown = [point for point in own if column in point]
        positions = [counts.index(point["workers"]) for point in shown]
        style = "s--" if line.startswith("plain") else "o-"
        colour = WORKER_COLOURS[own[0]["worker"].removesuffix(ONE_TRANSACTION)]
        markers: dict[str, Any] = {"markersize": 4}
        if line.endswith(ONE_TRANSACTION):
            markers = {"markersize": 6, "markerfacecolor": "white"}
        axes.plot(positions, [point[column] for point in shown], style, color=colour, label=line, **markers)
    if limited := [point for own in lines.values() for point in own if column in point and cpu.is_limited(point)]:
        positions = [counts.index(point["workers"]) for point in limited]
        axes.plot(positions, [point[column] for point in limited], "kx", markersize=8, label=cpu.LIMITED)
    axes.set_title(CONTENTION[column], fontsize=10, fontweight="normal")
    axes.set_xticks(range(len(counts)), map(str, counts))
    axes.set(xlabel="workers", ylim=(-4, 100) if column.endswith("percent") else (0, 1.05 * axes.get_ylim()[1]))
    axes.yaxis.set_major_formatter("{x:,.0f}")
    axes.grid(axis="y")


def _contention_line(point: Point) -> str:
    worker = point["worker"]
    if worker == f"TaskRepository{ONE_TRANSACTION}":
        return cell(worker)
    if worker in LOOPS:
        return cell(worker) + (", one task at a time" if point["batch"] == 1 else f", batches of {point['batch']}")
    return f"{worker} --slots {point['batch']}" if worker == "recovery work" else f"plain SQL: {worker}"


def _with_delay(point: Point) -> Point:
    return (
        point | {"shape": f"{point['shape']} (+{two_digits(point['delay_ms'])} ms)"} if "delay_ms" in point else point
    )


def _headline_peers(points: list[Point]) -> list[Point]:
    """Choose the comparisons that most users ask for, with workers that may run equally many tasks at once."""
    workers = [point | {"panel": _peers_panel(point)} for point in points if "slots" in point]
    usual = [
        point
        for point in workers
        if point["slots"] == 1
        or (point["slots"] == 10 and point["database"] != "SQLite" and "no limit" not in point["queue"])
    ]
    return usual or workers or [point | {"panel": "one process"} for point in points]


def _peers_panel(point: Point) -> str:
    slots = "one slot" if point["slots"] == 1 else f"{point['slots']} slots"
    slots += f", prefetch={point['prefetch']}" if point.get("prefetch") else ""
    return slots + (f", handlers wait {point['handler_ms']} ms" if point["handler_ms"] else "")


def _bar_name(point: Point, template: str) -> str:
    """Fill in the template with the same names that the report's table shows."""
    return template.format_map({column: LABELS.get(str(value), value) for column, value in point.items()})


def _bar_text(point: Point, column: str, panel: list[Point]) -> str:
    """Another queue's bar also says how long ours is beside it."""
    ours = next((other[column] for other in panel if _is_ours(other)), None)
    is_compared = ours is not None and column != "ratio" and "ratio" in point and not _is_ours(point)
    return cell(point[column]) + (f"  (recovery: {two_digits(ours / point[column])}x)" if is_compared else "")


def _values(points: list[Point], column: str) -> list[Any]:
    """The different values of a column, in the order in which they come."""
    return list(dict.fromkeys(point[column] for point in points))


def _grouped(points: list[Point], template: str) -> dict[str, list[Point]]:
    """The points, by the text that each makes of a template."""
    groups: dict[str, list[Point]] = {}
    for point in points:
        groups.setdefault(template.format_map(point), []).append(point)
    return groups


def _lines(figure: Figure, points: list[Point], lines: Lines) -> None:
    panels = _values(points, lines.panels)
    figure.set_size_inches(9.6, 3.6)
    subplots = figure.subplots(1, len(panels), squeeze=False, sharey=lines.same_scale)[0]
    for axes, panel in zip(subplots, panels, strict=True):
        shown = [point for point in points if point[lines.panels] == panel]
        positions = {value: position for position, value in enumerate(sorted(_values(shown, lines.x)))}
        for database in _values(shown, "database"):
            own = [point for point in shown if point["database"] == database]
            x, y = [positions[point[lines.x]] for point in own], [point[lines.y] for point in own]
            axes.plot(x, y, "o-", color=COLOURS[database], label=database)
        axes.set_title(lines.title(panel))
        axes.set_xticks(range(len(positions)), [f"{value:,}" for value in positions])
        axes.yaxis.get_major_locator().set_params(integer=True)
        axes.yaxis.set_major_formatter("{x:,.0f}")
        axes.grid(axis="y")
        axes.set_xlabel(lines.x_label)
    for axes in subplots:  # only now, because panels with the same scale must all fit
        axes.set_ylim(0, 1.05 * axes.get_ylim()[1])
    figure.axes[0].set_ylabel(lines.y_label)
    figure.axes[0].legend()


def _over_time(figure: Figure, points: list[Point]) -> None:
    """The wait and the size of the tables during a long run, with a row for each database."""
    databases = _values(points, "database")
    figure.set_size_inches(11, 0.2 + 2.7 * len(databases))
    titles = {"wait_p99_ms": "Wait for a worker (p99), ms", "stored_mb": "Stored, MB", "rows": "Rows in tasks"}
    for row, database in zip(figure.subplots(len(databases), 3, squeeze=False), databases, strict=True):
        own = [point for point in points if point["database"] == database]
        minutes = [point["minute"] for point in own]
        held = [at for at, point in enumerate(own) if "snapshot" in point]
        for axes, (column, title) in zip(row, titles.items(), strict=True):
            axes.plot(minutes, [point.get(column) for point in own], "o-", color=COLOURS[database], markersize=3)
            if held:
                axes.axvspan(minutes[held[0] - 1], minutes[held[-1]], color="#eeeeee", zorder=0, label="snapshot held")
            axes.set(xlabel="minutes", ylim=(0, 1.05 * axes.get_ylim()[1]))
            axes.set_title(title, fontsize=10)
            axes.yaxis.set_major_formatter("{x:,.0f}")
            axes.grid(axis="y")
        row[0].set_ylabel(database, fontweight="bold")
        if held:
            row[-1].legend(loc="lower center")


def _stages(figure: Figure, points: list[Point]) -> None:
    """A bar for each database, made of the stages."""
    figure.set_size_inches(9.6, 1.4 + 0.6 * len(points))
    axes = figure.subplots()
    left = [0.0] * len(points)
    for stage, colour in zip(STAGES, STAGE_COLOURS, strict=True):
        widths = [point[f"{stage}_ms"] for point in points]
        bars = axes.barh(range(len(points)), widths, 0.6, left=left, color=colour, label=stage)
        axes.bar_label(bars, [two_digits(width) for width in widths], label_type="center", color="white", fontsize=8)
        left = [before + width for before, width in zip(left, widths, strict=True)]
    axes.bar_label(bars, [f"together {two_digits(point['whole_way_ms'])} ms" for point in points], padding=4)
    axes.set_yticks(range(len(points)), [point["database"] for point in points])
    axes.invert_yaxis()
    axes.margins(x=0.15)
    axes.set_xlabel("milliseconds; medians of each call, and of all together")
    figure.legend(loc="outside upper center", ncols=len(STAGES))


def _bars(figure: Figure, points: list[Point], column: str, label: str, title: str) -> None:
    """A panel for each title, and in it a bar for each label. Both are templates that a point fills."""
    panels = _grouped(points, title)
    heights = [len(own) for own in panels.values()]
    figure.set_size_inches(8, 0.28 * sum(heights) + 0.5 * len(heights))
    same_scale = column not in (BARS["peers"][0], BARS["send-cost"][0])  # The small values would vanish.
    subplots = figure.subplots(len(heights), squeeze=False, sharex=same_scale, height_ratios=heights)[:, 0]
    for axes, (heading, own) in zip(subplots, panels.items(), strict=True):
        ranked = own[::-1] if column == "ratio" else sorted(own, key=lambda point: point[column])
        values = [point[column] for point in ranked]
        colours = [OURS if _is_ours(point) else OTHERS for point in ranked]
        bars = axes.barh([_bar_name(point, label) for point in ranked], values, color=colours)
        axes.bar_label(bars, [_bar_text(point, column, own) for point in ranked], padding=3, bbox=LABEL_BOX)
        if column == "ratio":
            axes.axvline(1, color=OTHERS, linestyle=":", zorder=0)
        axes.margins(x=0.55 if column != "ratio" and any("ratio" in point for point in points) else 0.12)
        axes.xaxis.set_visible(False)
        axes.spines.bottom.set_visible(False)
        axes.set_title(heading, fontsize=10, loc="left")


def _figures(figure: Figure, points: list[Point], heading: str, titles: dict[str, str]) -> None:
    """A row for each heading, in it a panel for each figure that was measured, and in that a bar for each queue."""
    rows = _grouped(points, heading)
    columns = [column for column in titles if any(column in point for point in points)]
    heights = [0.7 + 0.3 * len(own) for own in rows.values()]
    figure.set_size_inches(11, sum(heights))
    parts = figure.subfigures(len(rows), squeeze=False, height_ratios=heights)[:, 0]
    for part, (title, own) in zip(parts, rows.items(), strict=True):
        part.suptitle(title, x=0.005, ha="left", fontweight="bold")
        for axes, column in zip(part.subplots(1, len(columns), squeeze=False, sharey=True)[0], columns, strict=True):
            colours = [OURS if _is_ours(point) else OTHERS for point in own]
            bars = axes.barh([point["queue"] for point in own], [point.get(column, 0) for point in own], color=colours)
            axes.bar_label(bars, [cell(point.get(column)) for point in own], padding=3)
            axes.set_title(titles[column], fontsize=10, fontweight="normal", loc="left")
            axes.set_xlim(0, 1.35 * max(point.get(column, 0) for point in points) or 1)
            axes.xaxis.set_visible(False)
            axes.spines.bottom.set_visible(False)
            axes.set_visible(any(column in point for point in own))
        axes.invert_yaxis()


def _is_ours(point: Point) -> bool:
    return str(point.get("queue") or point.get("strategy") or "recovery").startswith("recovery")


def draw_timeline(progress: dict[str, list[float]], faults: dict[str, list[float]], folder: Path) -> None:
    """Draw a torture: how the work went on, and below it the faults. Each list has times."""
    start = min((at for times in (*progress.values(), *faults.values()) for at in times), default=0)
    with rc_context(STYLE):
        figure = Figure((9.6, 5.4), layout="constrained")
        above, below = figure.subplots(2, sharex=True, height_ratios=(2, 1))
        for label, times in progress.items():
            above.plot(sorted(at - start for at in times), range(len(times)), drawstyle="steps-post", label=label)
        above.legend()
        for label, times in faults.items():
            below.plot([at - start for at in times], [label] * len(times), "|", color="#444444")
        below.margins(y=0.15)
        below.set_xlabel("seconds")
        for suffix in ("png", "svg"):
            figure.savefig(folder / f"timeline.{suffix}", dpi=144)
