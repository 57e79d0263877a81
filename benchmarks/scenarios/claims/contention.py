"""More and more workers compete for the tasks of one queue.

A `loop` calls `claim` and `finish` of `recovery`. `recovery work` is the real worker: its batch is its slots, and each
of its claims also stores results. The other rows are ways to claim in plain SQL, as in the scenario `strategies`. They
skip most of what a queue does, so compare them with each other.

Lock wait is a share of the time in transactions. Empty claims are those that got no task although one was waiting. The
warm-up is not timed. The run fails if a task was lost or claimed twice.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import replace
from itertools import islice

from ...harness import server
from ...harness.commands import Command, recovery_work
from ...harness.databases import Database, Tables, store, unique_name
from ...harness.measure import Point, Sizes, say
from ...harness.plain_sql import strategies_of
from ...harness.workers import LOOP, WORK, Loops, Plan, drain, loops
from ...torture.proxy import relaying
from .contention_answer import conclusion  # noqa: F401 - the report ends with `conclusion`

TRIAL_CLAIMS = 20
"""Of each worker, in the run that finds out how many tasks last for --seconds."""
WARM_UP_CLAIMS, COUNTED_CLAIMS = 10, 10
"""The driver prepares a statement at its sixth use, which takes a round trip."""
WARM_UPS_MAX = 3
TASKS_IN_BATCHES = 5
"""Batches are quicker, so they get more tasks. Single claims get half of `--tasks`."""
TERMINAL_COLUMNS = ("tasks_per_second", "lock_wait_percent", "empty_claims_percent", "claim_median_ms", "claim_p99_ms")
"""The files of `--out`, and `--json`, have all figures."""


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every batch size, every number of slots and every strategy with every number of processes."""
    rows = [(LOOP, batch, 0.5 if batch == 1 else TASKS_IN_BATCHES) for batch in sizes.batches]
    rows += [(WORK, slots, min(slots, 2)) for slots in sizes.slots]
    rows += [(strategy, 1, 0.5) for strategy in strategies_of(database)]
    for worker, batch, scale in rows:
        kind, strategy = (worker, None) if worker in (LOOP, WORK) else (LOOP, worker)
        plan = Plan(
            1, batch, sizes.threads if kind == LOOP else 1, sizes.payload_bytes, strategy=strategy, times_claims=True
        )
        counted, tasks = {}, max(2, round(sizes.tasks * scale))
        if not database.is_sqlite and strategy is None:
            with database.new_tables() as tables:
                counted = round_trips(kind, tables, plan)
        for processes in sizes.processes:
            figures = compete(database, kind, replace(plan, processes=processes), tasks, sizes.seconds) | counted
            workers, rate = processes * plan.threads, figures["tasks_per_second"]
            say(f"{database.name}, {workers} x {worker}, batch {batch}: {rate:,.0f} tasks/s")
            yield {"database": database.name, "worker": worker, "workers": workers, "batch": batch, **figures}


def compete(database: Database, kind: str, plan: Plan, tasks: int, seconds: float | None) -> dict[str, float]:
    """Let the workers empty one new queue of so many tasks, or of enough for so many seconds."""
    at_once = plan.processes * plan.threads * plan.batch
    with database.new_tables() as tables:
        with started(kind, tables, plan) as workers:
            for _ in range(WARM_UPS_MAX):  # Until each worker has had a task: the library prepares much at first use.
                if workers.run(min(tasks, WARM_UP_CLAIMS * at_once))["fairness"] or plan.strategy:
                    break
            if seconds is not None:
                tasks = max(at_once, round(workers.run(TRIAL_CLAIMS * at_once)["tasks_per_second"] * seconds))
            with server.lock_waits(tables) as waits:
                figures = workers.run(tasks)
        return figures | waits | server.dead_rows(tables)


def started(kind: str, tables: Tables, plan: Plan, url: str | None = None) -> AbstractContextManager[Loops | Command]:
    """Workers of either kind, which connect to `url` if there is one."""
    return loops(tables, plan, url) if kind == LOOP else recovery_work(tables, plan, url)


def round_trips(kind: str, tables: Tables, plan: Plan) -> dict[str, float]:
    """Count the round trips of one worker through a proxy, which would slow down a run that is timed."""
    warm_up, counted = WARM_UP_CLAIMS * plan.batch, COUNTED_CLAIMS * plan.batch
    with relaying(tables) as relay:
        if kind == LOOP:
            with replace(tables, url=relay.url).queue() as queue:
                store(queue, warm_up + counted, unique_name())
                steps = drain(queue, "counted", plan.batch, plan.queues)
                list(islice(steps, WARM_UP_CLAIMS))
                before = relay.round_trips
                list(islice(steps, COUNTED_CLAIMS))
                return {"round_trips_per_task": (relay.round_trips - before) / counted}
        counted = max(counted, min(5 * counted, 1000))  # A worker's last claims find nothing, and should weigh little.
        with recovery_work(tables, replace(plan, processes=1), relay.url) as command:
            command.run(min(warm_up, counted))
            after = command.fill(counted)
            before = relay.round_trips
            command.empty(after, counted)
            return {"round_trips_per_task": (relay.round_trips - before) / counted}
