"""How the steps of a task stand, for `explain`. Of all values, only questions and their answers are read."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.canonical import retried_task_id
from recovery.model.labels import shortened
from recovery.model.steps import StepItem, StepKind
from recovery.repositories.base import Repository

CALLS_SHOWN_MAX: Final = 5
TEXT_CHARACTERS: Final = 200


@dataclass(frozen=True, slots=True)
class StepStatus:
    """A step of a task, or one of its calls. `target` is the queue, the person or the function.

    `at` is when the call or question ended, or when the sleep ends. `question` and `answer` have the first 200
    characters, and `by` is who answered.
    """

    step: int
    kind: str
    target: str
    task_id: str | None = None
    state: str | None = None
    at: float | None = None
    question: str | None = field(default=None, repr=False)
    answer: str | None = field(default=None, repr=False)
    by: str | None = None

    def __str__(self) -> str:
        when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(self.at or 0))
        if self.kind == StepKind.SLEEP:
            return f"sleep until {when}"
        if self.task_id is None:
            return f"{self.kind} {self.target!r}: stored"
        question, answer = ("" if text is None else f" {text!r}" for text in (self.question, self.answer))
        outcome = f"{self.by!r} answered{answer} at {when}" if self.by else self.state or "purged"
        return f"{self.kind} {self.target!r}{question}: {outcome} (task {self.task_id[:12]})"


def step_rows(repository: Repository, number: int) -> list[Any]:
    """Return the steps of a task in order, each with the row of its call."""
    tables = repository.tables
    steps, inbox, tasks, outbox = tables.steps, tables.inbox, tables.tasks, tables.outbox
    called = sa.select(inbox.c.number).where(inbox.c.task_id == steps.c.called).correlate(steps).scalar_subquery()

    def of_call(column: sa.Column[Any], *conditions: sa.ColumnElement[bool]) -> sa.Label[Any]:
        """Each is looked up by itself: a join could read whole tables."""
        return sa.select(column).where(column.table.c.number == called, *conditions).correlate(steps).label(column.name)

    is_question = steps.c.kind == StepKind.ASK.value
    rows = sa.select(
        *steps.c["step", "item", "kind", "content", "called"],
        sa.case((steps.c.kind == StepKind.SLEEP.value, steps.c.value)).label("wake_at"),
        *map(of_call, (*tasks.c["number", "state", "claimed_at", "ended_at", "caller"], inbox.c.message_id)),
        of_call(tasks.c.attempts, tasks.c.max_attempts == 1).label("used_only_attempt"),
        *(of_call(column, is_question) for column in (inbox.c.payload, outbox.c.result, tasks.c.owner)),
    )
    return repository.fetch(rows.where(steps.c.number == number).order_by(steps.c.step, steps.c.item))


def as_status(row: Any) -> StepStatus:
    """Return the record of such a row."""
    is_answered = row.result is not None and row.state == states.DONE
    return StepStatus(
        step=row.step,
        kind=row.kind,
        target=StepItem(row.step, row.item, row.kind, row.content, row.called).target,
        task_id=row.called,
        state=row.state,
        at=row.ended_at if row.wake_at is None else float(row.wake_at),
        question=row.payload and shortened(json.loads(row.payload)["question"], TEXT_CHARACTERS),
        answer=shortened(json.loads(row.result), TEXT_CHARACTERS) if is_answered else None,
        by=row.owner if is_answered else None,
    )


def uncertain_calls(repository: Repository, rows: Sequence[Any]) -> Iterator[StepStatus]:
    """Yield the calls, at any depth, that a retry would repeat although they had begun their only attempt."""
    for row in rows:
        if row.step == rows[-1].step and row.state not in (None, states.DONE):
            if row.used_only_attempt:
                yield as_status(row)
            elif row.claimed_at is not None or retried_task_id(row.message_id):  # Others have no steps.
                yield from uncertain_calls(repository, step_rows(repository, row.number))


def warning_of(calls: Sequence[StepStatus]) -> str:
    """Say what a retry would repeat."""
    name = f"{calls[0].target!r} (task {str(calls[0].task_id)[:12]})"
    more = f", and {len(calls) - 1} more like it" if len(calls) > 1 else ""
    return f"a retry repeats the call to {name}, whose only attempt may have had its effect{more}"


def step_lines(steps: Sequence[StepStatus]) -> Iterator[str]:
    """Yield a line for each step and call. Many calls are counted, and only the first that are not done are named."""
    for number, group in groupby(steps, lambda status: status.step):
        items = list(group)
        if len(items) > CALLS_SHOWN_MAX:
            counts = Counter(item.state or "purged" for item in items)
            yield f"{number}  {len(items)} calls: {', '.join(f'{count} {state}' for state, count in counts.items())}"
            items = [item for item in items if item.state != states.DONE][:CALLS_SHOWN_MAX]
        yield from (f"{number}  {item}" for item in items)


def waiting_for(steps: Sequence[StepStatus]) -> str:
    """Say what a suspended task waits for."""
    calls = [status for status in steps if status.state in states.TASK_OPEN]
    if not calls:
        return "its calls have ended; a worker or the service wakes it within a minute"
    first = calls[0]
    if first.kind == StepKind.ASK:
        what = f"an answer from {first.target!r}"
    else:
        what = f"{'its call' if len(calls) == 1 else f'{len(calls)} calls, the first'} to {first.target!r}"
    return f"it waits for {what}; see: recovery show {str(first.task_id)[:12]}"
