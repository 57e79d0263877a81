"""Claims in the shapes that a real database has. Each shape takes turns with its baseline.

`queues`: the workers name 30 queues, and one has work; the baseline names one. `delayed`: `--rows` tasks (by default
100,000) of a higher priority are delayed until tomorrow; the baseline has none. `snapshot`: a report has kept its
snapshot while 0.6 times as many tasks passed; the baseline has no report. `outage`: every handler raises `Later`; in
the baseline all succeed. `network`: a proxy holds back each round trip; in the baseline it only passes them on.
`limited`: the queue has a rate and a cap that are too high to hold a task back; the baseline has no limits.
`tenants`: one tenant sends `--tasks` at once, and meanwhile 20 small tenants send one task at a time. 1% of the tasks
are retried. The queue has `per_tenant`, set to the number of slots. It is compared with no limits, and with `running`.

The ratio is the median of the turns' own ratios, so it need not equal the quotient of the two rates. The delay is how
much longer a round trip took than in the baseline, measured during the turns. The other columns are those of
`contention`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace

from recovery import Queue
from recovery.model.messages import DEFAULT_QUEUE
from recovery.model.queue_limits import RUNNING_MAX

from ...harness import rows, server
from ...harness.databases import DAY_SECONDS, Database, Tables
from ...harness.measure import TURNS, Point, Sizes, cell, in_turns, medians, say
from ...harness.workers import LOOP, WORK, Plan
from ...torture.proxy import relaying
from . import tenants
from .competing import round_trips, started, warm_up

QUEUES = (*(f"idle-{number}" for number in range(29)), "default")
PASSED_SHARE = 0.6
"""Of --rows."""
OUTAGE_SLOTS = 200
DELAY_SECONDS = 0.002
"""What the proxy is asked for. Its timer takes longer, so the report has the delay that was measured."""
TASKS_DIVISOR = {LOOP: 20, WORK: 2}
"""A turn has this part of --tasks."""


@dataclass(frozen=True)
class Side:
    """A shape or its baseline: the tables, what its workers do differently, and where they connect."""

    tables: Tables
    queues: tuple[str, ...] = Plan.queues
    handler: str = Plan.handler
    url: str | None = None

    def adapted(self, plan: Plan) -> Plan:
        return replace(plan, queues=self.queues, handler=self.handler)


def _queues(database: Database, _: Sizes, baseline: Tables, stack: ExitStack) -> tuple[Side, Side]:
    return Side(baseline), Side(stack.enter_context(database.new_tables()), queues=QUEUES)


def _delayed(database: Database, sizes: Sizes, baseline: Tables, stack: ExitStack) -> tuple[Side, Side]:
    tables = stack.enter_context(database.new_tables())
    rows.store_copies(tables, sizes.rows, priority=1, delay=DAY_SECONDS)
    server.vacuum(tables)
    return Side(baseline), Side(tables)


def _snapshot(database: Database, sizes: Sizes, baseline: Tables, stack: ExitStack) -> tuple[Side, Side]:
    # A snapshot holds back the vacuum of its whole database: the baseline's and the user's tables must be elsewhere.
    own = replace(database, url=stack.enter_context(database.new_database()))
    tables = stack.enter_context(own.new_tables())
    stack.enter_context(tables.snapshot())
    for passed in (baseline, tables):
        rows.pass_tasks(passed, max(1, round(PASSED_SHARE * sizes.rows)))
        server.vacuum(passed)
    return Side(baseline), Side(tables)


def _outage(database: Database, _: Sizes, baseline: Tables, stack: ExitStack) -> tuple[Side, Side]:
    return Side(baseline), Side(stack.enter_context(database.new_tables()), handler="later")


def _limited(database: Database, _: Sizes, baseline: Tables, stack: ExitStack) -> tuple[Side, Side]:
    tables = stack.enter_context(database.new_tables())
    with Queue.open(tables.url, table_prefix=tables.prefix) as queue:
        queue.limit(DEFAULT_QUEUE, rate="1000000/second", running=RUNNING_MAX)
    return Side(baseline), Side(tables)


def _network(database: Database, _: Sizes, baseline: Tables, stack: ExitStack) -> tuple[Side, Side]:
    tables = stack.enter_context(database.new_tables())
    near, far = stack.enter_context(relaying(baseline)), stack.enter_context(relaying(tables, DELAY_SECONDS))
    return Side(baseline, url=near.url), Side(tables, url=far.url)


SIDES: dict[str, Callable[[Database, Sizes, Tables, ExitStack], tuple[Side, Side]]] = {
    "queues": _queues,
    "delayed": _delayed,
    "snapshot": _snapshot,
    "outage": _outage,
    "network": _network,
    "limited": _limited,
}
SHAPES = (*SIDES, tenants.SHAPE)


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure each shape with loops and with `recovery work`."""
    for shape in sizes.shapes:
        if shape == "network" and database.is_sqlite:
            say(f"{database.name} has no network, so that shape is left out")
            continue
        if shape == tenants.SHAPE:
            say(f"{database.name}, {shape}: preparing")
            yield from tenants.run(database, sizes)
            continue
        workers = [*((LOOP, batch) for batch in sizes.batches), *((WORK, slots) for slots in sizes.slots)]
        say(f"{database.name}, {shape}: preparing")
        with ExitStack() as stack:
            sides = SIDES[shape](database, sizes, stack.enter_context(database.new_tables()), stack)
            for kind, batch in [(WORK, OUTAGE_SLOTS)] if shape == "outage" else workers:
                for processes in sizes.processes:
                    plan = Plan(processes, batch, sizes.threads if kind == LOOP else 1, sizes.payload_bytes)
                    row = {"shape": shape, "worker": kind, "workers": processes * plan.threads, "batch": batch}
                    points = [{"database": database.name, **row, **turn} for turn in _compare(sides, kind, plan, sizes)]
                    ratio = medians(points)[0]["ratio"]
                    say(f"{database.name}, {shape}, {row['workers']} x {cell(kind)}: {ratio:.2f} of the baseline")
                    yield from points


def _compare(sides: tuple[Side, Side], kind: str, plan: Plan, sizes: Sizes) -> list[dict[str, float]]:
    """The figures of the shape in each turn. The workers of both sides stay alive, and idle in the other's turn."""
    shaped, at_once = sides[1], plan.processes * plan.threads * plan.batch
    tasks = max(sizes.tasks // TASKS_DIVISOR[kind], at_once * min(10, sizes.tasks // 200), 2)
    with ExitStack() as stack:
        both = [stack.enter_context(started(kind, side.tables, side.adapted(plan), side.url)) for side in sides]
        for workers in both:
            warm_up(workers, TURNS * tasks)
        if sizes.seconds is not None:
            rates = [workers.run(max(2, tasks // 5))["tasks_per_second"] for workers in both]
            tasks = max(at_once, 2, round(min(rates) * sizes.seconds / TURNS))

        def turn(index: int) -> dict[str, float]:
            with server.lock_waits(sides[index].tables) as waits, server.round_trip_time(sides[index].url) as trips:
                figures = both[index].run(tasks)
            return trips | figures | waits

        turns = list(in_turns(lambda: turn(0), lambda: turn(1)))
    counted = server.dead_rows(shaped.tables)
    if not shaped.tables.folder:
        counted = round_trips(kind, shaped.tables, shaped.adapted(plan)) | counted
    return [_against_baseline(own, plain) | own | counted for plain, own in turns]


def _against_baseline(own: dict[str, float], baseline: dict[str, float]) -> dict[str, float]:
    rate = baseline["tasks_per_second"]
    figures = {"ratio": own["tasks_per_second"] / rate, "baseline_per_second": rate}
    if "round_trip_ms" in own:
        figures["delay_ms"] = own["round_trip_ms"] - baseline["round_trip_ms"]
    return figures
