"""The shape `tenants`: one tenant's flood beside small tenants, in a queue with and without a limit for each tenant."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import sqlalchemy as sa

from recovery import Message
from recovery.model.messages import DEFAULT_QUEUE

from ...harness.commands import Command, recovery_work
from ...harness.databases import STORE_AT_ONCE, Database
from ...harness.measure import Point, Sizes, in_turns, medians, percentile_ms, say
from ...harness.workers import WORK, Plan, TasksWrong

SHAPE = "tenants"
FLOOD = "flood"
SMALL_TENANTS = 20
RETRIED_ONE_IN = 100
SMALL_PAUSE_SECONDS = 0.02
"""Between two sends of the small tenants."""


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure `recovery work` with a limit for each tenant, with a `running` limit of the same size, and with none."""
    for processes, slots in itertools.product(sizes.processes, sizes.slots):
        plan = Plan(processes, slots, payload_bytes=sizes.payload_bytes, handler="retry_some")
        cap = processes * slots  # A lower limit would measure idle slots.
        with ExitStack() as stack:
            sides = []
            for limits in ({"per_tenant": cap}, {"running": cap}, {}):
                command = stack.enter_context(recovery_work(stack.enter_context(database.new_tables()), plan))
                command.queue.limit(DEFAULT_QUEUE, **limits)  # type: ignore[arg-type]
                _flood(command, sizes.tasks // 2)  # This warms the workers up.
                sides.append(partial(_flood, command, sizes.tasks))
            row = {"database": database.name, "shape": SHAPE, "worker": WORK, "workers": processes, "batch": slots}
            points = [row | _compared(*turn) for turn in in_turns(*sides)]
        median = medians(points)[0]
        say(
            f"{database.name}, {SHAPE}, {processes} x {WORK}: {median['ratio']:.2f} of the baseline, and "
            f"{median['ratio_to_running']:.2f} of a queue with running. Small tenants wait "
            f"{median['small_wait_median_ms']:.0f} ms instead of {median['baseline_small_wait_median_ms']:.0f} ms"
        )
        yield from points


def _compared(own: dict[str, float], running: dict[str, float], plain: dict[str, float]) -> dict[str, float]:
    rate = own["tasks_per_second"]
    return {
        "ratio": rate / plain["tasks_per_second"],
        "baseline_per_second": plain["tasks_per_second"],
        **own,
        "ratio_to_running": rate / running["tasks_per_second"],
        "running_per_second": running["tasks_per_second"],
        "baseline_small_wait_median_ms": plain["small_wait_median_ms"],
        "baseline_small_wait_p99_ms": plain["small_wait_p99_ms"],
    }


def _flood(command: Command, count: int) -> dict[str, float]:
    """Let the workers run a flood of tasks, while the small tenants keep sending. Return the figures."""
    queue = command.queue
    tasks = command.tables.schema.tasks
    after = command.fill(0)
    flood = [_message(number, FLOOD, command.plan) for number in range(max(count, 1))]
    for first in range(0, len(flood), STORE_AT_ONCE):
        queue.send_all(flood[first : first + STORE_AT_ONCE])
    is_new = tasks.c.number > after
    last_of_flood = command.read(sa.select(sa.func.max(tasks.c.number)))[0][0]
    is_flood_waiting = sa.select(tasks.c.number).where(tasks.c.number == last_of_flood, tasks.c.claimed_at.is_(None))
    queue.unpause(DEFAULT_QUEUE)
    for number in itertools.count():
        queue.send(_message(number, f"small-{number % SMALL_TENANTS}", command.plan))
        command.check_alive()
        if not command.read(is_flood_waiting):
            break
        time.sleep(SMALL_PAUSE_SECONDS)
    command.wait_until(lambda: not queue.has_open(), "the flood has run")
    rows = command.read(sa.select(*tasks.c["tenant", "state", "attempts", "received_at", "claimed_at"]).where(is_new))
    if lost := sum(row.state != "done" for row in rows):
        raise TasksWrong(f"{lost:,} of {len(rows):,} tasks were lost.")
    # A retried task's row has only its last claim, and the wait for the last retries is no work.
    first_claims = [row for row in rows if row.attempts == 1]
    started = [row.claimed_at for row in first_claims]
    waits = [row.claimed_at - row.received_at for row in first_claims if row.tenant != FLOOD]
    return {
        "tasks_per_second": len(rows) / max(max(started) - min(started), 0.001),
        "small_wait_median_ms": percentile_ms(waits, 50),
        "small_wait_p99_ms": percentile_ms(waits, 99),
    }


def _message(number: int, tenant: str, plan: Plan) -> Message:
    payload = {"fails": number % RETRIED_ONE_IN == RETRIED_ONE_IN // 2, "padding": "x" * plan.payload_bytes}
    return Message(DEFAULT_QUEUE, payload, tenant=tenant)
