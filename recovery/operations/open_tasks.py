"""Read the pending and running tasks in one pass, so that a report does not scan a flood once for each question."""

from __future__ import annotations

import json
import random
from collections import defaultdict
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.operations.growth import STEP_SECONDS
from recovery.operations.sampling import is_in_share
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.retries.put_off import waiting_since
from recovery.repositories.sql.tasks.lists import has_state
from recovery.repositories.sql.unit import Unit
from recovery.storage.backends.sql import is_any, json_values, rounded_down
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import in_state

LISTED_MAX: Final = 20_000
"""The most tasks that later queries look up by number. If there are more, a scan is as fast."""
SAMPLED_SHARE: Final = 1 / 8
SAMPLES: Final = 200


class OpenTasks(Sql):
    """Exact counts of the pending and running tasks, and the numbers of the few that reports ask more about."""

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        now = NOW_ONCE
        tasks = self.tables.tasks
        is_running = in_state(tasks, states.RUNNING)
        is_claimed = is_running & (tasks.c.lease_until > now)
        is_waiting = ~is_claimed & (tasks.c.available_at <= now)
        since = waiting_since(self.tables)
        is_claimable = ~is_running & is_waiting
        age = sa.case((is_claimable, rounded_down((now - since) / STEP_SECONDS))).label("age")
        count = sa.func.count()
        number = sa.cast(tasks.c.number, sa.Text)

        def numbers(condition: sa.ColumnElement[bool]) -> Any:
            return sa.func.aggregate_strings(sa.case((condition, number)), " ")

        groups = sa.select(
            tasks.c.queue,
            age,
            count.label("open"),
            sa.func.count(tasks.c.tenant).label("with_tenant"),
            count.filter(is_claimed).label("running"),
            count.filter(is_waiting).label("waiting"),
            count.filter(~is_waiting & has_state(self.tables, states.RETRYING)).label("retrying"),
            sa.func.min(since).filter(is_waiting).label("oldest_at"),
            sa.func.min(tasks.c.number).label("first_number"),
            sa.func.min(tasks.c.deadline).label("first_deadline"),
            numbers(is_running).label("running_numbers"),
            numbers(~is_running & tasks.c.last_error.is_not(None)).label("returned_numbers"),
            numbers(is_claimable & is_in_share(tasks.c.number, SAMPLED_SHARE)).label("sampled_numbers"),
        ).where(in_state(tasks, *states.TASK_ACTIVE))
        rows = self.execute(groups.group_by(tasks.c.queue, sa.literal_column("age"))).all()
        self.by_queue: dict[str, list[Any]] = defaultdict(list)
        for row in rows:
            self.by_queue[row.queue].append(row)
        self.may_be_running = self._is_among(_numbers(rows, "running_numbers"))
        self.may_have_returned = self._is_among(_numbers(rows, "returned_numbers"))
        """A condition that narrows a query to the pending tasks that have failed or were released."""

    def claimable(self, queue: str) -> list[Any]:
        """Return a queue's claimable tasks in groups, each with its `age` in units of `STEP_SECONDS`."""
        return [row for row in self.by_queue.get(queue, ()) if row.age is not None]

    def has_tenants(self, queue: str) -> bool:
        """Return whether any pending or running task of a queue has a tenant."""
        return any(row.with_tenant for row in self.by_queue.get(queue, ()))

    def is_sampled(self, queue: str) -> sa.ColumnElement[bool]:
        """Return the condition for a small, even sample of a queue's claimable tasks."""
        numbers = sorted(_numbers(self.claimable(queue), "sampled_numbers"))
        return self._is_among(random.Random(0).sample(numbers, min(SAMPLES, len(numbers))))

    def _is_among(self, numbers: list[int]) -> sa.ColumnElement[bool]:
        if not numbers or len(numbers) > LISTED_MAX:
            return sa.true() if numbers else self.tables.tasks.c.number == 0
        values = json_values(sa.literal(json.dumps(numbers), sa.Text)).table_valued(sa.column("value"))
        return is_any(self.tables.tasks.c.number, sa.select(sa.cast(values.c.value, sa.BigInteger)).scalar_subquery())


def _numbers(rows: Any, column: str) -> list[int]:
    return [int(number) for row in rows for number in (getattr(row, column) or "").split()]
