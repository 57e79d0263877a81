"""Read-only helpers that look up a task, list the queues, and summarize the tasks of a request."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import NotFound
from recovery.model import states
from recovery.model.inputs.costs import USD_MAX, cost_text
from recovery.model.messages import EVENT_PREFIX, QUESTION_ATTEMPTS, QueueStatus, Task
from recovery.model.queue_limits import QueueLimit
from recovery.model.validation import is_text_key
from recovery.operations.growth import STEP_SECONDS
from recovery.operations.open_tasks import OpenTasks
from recovery.repositories.sql.limits.start_limits import LimitSql
from recovery.repositories.sql.tasks.turns import TurnSql, count_claimable
from recovery.repositories.sql.tasks.workers import WorkerSql
from recovery.repositories.sql.unit import Unit
from recovery.storage.schema import Tables, in_state, is_parked
from recovery.storage.settings import Settings

MATCHES_MAX: Final = 10
ID_CHARACTERS_MIN: Final = 8
TENANTS_PAUSED: Final = "their tenants are paused"


def list_queues(connection: sa.Connection, settings: Settings, *, with_ended: bool = True) -> list[QueueStatus]:
    """Return the task counts of each queue. With `with_ended=False`, ended tasks are not counted, which is faster."""
    return queues_of(OpenTasks(Unit(connection, settings)), with_ended=with_ended)


def queues_of(open_tasks: OpenTasks, *, with_ended: bool) -> list[QueueStatus]:
    """Return the task counts of each queue, given its pending and running tasks."""
    parked = _parked_counts(open_tasks.connection, open_tasks.tables.tasks)
    ended = _ended_counts(open_tasks.connection, open_tasks.tables) if with_ended else {}
    paused = WorkerSql(open_tasks.unit).pauses()
    prefetched = WorkerSql(open_tasks.unit).count_prefetched(open_tasks.may_be_running)
    limits = _limits(open_tasks)
    names = sorted({*open_tasks.by_queue, *parked, *ended, *paused, *limits})
    return [
        QueueStatus(
            queue=name,
            waiting=sum(row.waiting for row in rows) + prefetched[name],
            later=sum(row.open - row.running - row.waiting for row in rows),
            retrying=sum(row.retrying for row in rows),
            running=max(0, sum(row.running for row in rows) - prefetched[name]),
            ended=ended.get(name, (0, 0))[0],
            events=ended.get(name, (0, 0))[1],
            oldest_at=min((row.oldest_at for row in rows if row.waiting), default=None),
            paused=paused.get(name),
            limit=limits.get(name),
            **parked.get(name, {}),
        )
        for name, rows in ((name, open_tasks.by_queue.get(name, [])) for name in names)
    ]


def _limits(open_tasks: OpenTasks) -> dict[str, QueueLimit]:
    """Return the limits of each queue that has any, with the reason if they keep its waiting tasks from starting."""
    unit = open_tasks.unit
    limits = LimitSql(unit).all()
    for queue, limit in limits.items():
        is_limited_by_tenant = limit.per_tenant and limit.reason is None
        if is_limited_by_tenant and (tenants := set(TurnSql.held_back_tenants(unit, queue, STEP_SECONDS))):
            paused = [pause.tenant for pause in limit.paused_tenants if pause.tenant in tenants]
            waiting = sum(row.waiting for row in open_tasks.by_queue.get(queue, []))
            are_most_paused = 2 * sum(count_claimable(unit, queue, paused).values()) > waiting
            if tenants.difference(paused):
                limited = f"{'paused or ' if are_most_paused else ''}limited to {limit.per_tenant} at a time"
                limits[queue] = replace(limit, reason=f"their tenants are {limited}")
            elif are_most_paused:
                limits[queue] = replace(limit, reason=TENANTS_PAUSED)
    return limits


def _ended_counts(connection: sa.Connection, tables: Tables) -> dict[str, tuple[int, int]]:
    """Return `{queue: (ended count, event count)}`. An event is stored as an ended task, so it is in both counts."""
    tasks = tables.tasks
    inbox = tables.inbox
    start = sa.select(sa.func.substr(inbox.c.message_id, 1, len(EVENT_PREFIX))).where(inbox.c.number == tasks.c.number)
    is_unclaimed = (tasks.c.state == states.DONE) & tasks.c.claimed_at.is_(None)
    events = sa.func.count().filter(sa.case((is_unclaimed, start.scalar_subquery())) == EVENT_PREFIX)
    counted = sa.select(tasks.c.queue, sa.func.count(tasks.c.ended_at), events).group_by(tasks.c.queue)
    # Exclude questions, whose `queue` is a person's name.
    rows = connection.execute(counted.where(tasks.c.max_attempts != QUESTION_ATTEMPTS))
    return {row[0]: (row[1], row[2]) for row in rows}


def _parked_counts(connection: sa.Connection, tasks: sa.Table) -> dict[str, dict[str, int]]:
    """Count the suspended tasks, open questions and blocked tasks, by queue and state."""
    counted = sa.select(tasks.c.queue, tasks.c.state, sa.func.count()).where(is_parked(tasks))
    counts: dict[str, dict[str, int]] = {}
    for row in connection.execute(counted.group_by(tasks.c.queue, tasks.c.state)):
        counts.setdefault(row.queue, {})[row.state] = row[2]
    # A blocked task without a key is waiting for an event.
    if any(states.BLOCKED in by_state for by_state in counts.values()):
        waits = sa.select(tasks.c.queue, sa.func.count()).where(in_state(tasks, states.BLOCKED), tasks.c.key.is_(None))
        for queue, count in connection.execute(waits.group_by(tasks.c.queue)):
            counts.setdefault(queue, {})["event_waits"] = count
    return counts


def children_by_parent(chain: Sequence[Task]) -> dict[str | None, list[Task]]:
    """Group a request's tasks by their parent's id, for display as a tree.

    A retry goes under the task that it retries. The tasks at the top of the tree go under None.
    """
    ids = {task.task_id for task in chain}
    children = defaultdict(list)
    for task in chain:
        parent = task.retry_of or task.parent
        children[parent if parent in ids else None].append(task)
    return dict(children)


def cost_usd(task: Task) -> float | None:
    """Return a task's cost in US dollars, or None if it is unknown.

    If no cost is stored in the task's own column, use the `cost_usd` field of the task's result.
    """
    if task.cost_usd is not None or task.unknown_cost_runs:
        return task.cost_usd
    cost: Any = task.result.get("cost_usd") if isinstance(task.result, dict) else None
    return float(cost) if type(cost) in (int, float) and 0 < cost < USD_MAX else None


def cost_of(tasks: Sequence[Task]) -> str:
    """Format the total cost of the tasks for display. Return "" if none of them reported a cost."""
    amounts = [usd for task in tasks if (usd := cost_usd(task)) is not None]
    return cost_text(sum(amounts) if amounts else None, sum(task.unknown_cost_runs for task in tasks))


def find_task(connection: sa.Connection, settings: Settings, text: object) -> str:
    """Resolve a task id, a task id prefix or a message id to a full task id.

    Raises NotFound unless exactly one task matches.
    """
    inbox = settings.tables.inbox
    if not is_text_key(text):
        raise NotFound(text)

    def task_ids(condition: sa.ColumnElement[bool]) -> list[str]:
        # Order by an expression, so that the planner does not scan the whole index of numbers.
        newest = sa.select(inbox.c.task_id).where(condition).order_by(-inbox.c.number).limit(MATCHES_MAX)
        return list(connection.execute(newest).scalars())

    # Unlike LIKE, a range condition can use the index.
    begins_with = sa.and_(inbox.c.task_id >= text, inbox.c.task_id < text + "~")
    matches = task_ids(begins_with) if len(text) >= ID_CHARACTERS_MIN else []
    if matches != [text]:  # A full id is unambiguous, but a prefix could also be a message id.
        matches = list(dict.fromkeys(matches + task_ids(inbox.c.message_id == text)))[:MATCHES_MAX]
    if len(matches) != 1:
        raise NotFound(text, matches)
    return str(matches[0])
