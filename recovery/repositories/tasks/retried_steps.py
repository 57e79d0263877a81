"""The steps of a task that is retried: the new task gets a copy of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import sqlalchemy as sa

from recovery.model.workflows.steps import FIRST_STEP, cleanup_hash
from recovery.repositories.base import Repository, among_parameter, is_among
from recovery.repositories.tasks.retry_plans import RetryPlan


class RetriedStepRepository(Repository):
    """Tasks are named by their numbers."""

    def last_calls(self, numbers: Sequence[int]) -> dict[int, list[str]]:
        """Return the task ids of the calls in the last step of each task that has any."""
        steps, other = self.tables.steps, self.tables.steps.alias("other")
        last = sa.select(sa.func.max(other.c.step)).where(other.c.number == steps.c.number).scalar_subquery()
        items = sa.select(steps.c.number, steps.c.called).where(self._of(numbers), steps.c.step == last)
        calls: dict[int, list[str]] = {}
        for row in self.execute(items.order_by(steps.c.number, steps.c.item), **among_parameter("numbers", numbers)):
            if row.called:
                calls.setdefault(row.number, []).append(row.called)
        return calls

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

    def copy(self, plan: RetryPlan, new: int) -> None:
        """Give a retry the steps of its plan: those up to the failed one as they are, and the kept ones after them."""
        steps = self.tables.steps
        places = {number: -place for place, number in enumerate(plan.kept, 1)}
        rows = self.execute(sa.select(steps).where(steps.c.number == plan.task.number)).all()
        forgotten = (row for row in rows if row.step in plan.anew and row.item == 0)
        hashes = {cleanup_hash(row.kind, row.name, row.content, row.arguments) for row in forgotten}
        copies = []
        for row in (row for row in rows if row.step not in plan.anew):
            copies.append(row._asdict() | {"number": new, "step": places.get(row.step, row.step)})
            if hashes and (row.step, row.item) == (plan.resume_at, 0):
                copies[-1]["forgotten_cleanups"] = " ".join(sorted({*hashes, *(row.forgotten_cleanups or "").split()}))
        self.insert(steps, copies)

    def replace_calls(self, number: int, calls: Mapping[str, str]) -> None:
        """Let the steps of a task name other calls. `calls` has the new task ids by the old ones."""
        steps = self.tables.steps
        rows = self.execute(sa.select(*steps.c["step", "item", "called"]).where(steps.c.number == number))
        changes = [
            {"at_step": row.step, "at_item": row.item, "called": calls[row.called]}
            for row in rows
            if calls.get(row.called, row.called) != row.called
        ]
        if changes:
            is_item = (steps.c.step == sa.bindparam("at_step"), steps.c.item == sa.bindparam("at_item"))
            self.connection.execute(sa.update(steps).where(steps.c.number == number, *is_item), changes)

    def _of(self, numbers: Sequence[int]) -> sa.ColumnElement[bool]:
        return is_among(self.tables.steps.c.number, "numbers", is_one=len(numbers) == 1)
