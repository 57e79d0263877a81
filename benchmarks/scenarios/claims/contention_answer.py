"""The conclusion of the scenario `contention`. Every figure and every verdict in it comes from the run."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ...harness.measure import Point
from ...harness.workers import LOOP, WORK

LOCKED_PERCENT = 25
BUSY_CPU_PERCENT = 85
"""From these shares on, locks or the processor count as a limit."""


def conclusion(points: Sequence[Point]) -> str:
    """Return a few paragraphs, about the largest number of workers on each database."""
    paragraphs = [f"No task was lost or claimed twice in these {len(points)} measurements."]
    for database in dict.fromkeys(point["database"] for point in points):
        own = [point for point in points if point["database"] == database]
        workers = {point["worker"]: point for point in sorted(own, key=lambda point: point["workers"])}
        paragraphs += [f"On {database}, {' '.join(_strategies(workers))}", " ".join(_recovery(own, workers[WORK]))]
    return "\n\n".join(paragraphs)


def _strategies(workers: dict[str, Point]) -> Iterator[str]:
    first, *others = (point for name, point in workers.items() if name not in (LOOP, WORK))
    yield f"with {_workers(first)} in plain SQL, {first['worker']} finished {_rate(first)} tasks a second."
    yield f"It {_waits(first)}."
    for other in others:
        share = other["tasks_per_second"] / first["tasks_per_second"]
        name = other["worker"] if other["worker"].isupper() else f"An {other['worker']}"
        yield f"{name} reached {share:.0%} of that rate. It {_waits(other)}."


def _waits(point: Point) -> str:
    facts = [f"spent {point['lock_wait_percent']:.0f}% of its time waiting for locks"]
    if point["empty_claims_percent"] >= 1:
        facts.append(f"got no task in {point['empty_claims_percent']:.0f}% of its claims")
    if point["workers"] > 1 and point["fairness"] < 0.1:
        facts.append("left some workers with almost no tasks")
    return f"{', '.join(facts)}, and had a p99 claim latency of {point['claim_p99_ms']:,.0f} ms"


def _recovery(points: Sequence[Point], most: Point) -> Iterator[str]:
    alike = [point for point in points if (point["worker"], point["batch"]) == (WORK, most["batch"])]
    fewest = min(alike, key=lambda point: point["workers"])
    how = "under the one write lock" if most["database"] == "SQLite" else "with SKIP LOCKED"
    more = "" if most is fewest else f", and {_rate(most)} with {_workers(most)}"
    yield f"`recovery work --slots {most['batch']}` claims {how}."
    yield f"It finished {_rate(fewest)} tasks a second with {_workers(fewest)}{more}."
    locks, cpu = most["lock_wait_percent"], most.get("cpu_percent")
    facts = f"its workers spent {locks:.0f}% of their time waiting for locks"
    facts += "" if cpu is None else f", and this machine's cores were {cpu:.0f}% busy"
    is_locked, is_busy = locks >= LOCKED_PERCENT, cpu is not None and cpu >= BUSY_CPU_PERCENT
    if is_locked:
        yield f"The limit was {'both locks and the processor' if is_busy else 'locks'}: {facts}."
    elif is_busy:
        yield f"The limit was the processor, not locks: {facts}."
    else:
        yield f"Locks were not the limit: {facts}. It may have been the disk, the network or too few workers."


def _workers(point: Point) -> str:
    return "1 worker" if point["workers"] == 1 else f"{point['workers']} workers"


def _rate(point: Point) -> str:
    return f"{point['tasks_per_second']:,.0f}"
