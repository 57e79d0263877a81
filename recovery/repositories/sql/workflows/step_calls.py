"""Read a workflow's steps together with the child tasks that they started. Long values are truncated."""

from __future__ import annotations

from typing import Any, Final

import sqlalchemy as sa

from recovery.model.workflows.steps import StepKind, step_order
from recovery.repositories.sql.common import Sql, by_number
from recovery.repositories.sql.entries import comment_of
from recovery.repositories.sql.large_values import or_excerpt
from recovery.repositories.sql.retries.retry_plans import StepRow

TEXT_CHARACTERS: Final = 200
PAYLOAD_CHARACTERS_MAX: Final = 8_000
"""The maximum number of payload characters read to label a call. It is limited because a task can have many calls."""


class StepCallRow(StepRow):
    """A workflow step, with details of the child task that it started, if any."""

    # Some fields are set only for certain kinds of step: `payload`, `result` and `owner` for a question, `value_start`
    # for `once`, `title` for a call, and `payload_start` and `result_start` for a call or an event wait.
    taken_at: float | None
    value_start: str | None
    title: str | None
    payload_start: str | None
    result_start: str | None
    wake_at: str | None
    ended_at: float | None
    caller: int | None
    message_id: str | None
    payload: str | None
    result: str | None
    owner: str | None
    comment: str | None


def step_rows(repository: Sql, number: int) -> list[StepCallRow]:
    """Return a workflow's steps in order, each with details of the child task that it started."""
    tables = repository.tables
    steps = tables.steps
    inbox = tables.inbox
    tasks = tables.tasks
    outbox = tables.outbox
    called = sa.select(inbox.c.number).where(inbox.c.task_id == steps.c.called).correlate(steps).scalar_subquery()

    def of_call(column: sa.Column[Any], *conditions: sa.ColumnElement[bool]) -> sa.Label[Any]:
        """Build a subquery for one column of the child task that a workflow step started."""
        # A join could scan whole tables.
        return sa.select(column).where(column.table.c.number == called, *conditions).correlate(steps).label(column.name)

    def start_of_call(column: sa.Column[Any], characters: int) -> sa.Label[Any]:
        text = by_number(sa.func.substr(or_excerpt(tables, column), 1, characters), column.table, tasks)
        start = sa.select(text).select_from(tasks).where(tasks.c.number == called, ~is_question)
        return start.correlate(steps).label(f"{column.name}_start")

    is_call = steps.c.kind == StepKind.CALL.value
    is_once = steps.c.kind == StepKind.ONCE.value
    is_question = steps.c.kind == StepKind.ASK.value
    rows = sa.select(
        *steps.c["step", "item", "kind", "content", "called", "name", "taken_at"],
        sa.case((is_once, sa.func.substr(steps.c.value, 1, TEXT_CHARACTERS + 1))).label("value_start"),
        of_call(inbox.c.title, is_call),
        start_of_call(inbox.c.payload, PAYLOAD_CHARACTERS_MAX),
        start_of_call(outbox.c.result, TEXT_CHARACTERS + 1),
        sa.case((steps.c.kind == StepKind.SLEEP.value, steps.c.value)).label("wake_at"),
        *map(of_call, (*tasks.c["number", "state", "ended_at", "caller"], inbox.c.message_id)),
        *(of_call(column, is_question) for column in (inbox.c.payload, outbox.c.result, tasks.c.owner)),
        sa.case((is_question, comment_of(tables.journal, called))).label("comment"),
    )
    return sorted(
        repository.fetch(StepCallRow, rows.where(steps.c.number == number)),
        key=lambda row: (step_order(row.step), row.item),
    )
