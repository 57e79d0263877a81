"""Read the newest tasks in full, and older ones ever more thinly.

An index or a counter of done tasks would slow down every `finish`. The cost of such a sample grows with the logarithm
of the table's size. Row numbers need care: a sender may store the same few tasks for each order, and on PostgreSQL each
duplicate message leaves a gap.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.messages import QUESTION_ATTEMPTS
from recovery.repositories.base import Repository, first_by
from recovery.repositories.entries import TASK
from recovery.repositories.tasks.put_off import waiting_since
from recovery.storage.backends.sql import is_same, json_values
from recovery.storage.schema import Tables

PRIME: Final = 2_147_483_647
GOLDEN_STEP: Final = 1_327_217_885
"""`PRIME` divided by the golden ratio. Its multiples spread evenly, and fall in step with no regular pattern."""
FIRST_STRIDE: Final = 8
THINNING: Final = 4


@dataclass(frozen=True, slots=True)
class Sample:
    """Some tasks, each of which stands for `weight` tasks. A thin sample can have the same task more than once."""

    source: sa.FromClause
    is_chosen: sa.ColumnElement[bool]
    weight: sa.ColumnElement[Any]
    is_estimate: bool

    def restrict(self, rows: Any) -> sa.Select[Any]:
        """Limit a query of tasks to this sample, and add the column `weight`."""
        weighted: sa.Select[Any] = rows.add_columns(self.weight.label("weight"))
        return weighted.select_from(self.source).where(self.is_chosen)


class Sampler(Repository):
    """Chooses tasks by their numbers."""

    def samples(self, first: int, last: int, exact_count: int, probe_count: int) -> Iterator[Sample]:
        """Yield samples that together stand for all tasks from `first` to `last`.

        The newest `exact_count` are read in full. After that, each sample has `probe_count` tasks.
        """
        tasks = self.tables.tasks
        bottom = first
        if last - first >= exact_count:
            newest = sa.select(tasks.c.number).where(tasks.c.number.between(first, last))
            oldest_exact = newest.order_by(tasks.c.number.desc()).offset(exact_count - 1).limit(1)
            bottom = self.execute(oldest_exact).scalar() or first
        yield complete_sample(tasks, tasks.c.number.between(bottom, last))
        stride = FIRST_STRIDE
        while bottom > first:
            top = bottom - 1
            bottom = max(first, bottom - stride * probe_count)
            yield _thin_sample(tasks, _probes(bottom, top, stride), stride, first)
            stride *= THINNING


def complete_sample(tasks: sa.Table, condition: sa.ColumnElement[bool]) -> Sample:
    """Return all tasks that meet a condition."""
    return Sample(tasks, condition, sa.literal_column("1", sa.Integer), is_estimate=False)


def _probes(bottom: int, top: int, stride: int) -> list[int]:
    """Pick one number from each block of `stride`. They stay the same from call to call, so charts stand still."""
    blocks = range(bottom // stride, top // stride + 1)
    numbers = (block * stride + block * GOLDEN_STEP % PRIME * stride // PRIME for block in blocks)
    return [number for number in numbers if bottom <= number <= top]


def _thin_sample(tasks: sa.Table, probes: list[int], stride: int, first: int) -> Sample:
    """Each probe finds the last task up to its number. One before a gap is found more often, and so weighs less."""
    values = json_values(sa.literal(json.dumps(probes), sa.Text)).table_valued(sa.column("value"), name="probes")
    probe = sa.cast(values.c.value, sa.BigInteger)
    number = tasks.alias("near").c.number
    preceding = first_by(sa.select(number).where(number <= probe), number.desc()).label("number")
    following = first_by(sa.select(number).where(number > probe), number).label("following")
    hits = sa.select(preceding, following).select_from(values).cte("hits").prefix_with("MATERIALIZED")
    weight = sa.literal(float(stride), sa.Double) / sa.cast(hits.c.following - hits.c.number, sa.Double)
    source = hits.join(tasks, is_same(tasks.c.number, hits.c.number))
    return Sample(source, hits.c.number >= first, weight, is_estimate=True)


def is_in_share(number: sa.ColumnElement[int], share: float) -> sa.ColumnElement[bool]:
    """Choose about this share of all numbers."""
    return number % PRIME * GOLDEN_STEP % PRIME < round(share * PRIME)


def number_range(tasks: sa.Table) -> list[sa.ScalarSelect[int]]:
    """Select the lowest and the highest number. Each takes one look at the index."""
    return [sa.select(end(tasks.c.number)).scalar_subquery() for end in (sa.func.min, sa.func.max)]


def is_work(tasks: sa.Table) -> sa.ColumnElement[bool]:
    """Whether a task is for a worker: not a question, an event, a wait for one, or a result that a person recorded."""
    is_done_on_receipt = (tasks.c.state == states.DONE) & tasks.c.claimed_at.is_(None)
    return (tasks.c.max_attempts != QUESTION_ATTEMPTS) & ~is_done_on_receipt


def first_claimed_at(tables: Tables) -> sa.ScalarSelect[Any]:
    """Select when the first run of a task began, if it has ended and left the task open. Otherwise, select NULL."""
    journal = tables.journal
    runs = sa.select(journal.c.claimed_at).where(journal.c.number == tables.tasks.c.number, journal.c.subject == TASK)
    return first_by(runs.correlate(tables.tasks), journal.c.fence).scalar_subquery()


def first_due_at(tables: Tables) -> sa.ColumnElement[float]:
    """Select when a task arrived. After a retry, a pause or a wait, only the time of its receipt is still known."""
    tasks = tables.tasks
    return sa.case(
        (tasks.c.available_at <= tasks.c.received_at, tasks.c.available_at),  # The usual case needs no lookup.
        (first_claimed_at(tables).is_not(None), tasks.c.received_at),
        else_=waiting_since(tables),
    )
