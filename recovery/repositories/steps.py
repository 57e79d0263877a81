"""The steps of a task: a worker reads them at each run, and adds the next one."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope
from recovery.model import states
from recovery.model.canonical import canonical_json
from recovery.model.messages import Claim
from recovery.model.steps import FIRST_STEP, NewStep, StepItem, StepKind
from recovery.repositories.callers import CallerRepository
from recovery.repositories.inbox import InboxRepository, make_child
from recovery.repositories.journal import JournalRepository, Kind
from recovery.repositories.leases import decisive_columns, fenced, with_time
from recovery.repositories.tasks import NOT_RESUMABLE, TaskRepository
from recovery.storage import topics
from recovery.storage.schema import Tables

VALUE_CHARACTERS_MAX: Final = 4_096
"""A larger value is read only when a run reaches its step."""


class StepRefused(InvalidEnvelope):
    """A step breaks a limit or is out of order. Nothing of it was written."""


class StepRepository(TaskRepository):
    """Reads and adds steps. A claim that could be resumed counts as valid, so that an outage loses no step."""

    def of_claim(self, claim: Claim, step: int | None = None) -> list[StepItem]:
        """Return the `items` of a claimed task. Raises Fenced."""
        row = next(iter(self.fetch(_claimed(self.tables), task_id=claim.task_id)), None)
        return self.items(self._checked(row, claim).number, step)

    def items(self, number: int, step: int | None = None) -> list[StepItem]:
        """Return all steps of a task in order, without their large values; or one step, whole."""
        rows: Any = self.execute(_items(self.tables, of_one_step=step is not None), number=number, step=step)
        return [StepItem(*row) for row in rows]

    def add_once(self, claim: Claim, step: NewStep) -> None:
        """Store the result of a function. The same step again changes nothing. Raises Fenced or StepRefused."""
        row = self._checked(self.lock([claim.task_id]).get(claim.task_id), claim)
        if not (stored := self._repeated(row, step)):
            self._add(row, step, step.value)
        elif stored[0].value != step.value:
            raise StepRefused(f"Step {step.number} is already stored with another value.", field="step")

    def suspend(self, row: Any, step: NewStep) -> str:
        """End the run of a locked task with a step that waits, and return the new state. Raises StepRefused."""
        if stored := self._repeated(row, step):  # A program's run was found again. A running task has no open calls.
            wake_at = float(stored[0].value or 0) if step.kind is StepKind.SLEEP else row.now
            return self._end_run(row, step, states.PENDING, max(wake_at, row.now))
        if step.kind is StepKind.SLEEP:
            return self._sleep(row, step)
        caller = self.stored(row.task_id)
        inbox = InboxRepository(self.connection, self.settings)
        self._check_limits(caller, step, inbox.room_in_chain(caller.root or caller.number))
        self._add(row, step)
        inbox.receive([replace(make_child(message, caller), caller=caller) for message in step.messages])
        is_waiting = CallerRepository(self.connection, self.settings).open_calls([row.number])
        return self._end_run(row, step, states.SUSPENDED if is_waiting else states.PENDING, row.now)

    def delete_steps_after(self, row: Any, failed_step: int) -> None:
        """Forget what a locked task did after a call had failed, so that its retry goes on with that call."""
        if any(item.state not in (None, states.DONE) for item in self.items(row.number, failed_step)):
            steps = self.tables.steps
            self.connection.execute(sa.delete(steps).where(steps.c.number == row.number, steps.c.step > failed_step))

    def _checked(self, row: Any, claim: Claim) -> Any:
        if (reason := self._resume_refusal(row, claim)) is not None:
            raise fenced(claim, reason, row)
        return row

    def _repeated(self, row: Any, step: NewStep) -> Sequence[StepItem]:
        """Return the stored items of a step that is repeated, or none if it is the next one. Raises StepRefused."""
        next_number = self.execute(_next_number(self.tables.steps), number=row.number).scalar_one()
        most = self.settings.chain_tasks_max
        if step.number == next_number > most:
            problem = f"A task takes at most {most} steps."
            raise StepRefused(f"{problem} {_raise('chain_tasks_max')}", field="step", limit=most)
        if step.number == next_number:
            return ()
        if FIRST_STEP <= step.number < next_number and step.repeats(stored := self.items(row.number, step.number)):
            return stored
        raise StepRefused(f"step must be the next one, {next_number}, or repeat a stored one exactly.", field="step")

    def _check_limits(self, caller: Any, step: NewStep, room: int) -> None:
        if caller.hops + 1 >= self.settings.max_hops:
            problem = f"The calls of step {step.number} would reach the limit of {self.settings.max_hops} hops."
            raise StepRefused(f"{problem} {_raise('max_hops')}", field="step", limit=self.settings.max_hops)
        if len(step.messages) > room:
            most = self.settings.chain_tasks_max
            problem = f"With step {step.number}, the request would have more than {most} tasks."
            raise StepRefused(f"{problem} {_raise('chain_tasks_max')}", field="step", limit=most)

    def _sleep(self, row: Any, step: NewStep) -> str:
        wake_at = row.now + step.seconds
        if wake_at >= row.deadline:
            problem = f"Step {step.number} would sleep for {step.seconds:.0f} s, until after the task's deadline."
            raise StepRefused(f"{problem} Send or retry the task with a longer expires_in.", field="seconds")
        self._add(row, step, canonical_json(wake_at))
        return self._end_run(row, step, states.PENDING, wake_at)

    def _add(self, row: Any, step: NewStep, value: str | None = None) -> None:
        common = {"number": row.number, "step": step.number, "kind": step.kind.value, "value": value}
        called = [message.task_id for message in step.messages] or [None]
        items = [{"item": item, "content": text, "called": called[item]} for item, text in enumerate(step.contents())]
        self.insert(self.tables.steps, [common | item for item in items])

    def _end_run(self, row: Any, step: NewStep, state: str, available_at: float) -> str:
        """The task holds nothing any more, and has all its attempts again."""
        cleared: dict[str, Any] = {"lease_until": None, "last_error": None, "isolated_at": None, "attempts": 0}
        self.update(self.table, [row], state=state, available_at=available_at, resumes=NOT_RESUMABLE, **cleared)
        kind = Kind.SUSPENDED if state == states.SUSPENDED else Kind.SLEPT
        journal = JournalRepository(self.connection, self.settings)
        journal.add(self.subject, [row], f"step {step.number}: {step.kind}", kind=kind)
        if state == states.PENDING:
            self.announce(topics.of_queue(row.queue))
        return state


def _raise(setting: str) -> str:
    return f"Raise {setting} (--{setting.replace('_', '-')}), then retry the task."


@cache
def _claimed(tables: Tables) -> sa.Select[Any]:
    tasks, inbox = tables.tasks, tables.inbox
    row = sa.select(inbox.c.message_id, *decisive_columns(tasks)).join(tasks, tasks.c.number == inbox.c.number)
    return with_time(row.where(inbox.c.task_id == sa.bindparam("task_id")))


@cache
def _next_number(steps: sa.Table) -> sa.Select[Any]:
    after_last = sa.func.coalesce(sa.func.max(steps.c.step) + 1, FIRST_STEP)
    return sa.select(after_last).where(steps.c.number == sa.bindparam("number"))


@cache
def _items(tables: Tables, *, of_one_step: bool) -> sa.Select[Any]:
    """Each call is looked up by itself: a join could read whole tables."""
    steps, inbox, tasks, outbox = tables.steps, tables.inbox, tables.tasks, tables.outbox

    def wanted(text: sa.Column[str]) -> sa.ColumnElement[str]:
        return text if of_one_step else sa.case((sa.func.length(text) <= VALUE_CHARACTERS_MAX, text))

    called = sa.select(inbox.c.number).where(inbox.c.task_id == steps.c.called).correlate(steps).scalar_subquery()
    state = sa.select(tasks.c.state).where(tasks.c.number == called).scalar_subquery()
    result = sa.select(wanted(outbox.c.result)).where(outbox.c.number == called).scalar_subquery()
    value = sa.func.coalesce(wanted(steps.c.value), result)
    items = sa.select(steps.c.step, steps.c.item, steps.c.kind, steps.c.content, steps.c.called, state, value)
    items = items.where(steps.c.number == sa.bindparam("number")).order_by(steps.c.step, steps.c.item)
    return items.where(steps.c.step == sa.bindparam("step")) if of_one_step else items
