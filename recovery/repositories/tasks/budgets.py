"""What runs have cost, and whether the budget of their request is spent (section 16 of the contract).

The budget is a column of the request's first task. Costs are rows of their own, so that reporting one locks no task.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

import sqlalchemy as sa

from recovery.model.inputs.costs import DIGITS, RequestCost, RunCost
from recovery.repositories.base import Repository, among_parameter, is_among
from recovery.repositories.entries import TASK
from recovery.repositories.rows import NumberedRow
from recovery.storage.schema import Tables


class RequestRow(NumberedRow):
    """The root and the budget of a task's request."""

    root: int
    budget_usd: float | None


class BudgetRepository(Repository):
    """Stores and adds up costs. A request is named by the number of its first task, its root."""

    def add_costs(self, costs: Sequence[RunCost]) -> None:
        """Store what runs have cost, also if their claims have ended. A repeat changes nothing, and no cost falls."""
        table = self.tables.costs
        insert = self.backend.insert_new(self.tables.costs, "root", "run")
        for cost in sorted(costs, key=lambda cost: cost.run):  # In one order, so that two reports never deadlock.
            claim = cost.claim
            task = self.execute(_claimed_task(self.tables), task_id=claim.task_id, owner=claim.owner).first()
            if task is None:
                continue
            row = {"root": task.root, "run": cost.run, "number": task.number, "task_id": claim.task_id, "usd": cost.usd}
            is_new = self.connection.execute(insert.returning(table.c.number), row).first() is not None
            if not is_new and cost.usd is not None:
                self.connection.execute(_raise_cost(table), {"of_root": task.root, "of_run": cost.run, "to": cost.usd})

    def requests_of(self, numbers: Sequence[int]) -> list[RequestRow]:
        """Return the request of each of these tasks."""
        requests = _requests(self.tables, is_one=len(numbers) == 1)
        return self.fetch(RequestRow, requests, **among_parameter("numbers", numbers))

    def of_requests(self, budgets: Mapping[int, float | None]) -> dict[int, RequestCost]:
        """Return the cost of each request, given its budget."""
        if not budgets:
            return {}
        sums = self.execute(_sums(self.tables, is_one=len(budgets) == 1), **among_parameter("roots", list(budgets)))
        costs = {row.root: (rounded(row.usd), row.unknown_runs) for row in sums}
        return {root: RequestCost(*costs.get(root, (None, 0)), budget_usd) for root, budget_usd in budgets.items()}

    def spent_reasons(self, budgets: Mapping[int, float | None]) -> dict[int, str]:
        """Return why tasks fail, for each of these requests that has spent its budget."""
        return {root: cost.spent_reason() for root, cost in self.of_requests(budgets).items() if cost.is_spent}

    def set_budget(self, roots: Sequence[int], budget_usd: float) -> None:
        """Give requests a new budget."""
        tasks = self.tables.tasks
        for root in sorted(set(roots), reverse=True):  # The order in which callers are locked.
            self.execute(sa.update(tasks).where(tasks.c.number == root).values(budget_usd=budget_usd))


def rounded(usd: float | None) -> float | None:
    """Return a sum without the errors of floating point."""
    return None if usd is None else round(float(usd), DIGITS)


def budget_column(tables: Tables, own: sa.ColumnElement[Any]) -> sa.Label[Any]:
    """Select the budget of a task's request, in a query of the inbox. `own` is the task's own column."""
    root = tables.inbox.c.root
    first = tables.tasks.alias("first_task")
    of_root = sa.select(first.c.budget_usd).where(first.c.number == root).scalar_subquery()
    return sa.case((root.is_(None), own), else_=of_root).label("budget_usd")


def cost_columns(tables: Tables) -> list[sa.Label[Any]]:
    """Select what the runs of a task have cost, in a query of the inbox."""
    costs = tables.costs
    inbox = tables.inbox
    is_its = (costs.c.number == inbox.c.number, costs.c.task_id == inbox.c.task_id)
    return [
        sa.select(sa.func.sum(costs.c.usd)).where(*is_its).label("cost_usd"),
        sa.select(sa.func.count()).where(*is_its, costs.c.usd.is_(None)).label("unknown_cost_runs"),
    ]


@cache
def _requests(tables: Tables, *, is_one: bool) -> sa.Select[Any]:
    inbox = tables.inbox
    tasks = tables.tasks
    root = sa.func.coalesce(inbox.c.root, inbox.c.number)
    budget = sa.select(tasks.c.budget_usd).where(tasks.c.number == root).label("budget_usd")
    return sa.select(inbox.c.number, root.label("root"), budget).where(
        is_among(inbox.c.number, "numbers", is_one=is_one)
    )


@cache
def _claimed_task(tables: Tables) -> sa.Select[Any]:
    """Select the task `:task_id` if `:owner` has ever claimed it. A claim can be guessed."""
    inbox = tables.inbox
    tasks = tables.tasks
    journal = tables.journal
    owner = sa.bindparam("owner", type_=sa.Text)
    last = sa.select(tasks.c.owner).where(tasks.c.number == inbox.c.number).scalar_subquery()
    is_its = (journal.c.number == inbox.c.number, journal.c.subject == TASK, journal.c.owner == owner)
    earlier = sa.select(journal.c.owner).where(*is_its).limit(1).scalar_subquery()
    task = sa.select(inbox.c.number, sa.func.coalesce(inbox.c.root, inbox.c.number).label("root"))
    return task.where(inbox.c.task_id == sa.bindparam("task_id"), (last == owner) | earlier.is_not(None))


@cache
def _raise_cost(costs: sa.Table) -> sa.Update:
    usd = sa.bindparam("to", type_=sa.Double)
    is_its = (costs.c.root == sa.bindparam("of_root"), costs.c.run == sa.bindparam("of_run"))
    return sa.update(costs).where(*is_its, costs.c.usd.is_(None) | (costs.c.usd < usd)).values(usd=usd)


@cache
def _sums(tables: Tables, *, is_one: bool) -> sa.Select[Any]:
    costs = tables.costs
    inbox = tables.inbox
    task_id = sa.select(inbox.c.task_id).where(inbox.c.number == costs.c.number).scalar_subquery()
    unknown_runs = (sa.func.count() - sa.func.count(costs.c.usd)).label("unknown_runs")
    sums = sa.select(costs.c.root, sa.func.sum(costs.c.usd).label("usd"), unknown_runs)
    return sums.where(is_among(costs.c.root, "roots", is_one=is_one), costs.c.task_id == task_id).group_by(costs.c.root)
