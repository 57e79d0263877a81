"""Workers that compete for the tasks of one queue: how they start, warm up, and are measured."""

from __future__ import annotations

from contextlib import AbstractContextManager, closing
from dataclasses import replace
from itertools import islice

from recovery.repositories.sql.bookmarks import BUSY_CLAIMS

from ...harness import server
from ...harness.commands import Command, recovery_work
from ...harness.databases import Database, Tables, store, unique_name
from ...harness.workers import LOOP, Loops, Plan, drain, loops, open_client
from ...torture.proxy import relaying

TRIAL_CLAIMS = 20
"""How often each worker claims in the trial run, which estimates how many tasks --seconds needs."""
WARM_UP_CLAIMS = 10
"""The driver prepares a statement at its sixth use, which takes a round trip."""
COUNTED_CLAIMS = 10
WARM_UPS_MAX = 4
WARM_UP_MARGIN = 1.25
"""The processes do not get equal shares."""


def compete(database: Database, kind: str, plan: Plan, tasks: int, seconds: float | None) -> dict[str, float]:
    """Let the workers empty one new queue of so many tasks, or of enough for so many seconds."""
    at_once = plan.processes * plan.threads * plan.batch
    with database.new_tables() as tables:
        with started(kind, tables, plan) as workers:
            warm_up(workers, tasks if seconds is None else None)
            if seconds is not None:
                tasks = max(at_once, round(workers.run(TRIAL_CLAIMS * at_once)["tasks_per_second"] * seconds))
            with server.lock_waits(tables) as waits:
                figures = workers.run(tasks)
        return figures | waits | server.dead_rows(tables)


def started(kind: str, tables: Tables, plan: Plan, url: str | None = None) -> AbstractContextManager[Loops | Command]:
    """Workers of either kind, which connect to `url` if there is one."""
    return loops(tables, plan, url) if kind == LOOP else recovery_work(tables, plan, url)


def warm_up(workers: Loops | Command, tasks_max: int | None = None) -> None:
    """Run tasks until each process has prepared its statements, or has had `tasks_max`.

    On PostgreSQL, the library begins to use bookmarks after some tasks, and then prepares new statements.
    """
    plan = workers.plan
    wanted = WARM_UP_CLAIMS * plan.threads * plan.batch
    if plan.strategy is None and not workers.tables.folder:
        wanted += BUSY_CLAIMS
    wanted = min(wanted, tasks_max or wanted)
    for _ in range(1 if plan.strategy else WARM_UPS_MAX):  # In plain SQL, a worker may never get its share.
        counts = workers.tasks_by_process.values()
        missing = wanted - (min(counts) if len(counts) >= plan.processes else 0)
        if missing > 0:
            workers.run(round(WARM_UP_MARGIN * plan.processes * max(missing, plan.batch)))


def round_trips(kind: str, tables: Tables, plan: Plan) -> dict[str, float]:
    """Count the round trips of one worker through a proxy, which would slow down a run that is timed."""
    uncounted = WARM_UP_CLAIMS * plan.batch
    counted = COUNTED_CLAIMS * plan.batch
    with relaying(tables) as relay:
        if kind == LOOP:
            with tables.queue() as queue, closing(open_client(replace(tables, url=relay.url), plan)) as client:
                store(queue, uncounted + counted, unique_name())
                steps = drain(client, "counted", plan.batch, plan.queues, combines=plan.combines)
                list(islice(steps, WARM_UP_CLAIMS))
                before = relay.round_trips
                list(islice(steps, COUNTED_CLAIMS))
                return {"round_trips_per_task": (relay.round_trips - before) / counted}
        counted = max(counted, min(5 * counted, 1000))  # A worker's last claims find nothing, and should weigh little.
        with recovery_work(tables, replace(plan, processes=1), relay.url) as command:
            command.run(min(uncounted, counted))
            after = command.fill(counted)
            before = relay.round_trips
            command.empty(after, counted)
            return {"round_trips_per_task": (relay.round_trips - before) / counted}
