"""Sample the tasks table, so that statistics stay fast on a large database.

All of the newest tasks are read, and ever fewer of the older ones, so the cost grows only logarithmically. Exact
statistics would need an extra index or counter, which would slow down every task.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.messages import QUESTION_ATTEMPTS
from recovery.repositories.sql.common import Sql, cached_alias, first_by
from recovery.repositories.sql.entries import first_claimed_at, is_failed_attempt
from recovery.repositories.sql.retries.put_off import waiting_since
from recovery.storage.backends.sql import is_same, json_values, rounded_down
from recovery.storage.schema import Tables, in_state

PRIME: Final = 2_147_483_647
GOLDEN_STEP: Final = 1_327_217_885
"""The multiplier for hashing row numbers, which is `PRIME` divided by the golden ratio.

Its multiples modulo `PRIME` are evenly spread, and do not line up with any periodic pattern in the tasks.
"""
FIRST_STRIDE: Final = 8
THINNING: Final = 4


@dataclass(frozen=True, slots=True)
class Sample:
    """The SQL that picks a subset of the tasks, from which statistics on all of them are estimated.

    Each picked row represents `weight` tasks. The same task can be picked more than once.
    """

    source: sa.FromClause
    is_chosen: sa.ColumnElement[bool]
    weight: sa.ColumnElement[Any]
    is_estimate: bool

    def restrict(self, rows: Any) -> sa.Select[Any]:
        """Limit a query to the sampled tasks, and add a `weight` column: how many tasks each row stands for."""
        weighted: sa.Select[Any] = rows.add_columns(self.weight.label("weight"))
        weighted = weighted.select_from(self.source).where(self.is_chosen)
        # OFFSET stops the planner from inlining this query, which would repeat the weight's lookup at each use.
        return weighted.offset(sa.literal_column("0")) if self.is_estimate else weighted


class Sampler(Sql):
    """Picks the tasks from which statistics are estimated, to avoid reading the whole table."""

    def samples(self, first: int, last: int, exact_count: int, probe_count: int) -> Iterator[Sample]:
        """Yield samples that together cover the task rows `first` to `last`, newest first.

        The first sample has all of the newest `exact_count` tasks. Each further sample is sparser than the one before.
        """
        tasks = self.tables.tasks
        bottom = first
        if last - first >= exact_count:
            newest = sa.select(tasks.c.number).where(tasks.c.number.between(first, last))
            oldest_exact = newest.order_by(tasks.c.number.desc()).offset(exact_count - 1).limit(1)
            bottom = self.execute(oldest_exact).scalar() or first
        yield complete_sample(tasks, tasks.c.number.between(bottom, last))
        stride = FIRST_STRIDE
        probes = []
        strides = {}
        while bottom > first:
            top = bottom - 1
            bottom = max(first, bottom - stride * probe_count)
            probes += _probes(bottom, top, stride)
            strides[bottom] = stride
            stride *= THINNING
        if strides:
            yield _thin_sample(tasks, probes, strides, first)

    def retried_attempts(
        self, samples: Iterable[Sample], since: float, exact_count: int, *columns: Any, narrowing: Iterable[Any] = ()
    ) -> list[tuple[int, Any]]:
        """Return each attempt that failed without ending its task: its seconds after `since`, and its task's row."""
        tasks = self.tables.tasks
        ended_at = self.tables.journal.c.ended_at
        # Use a subquery, because PostgreSQL plans a join badly when an outage has suddenly filled the journal.
        seconds = sa.select(sa.func.aggregate_strings(sa.cast(rounded_down(ended_at - since), sa.Text), " "))
        seconds = seconds.where(is_failed_attempt(self.tables), ended_at >= since).correlate(tasks)
        has_entries = (tasks.c.fence > 1) | tasks.c.last_error.is_not(None)
        is_recent = sa.func.coalesce(tasks.c.ended_at, since) >= since
        rows = sa.select(seconds.scalar_subquery().label("seconds"), *columns).where(has_entries, is_recent)
        task_rows: list[Any] = []
        # A sample would miss the few tasks that are still in trouble, so read them all unless there are too many.
        is_retrying = sa.and_(in_state(tasks, states.PENDING), tasks.c.attempts > 0, *narrowing)
        for is_troubled in (is_retrying, in_state(tasks, *states.TASK_BAD_ENDS)):
            exact = self.execute(complete_sample(tasks, is_troubled).restrict(rows).limit(exact_count + 1)).all()
            if len(exact) <= exact_count:
                task_rows += exact
                rows = rows.where(~is_troubled)
        for sample in samples:
            task_rows += self.execute(sample.restrict(rows))
        return [(int(second), row) for row in task_rows for second in (row.seconds or "").split()]


def complete_sample(tasks: sa.Table, condition: sa.ColumnElement[bool]) -> Sample:
    """Return a `Sample` that includes every matching task, for statistics that must be exact."""
    return Sample(tasks, condition, sa.literal_column("1", sa.Integer), is_estimate=False)


def _probes(bottom: int, top: int, stride: int) -> list[int]:
    """Split the row numbers from `bottom` to `top` into blocks of `stride`, and pick one from each block.

    The same numbers are picked every time, so that charts do not jitter between refreshes.
    """
    blocks = range(bottom // stride, top // stride + 1)
    # Picking every nth row number would give a biased sample, for two reasons. Senders often create tasks in a
    # repeating pattern, such as the same few tasks for each order. And on PostgreSQL, each duplicate message leaves a
    # gap in the numbers.
    numbers = (block * stride + block * GOLDEN_STEP % PRIME * stride // PRIME for block in blocks)
    return [number for number in numbers if bottom <= number <= top]


def _thin_sample(tasks: sa.Table, probes: list[int], strides: dict[int, int], first: int) -> Sample:
    """Sample the tasks whose row numbers are in `probes`. If a number has no task, take the task before it.

    `strides` maps the lowest number of each range, newest range first, to the distance between its probes.
    """
    values = json_values(sa.literal(json.dumps(probes), sa.Text)).table_valued(sa.column("value"), name="probes")
    probe = sa.cast(values.c.value, sa.BigInteger)
    number = cached_alias(tasks, "near").c.number
    preceding = _nearest(number, probe, first_by(sa.select(number).where(number < probe), number.desc()))
    ranges = ((probe >= sa.literal(bottom, sa.BigInteger), float(stride)) for bottom, stride in strides.items())
    picks = sa.select(preceding.label("number"), sa.case(*ranges).label("stride")).select_from(values)
    hits = picks.cte("hits").prefix_with("MATERIALIZED")
    following = _nearest(number, hits.c.number + 1, first_by(sa.select(number).where(number > hits.c.number), number))
    # A task that precedes a gap in the numbers is more likely to be picked, so it gets a proportionally lower weight.
    weight = hits.c.stride / sa.cast(following - hits.c.number, sa.Double)
    source = hits.join(tasks, is_same(tasks.c.number, hits.c.number))
    return Sample(source, hits.c.number >= first, weight, is_estimate=True)


def _nearest(
    number: sa.ColumnElement[int], wanted: sa.ColumnElement[int], search: sa.Select[Any]
) -> sa.ColumnElement[int]:
    """Return SQL for the wanted row number if it exists, and otherwise for the result of the slower search."""
    return sa.func.coalesce(sa.select(number).where(number == wanted).scalar_subquery(), search.scalar_subquery())


def is_in_share(number: sa.ColumnElement[int], share: float) -> sa.ColumnElement[bool]:
    """Return a SQL condition that selects roughly the given fraction of all rows, evenly spread."""
    return number % PRIME * GOLDEN_STEP % PRIME < round(share * PRIME)


def is_work(tasks: sa.Table) -> sa.ColumnElement[bool]:
    """Return a SQL condition for the tasks that workers run.

    It excludes the rows that represent questions, events, waits for events, and results that a person entered.
    """
    is_done_on_receipt = (tasks.c.state == states.DONE) & tasks.c.claimed_at.is_(None)
    return (tasks.c.max_attempts != QUESTION_ATTEMPTS) & ~is_done_on_receipt


@cache
def first_due_at(tables: Tables) -> sa.ColumnElement[float]:
    """Return a SQL expression for the time at which a task first became claimable."""
    tasks = tables.tasks
    return sa.case(
        (tasks.c.available_at <= tasks.c.received_at, tasks.c.available_at),  # The usual case needs no lookup.
        # A retry, a pause or a wait overwrites `available_at`, so use the time at which the task was received.
        (first_claimed_at(tables).is_not(None), tasks.c.received_at),
        else_=waiting_since(tables),
    )
