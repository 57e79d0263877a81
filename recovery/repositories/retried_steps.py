"""The steps of a task that is retried: the new task gets a copy of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import sqlalchemy as sa

from recovery.model.steps import FIRST_STEP, StepKind
from recovery.repositories.base import Repository, among_parameter, is_among


@dataclass
class LastStep:
    """Where a task goes on: with these calls, or at the end of a sleep."""

    calls: list[str] = field(default_factory=list)
    wake_at: float | None = None


class RetriedSteps(Repository):
    """Tasks are named by their numbers."""

    def last_steps(self, numbers: Sequence[int]) -> dict[int, LastStep]:
        """Return the last step of each task that has any."""
        steps, other = self.tables.steps, self.tables.steps.alias("other")
        last = sa.select(sa.func.max(other.c.step)).where(other.c.number == steps.c.number).scalar_subquery()
        wake_at = sa.case((steps.c.kind == StepKind.SLEEP.value, steps.c.value)).label("wake_at")
        items = sa.select(steps.c.number, steps.c.called, wake_at).where(self._of(numbers), steps.c.step == last)
        last_steps: dict[int, LastStep] = {}
        for row in self.execute(items.order_by(steps.c.number, steps.c.item), **among_parameter("numbers", numbers)):
            step = last_steps.setdefault(row.number, LastStep(wake_at=row.wake_at and float(row.wake_at)))
            step.calls += [row.called] if row.called else []
        return last_steps

    def with_deleted_calls(self, numbers: Sequence[int]) -> set[int]:
        """Return the tasks with steps from whose chain `purge` has begun to delete calls."""
        steps, inbox = self.tables.steps, self.tables.inbox
        root = sa.select(sa.func.coalesce(inbox.c.root, inbox.c.number)).where(inbox.c.number == steps.c.number)
        is_first = (steps.c.step == FIRST_STEP) & (steps.c.item == 0)
        stepped = sa.select(steps.c.number, root.label("root")).where(self._of(numbers), is_first)
        rows = self.execute(stepped, **among_parameter("numbers", numbers)).all()
        return {row.number for row in rows if self._has_deleted_call(row.root)}

    def _has_deleted_call(self, root: int) -> bool:
        steps, inbox = self.tables.steps, self.tables.inbox
        chain = self.execute(sa.select(inbox.c.number, inbox.c.task_id).where(inbox.c.root == root)).all()
        numbers = [root, *(row.number for row in chain)]
        called = self.execute(sa.select(steps.c.called).where(self._of(numbers)), **among_parameter("numbers", numbers))
        return bool(set(called.scalars()) - {None, *(row.task_id for row in chain)})

    def copy(self, old: int, new: int, calls: Mapping[str, str]) -> None:
        """Copy the steps of a task, perhaps over themselves. `calls` has the task ids that replace others."""
        steps = self.tables.steps
        rows = self.execute(sa.select(steps).where(steps.c.number == old)).all()
        if old == new:
            self.connection.execute(sa.delete(steps).where(steps.c.number == old))
        self.insert(
            steps, [row._asdict() | {"number": new, "called": calls.get(row.called, row.called)} for row in rows]
        )

    def _of(self, numbers: Sequence[int]) -> sa.ColumnElement[bool]:
        return is_among(self.tables.steps.c.number, "numbers", is_one=len(numbers) == 1)
