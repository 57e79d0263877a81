"""Record what tasks cost, and check those costs against a budget (section 16 of the contract).

A budget covers a request, which is a root task and all its descendants. It is stored on the root task. Costs have their
own table, so that reporting a cost does not lock a task.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

import sqlalchemy as sa

from recovery.model.inputs.costs import DIGITS, RequestCost, RunCost
from recovery.repositories.sql.common import Sql, among_parameter, is_among
from recovery.repositories.sql.entries import TASK
from recovery.repositories.sql.rows import NumberedRow
from recovery.storage.schema import Tables


class RequestRow(NumberedRow):
    """A task's number, together with the number and the cost budget of its root task."""

    root: int
    budget_usd: float | None


class BudgetSql(Sql):
    """Stores the costs of tasks, and sums them for each request (a root task and its descendants)."""

    def add_costs(self, costs: Sequence[RunCost]) -> None:
        """Store what task runs have cost, in US dollars. A cost counts even if the worker has since lost its claim.

        If a run is reported twice, the higher cost is kept.
        """
        table = self.tables.costs
        insert = self.backend.insert_new(self.tables.costs, "root", "run")
        for cost in sorted(costs, key=lambda cost: cost.run):  # A fixed order prevents deadlocks between reports.
            claim = cost.claim
            task = self.execute(_claimed_task(self.tables), task_id=claim.task_id, owner=claim.owner).first()
            if task is None:
                continue
            row = {"root": task.root, "run": cost.run, "number": task.number, "task_id": claim.task_id, "usd": cost.usd}
            is_new = self.connection.execute(insert.returning(table.c.number), row).first() is not None
            if not is_new and cost.usd is not None:
                self.connection.execute(
                    _increase_cost(table), {"of_root": task.root, "of_run": cost.run, "to": cost.usd}
                )

    def requests_of(self, numbers: Sequence[int]) -> list[RequestRow]:
        """For each given task, return the row number and the cost budget of its root task."""
        requests = _requests(self.tables, is_one=len(numbers) == 1)
        return self.fetch(RequestRow, requests, **among_parameter("numbers", numbers))

    def of_requests(self, budgets: Mapping[int, float | None]) -> dict[int, RequestCost]:
        """Return the total cost of each given root task, including the costs of its descendants."""
        if not budgets:
            return {}
        sums = self.execute(_sums(self.tables, is_one=len(budgets) == 1), **among_parameter("roots", list(budgets)))
        costs = {row.root: (rounded(row.usd), row.unknown_runs) for row in sums}
        return {root: RequestCost(*costs.get(root, (None, 0)), budget_usd) for root, budget_usd in budgets.items()}

    def spent_reasons(self, budgets: Mapping[int, float | None]) -> dict[int, str]:
        """Find the requests that have spent their cost budget. Return `{root task number: failure message}`."""
        return {root: cost.spent_reason() for root, cost in self.of_requests(budgets).items() if cost.is_spent}

    def set_budget(self, roots: Sequence[int], budget_usd: float) -> None:
        """Set a new cost budget on the given root tasks."""
        tasks = self.tables.tasks
        for root in sorted(set(roots), reverse=True):  # Use the same lock order as for callers.
            self.execute(sa.update(tasks).where(tasks.c.number == root).values(budget_usd=budget_usd))


def rounded(usd: float | None) -> float | None:
    """Round a sum of costs to remove floating-point error."""
    return None if usd is None else round(float(usd), DIGITS)


def budget_column(tables: Tables, own: sa.ColumnElement[Any], root: sa.ColumnElement[Any]) -> sa.Label[Any]:
    """Build an SQL column with the cost budget that applies to a task, which is the budget of its root task."""
    first = tables.tasks.alias("first_task")
    of_root = sa.select(first.c.budget_usd).where(first.c.number == root).scalar_subquery()
    # `own` is the task's own budget column, which is used if the task is itself the root.
    return sa.case((root.is_(None), own), else_=of_root).label("budget_usd")


def cost_columns(tables: Tables) -> list[sa.Label[Any]]:
    """Build two SQL columns: a task's total cost in US dollars, and how many of its runs have an unknown cost.

    Use them in a query on the inbox table.
    """
    costs = tables.costs
    inbox = tables.inbox
    is_same_task = (costs.c.number == inbox.c.number, costs.c.task_id == inbox.c.task_id)
    return [
        sa.select(sa.func.sum(costs.c.usd)).where(*is_same_task).label("cost_usd"),
        sa.select(sa.func.count()).where(*is_same_task, costs.c.usd.is_(None)).label("unknown_cost_runs"),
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
    """Build the query that finds the task for a cost report, if the reporting worker has ever claimed it."""
    inbox = tables.inbox
    tasks = tables.tasks
    journal = tables.journal
    owner = sa.bindparam("owner", type_=sa.Text)
    last = sa.select(tasks.c.owner).where(tasks.c.number == inbox.c.number).scalar_subquery()
    is_owners_claim = (journal.c.number == inbox.c.number, journal.c.subject == TASK, journal.c.owner == owner)
    earlier = sa.select(journal.c.owner).where(*is_owners_claim).limit(1).scalar_subquery()
    task = sa.select(inbox.c.number, sa.func.coalesce(inbox.c.root, inbox.c.number).label("root"))
    # Check the owner, because a client could forge a claim for somebody else's task.
    return task.where(inbox.c.task_id == sa.bindparam("task_id"), (last == owner) | earlier.is_not(None))


@cache
def _increase_cost(costs: sa.Table) -> sa.Update:
    usd = sa.bindparam("to", type_=sa.Double)
    is_same_run = (costs.c.root == sa.bindparam("of_root"), costs.c.run == sa.bindparam("of_run"))
    return sa.update(costs).where(*is_same_run, costs.c.usd.is_(None) | (costs.c.usd < usd)).values(usd=usd)


@cache
def _sums(tables: Tables, *, is_one: bool) -> sa.Select[*tuple[Any, ...]]:
    costs = tables.costs
    inbox = tables.inbox
    task_id = sa.select(inbox.c.task_id).where(inbox.c.number == costs.c.number).scalar_subquery()
    unknown_runs = (sa.func.count() - sa.func.count(costs.c.usd)).label("unknown_runs")
    sums = sa.select(costs.c.root, sa.func.sum(costs.c.usd).label("usd"), unknown_runs)
    return sums.where(is_among(costs.c.root, "roots", is_one=is_one), costs.c.task_id == task_id).group_by(costs.c.root)
