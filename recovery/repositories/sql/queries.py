"""Queries that read tasks with their messages, and functions that convert the rows to a `Claim` or a `Task`."""

from __future__ import annotations

import json
from functools import cache
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.carrying import decoded_values
from recovery.model.encoding.canonical import own_message_id, retried_task_id
from recovery.model.frozen import fast_constructor
from recovery.model.messages import Claim, Task
from recovery.model.options import PRIORITY_MAX, STORED_OPTIONS
from recovery.repositories.sql.common import by_number, first_by, is_among, joined_by_number
from recovery.repositories.sql.entries import RESOLVE, SUPERSEDED, TASK
from recovery.repositories.sql.large_values import COPIED_COLUMNS, PAYLOAD, RESULT, is_excerpt_of, size_of
from recovery.repositories.sql.limits.budgets import budget_column, cost_columns, rounded
from recovery.repositories.sql.rows import ClaimableRow, MessageRow, StoredTaskRow
from recovery.storage.backends.sql import is_same, json_values, unindexed_number, unindexed_text
from recovery.storage.clock import NOW, NOW_ONCE
from recovery.storage.schema import Tables, in_state, is_parked, is_running, overdue_at
from recovery.storage.settings import Settings

TASK_FIELDS: Final = frozenset(Task.__slots__)
CLAIMED_OPTIONS: Final = tuple(name for name in STORED_OPTIONS if name in Claim.__slots__)
CLAIMED_COLUMNS: Final = tuple(
    dict.fromkeys(
        (
            "number",
            "queue",
            "priority",
            "available_at",
            "received_at",
            "deadline",
            "fence",
            "attempts",
            "has_default_attempts",
            *CLAIMED_OPTIONS,
        )
    )
)
SHORT_PAYLOAD_BYTES: Final = 16_384
"""The size up to which the claim query reads payloads. Longer ones are read only as far as they fit into the claim."""
_NAMED_IN_CLAIM: Final = ("available_at", "received_at", *CLAIMED_OPTIONS)
_new_claim: Final = fast_constructor(Claim)


class ClaimableTaskRow(ClaimableRow, MessageRow):
    """A task that is locked in order to be claimed, with its message and its checkpoint."""

    queue: str
    priority: int
    deadline: float
    size_bytes: int
    # In a row of the claim query, a long payload is None, and so are the other columns of its message.
    payload: str
    # The task's checkpoint.
    data: str | None
    root: int | None
    budget_usd: float | None
    has_default_attempts: bool | None
    tenant: str | None


def tenant_in_queue(queue: str, tenant: str | None) -> str:
    """Return the text by which `first_isolated` is told to pass over a tenant of a queue."""
    return f"{queue}\x1f{tenant or ''}"


@cache
def first_isolated(tables: Tables) -> sa.Select[Any]:
    """Build the query for the next task suspected of crashing a worker, in `:queues` but not of `:stopped_tenants`."""
    tasks = tables.tasks
    rows = sa.select(tasks).where(in_state(tasks, states.PENDING), tasks.c.isolated_at.is_not(None))
    # Avoid the index of all claimable tasks.
    rows = rows.where(
        is_of_unpaused_queues(tables), unindexed_number(tasks.c.available_at) <= NOW_ONCE, tasks.c.deadline > NOW_ONCE
    )
    tenant = tasks.c.queue + "\x1f" + sa.func.coalesce(tasks.c.tenant, "")
    rows = rows.where(sa.not_(is_among(tenant, "stopped_tenants", is_one=False)))
    return first_by(rows, tasks.c.isolated_at, tasks.c.number)


@cache
def isolated_tasks(tables: Tables) -> sa.Select[Any]:
    """Build the query that locks the task of `first_isolated`, so that it can be run alone."""
    locked = first_isolated(tables).with_for_update(key_share=True, skip_locked=True)
    return with_messages(tables, locked.subquery("locked"))


def is_of_unpaused_queues(tables: Tables) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a task is in one of the given queues, and that its queue is not paused."""
    # The condition is evaluated row by row, and deliberately cannot use an index on the tasks.
    tasks = tables.tasks
    queue: Any = unindexed_text(tasks.c.queue)  # Avoid the index of all claimable tasks.
    return is_among(queue, "queues", is_one=False) & ~sa.exists().where(tables.pauses.c.queue == tasks.c.queue)


def queue_names() -> sa.ColumnElement[str]:
    """Build an SQL column that expands the bind parameter `queues`, a JSON array, into one row per queue name."""
    return (
        json_values(sa.bindparam("queues", type_=sa.Text))
        .table_valued(sa.column("value", sa.Text), name="names")
        .c.value
    )


def each_priority() -> Any:
    """Build a column with a row for each priority, highest first. The indexes are sorted by time only within one.

    Both databases read it in this order, and stop as soon as they find a priority that matches.
    """
    rows = sa.text("VALUES " + ", ".join(f"({number})" for number in range(PRIORITY_MAX, -1, -1)))
    return rows.columns(sa.column("column1", sa.Integer)).subquery("p").c.column1


def last_pending(tasks: Any, queue: sa.ColumnElement[str]) -> sa.Select[Any]:
    """Build a query that cheaply checks whether a queue has pending tasks, by selecting the last one in line."""
    pending = sa.select(tasks.c.number).where(in_state(tasks, states.PENDING), tasks.c.queue == queue)
    # Scan the index from the end, because PostgreSQL's dead rows are at the start.
    return first_by(pending.correlate_except(tasks), tasks.c.priority, tasks.c.available_at.desc())


def with_messages(tables: Tables, rows: sa.Subquery, *, with_long: bool = False) -> sa.Select[Any]:
    """Join a subquery of locked tasks to their messages, checkpoints and budgets, in order to build claims.

    The subquery must select every task column that is listed in `CLAIMED_COLUMNS`.
    """
    inbox = tables.inbox
    checkpoints = tables.checkpoints
    body = inbox.alias("m")
    size = size_of(tables, inbox.c.payload, rows)
    message = (inbox.c.task_id, inbox.c.sender, inbox.c.message_id, body.c.payload, checkpoints.c.data)
    names = [name for name in CLAIMED_COLUMNS if name not in ("budget_usd", "details")]
    columns = [*((rows if name in tables.tasks.c else body).c[name] for name in names), details_column(tables, body)]
    budget = (body.c.root, budget_column(tables, rows.c.budget_usd, body.c.root))
    claimed = sa.select(*columns, *message, *budget, size.label("size_bytes"), NOW.label("now"))
    claimed = claimed.join_from(rows, inbox, is_same(inbox.c.number, rows.c.number))
    is_read = sa.true() if with_long else size <= sa.literal_column(str(SHORT_PAYLOAD_BYTES))
    claimed = claimed.outerjoin(body, is_same(body.c.number, rows.c.number) & is_read)
    return claimed.outerjoin(checkpoints, is_same(checkpoints.c.number, rows.c.number))


@cache
def with_long_payloads(tables: Tables, *, is_one: bool) -> sa.Select[Any]:
    """Build the query that reads the locked tasks in `:numbers` as the claim query does, whatever their size."""
    rows = sa.select(tables.tasks).where(is_among(tables.tasks.c.number, "numbers", is_one=is_one))
    return with_messages(tables, rows.subquery("locked"), with_long=True)


def details_column(tables: Tables, inbox: sa.FromClause) -> sa.Label[Any]:
    """Build an SQL column with a message's details, or NULL if its workflow has taken steps without them."""
    steps = tables.steps
    of_task = sa.select(steps.c.has_details.is_(None)).where(steps.c.number == inbox.c.number).correlate(inbox)
    began_without = first_by(of_task, steps.c.step, steps.c.item).scalar_subquery()
    return sa.case((inbox.c.details.is_(None) | began_without, sa.null()), else_=inbox.c.details).label("details")


def as_claim(row: ClaimableTaskRow, owner: str, lease_until: float, payload: Any, settings: Settings) -> Claim:
    """Build the `Claim` for a task that was just claimed. `row` must have the values from before the claim."""
    checkpoint = None if row.data is None else json.loads(row.data)
    message = (row.sender, own_message_id(row.message_id), row.queue, checkpoint)
    options = {name: getattr(row, name) for name in _NAMED_IN_CLAIM}
    options["has_default_attempts"] = bool(row.has_default_attempts)
    options["carried"] = decoded_values(options["carried"])
    options["details"] = options["details"] and json.loads(options["details"])
    claimed_at = lease_until - settings.lease_seconds
    options["spare_seconds"] = row.deadline - claimed_at - settings.longest_backoff_seconds(row.attempts + 1)
    return _new_claim(
        row.task_id, owner, row.fence + 1, row.attempts + 1, payload, lease_until, row.deadline, *message, **options
    )


@cache
def stored_tasks(tables: Tables, *, by_id: bool = False, excerpts: bool = False) -> sa.Select[Any]:
    """Select tasks with their messages and results. Add a condition on the tasks, or with `by_id` on the inbox.

    With `excerpts`, large payloads and results are not read, and the rows have their excerpts instead.
    """
    tasks = tables.tasks
    inbox = tables.inbox
    outbox = tables.outbox
    first, second = (inbox, tasks) if by_id else (tasks, inbox)
    joined = joined_by_number(first, second, outbox)
    content: dict[str, Any] = {column.name: column for column in (*inbox.c, outbox.c.result) if column.name != "number"}
    has_excerpt: sa.ColumnElement[bool] = sa.false()
    if excerpts:
        of_payload = tables.excerpts.alias("of_payload")
        of_result = tables.excerpts.alias("of_result")
        joined = joined.outerjoin(of_payload, is_excerpt_of(of_payload, tasks, PAYLOAD))
        joined = joined.outerjoin(of_result, is_excerpt_of(of_result, tasks, RESULT))
        copies = {name: of_payload.c[name] for name in COPIED_COLUMNS}
        copies |= {PAYLOAD: of_payload.c.excerpt, RESULT: of_result.c.excerpt}
        content |= {name: sa.func.coalesce(copy, content[name]).label(name) for name, copy in copies.items()}
        content["details"] = sa.case((of_payload.c.number.is_(None), inbox.c.details)).label("details")
        has_excerpt = of_payload.c.number.is_not(None) | of_result.c.number.is_not(None)
    chain = [
        sa.select(other.c.task_id).where(other.c.number == link).scalar_subquery().label(f"{link.name}_id")
        for link, other in (
            (link, inbox.alias(link.name)) for link in (content["parent"], content["root"], tasks.c.caller)
        )
    ]
    is_resolution = (tables.journal.c.number == tasks.c.number, tables.journal.c.subject == RESOLVE)
    resolved_at = sa.select(sa.func.max(tables.journal.c.ended_at)).where(*is_resolution).label("resolved_at")
    of_task = [column for column in tasks.c if column.name != "budget_usd"]
    budget_and_costs = [budget_column(tables, tasks.c.budget_usd, content["root"]), *cost_columns(tables)]
    stored = sa.select(*of_task, *budget_and_costs, *content.values(), *chain, resolved_at, NOW.label("now"))
    stored = stored.add_columns(_started_at(tables), _superseded_by(tables), *_progress_columns(tables))
    return stored.add_columns(has_excerpt.label("has_excerpt")).select_from(joined)


def _started_at(tables: Tables) -> sa.Label[Any]:
    """Build an SQL column with the time at which a task's latest attempt started."""
    tasks = tables.tasks
    journal = tables.journal
    # Resuming a claim overwrites `claimed_at`, so in that case read the time from the journal.
    first_claim = sa.select(journal.c.claimed_at).where(
        journal.c.number == tasks.c.number,
        journal.c.subject == TASK,
        journal.c.fence == tasks.c.fence - tasks.c.resumes,
    )
    before_resume = sa.case((tasks.c.resumes > 0, first_claim.scalar_subquery()))
    return sa.func.coalesce(before_resume, tasks.c.claimed_at).label("started_at")


def _superseded_by(tables: Tables) -> sa.Label[Any]:
    tasks = tables.tasks
    journal = tables.journal
    link = sa.select(journal.c.reason).where(journal.c.number == tasks.c.number, journal.c.subject == SUPERSEDED)
    return sa.case((in_state(tasks, states.CANCELLED), link.scalar_subquery())).label("superseded_by")


def _progress_columns(tables: Tables) -> list[sa.Label[Any]]:
    logs = tables.logs
    is_own = tables.logs.c.number == tables.tasks.c.number
    return [sa.select(column).where(is_own).label(column.name) for column in (logs.c.progress, logs.c.fraction)]


@cache
def tasks_by_id(tables: Tables, *, is_one: bool, excerpts: bool = False) -> sa.Select[Any]:
    """Build the query that reads tasks by id, with their messages and results."""
    stored = stored_tasks(tables, by_id=True, excerpts=excerpts)
    return stored.where(is_among(tables.inbox.c.task_id, "task_ids", is_one=is_one))


@cache
def any_open(tasks: sa.Table) -> sa.Select[Any]:
    """Build a query that finds one open task in the given queues. It returns NULL if there is none."""
    name = queue_names()
    blocked = sa.select(tasks.c.number).where(in_state(tasks, states.BLOCKED), tasks.c.queue == name)
    per_queue = (last_pending(tasks, name), first_by(blocked.correlate_except(tasks), tasks.c.key))
    number = sa.func.coalesce(*(rows.scalar_subquery() for rows in per_queue))
    of_queues = sa.select(tasks.c.number).where(is_among(tasks.c.queue, "queues", is_one=False))
    # Check running and suspended tasks last, because they are not indexed by queue.
    searches = (
        first_by(sa.select(number).select_from(name.table).where(number.is_not(None))),
        first_by(of_queues.where(is_running(tasks)), overdue_at(tasks)),
        first_by(of_queues.where(is_parked(tasks), in_state(tasks, states.SUSPENDED)), tasks.c.deadline),
    )
    return sa.select(sa.func.coalesce(*(rows.scalar_subquery() for rows in searches)))


UNREADABLE: Final[Any] = object()


def decoded(payload: str) -> Any:
    """Parse a stored payload. Return UNREADABLE if it is corrupt."""
    try:
        return json.loads(payload)
    except (TypeError, ValueError, RecursionError):
        return UNREADABLE


def as_task(row: StoredTaskRow) -> Task:
    """Convert a stored row to a `Task`. If the payload is corrupt, the task's `payload` is None."""
    result = None if row.result is None else json.loads(row.result)
    is_done = row.state == states.DONE
    values = {name: value for name, value in row._asdict().items() if name in TASK_FIELDS}
    payload = decoded(row.payload)
    values |= {"payload": None if payload is UNREADABLE else payload, "result": result if is_done else None}
    values |= {"message_id": own_message_id(row.message_id), "retry_of": retried_task_id(row.message_id)}
    values |= {"parent": row.parent_id, "root": row.root_id, "caller": row.caller_id, "cost_usd": rounded(row.cost_usd)}
    values["carried"] = decoded_values(row.carried)
    return Task(**values, reason=None if is_done else result)


@cache
def stored_reason(tables: Tables) -> sa.ScalarSelect[str]:
    """Build a subquery for the reason why a task ended unsuccessfully, as JSON."""
    outbox = tables.outbox.alias("reasons")
    return by_number(outbox.c.result, outbox, tables.tasks)
