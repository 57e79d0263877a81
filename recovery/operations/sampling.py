"""Choose tasks by their numbers: the newest ones in full, and older ones ever more thinly.

An index or a counter of done tasks would slow down every `finish`. The cost of such a sample grows with the logarithm
of the table's size.
"""

from __future__ import annotations

from collections.abc import Iterator

import sqlalchemy as sa

from recovery.model import states
from recovery.model.messages import QUESTION_ATTEMPTS


def number_range(tasks: sa.Table) -> list[sa.ScalarSelect[int]]:
    """Select the lowest and the highest number. Each takes one look at the index."""
    return [sa.select(end(tasks.c.number)).scalar_subquery() for end in (sa.func.min, sa.func.max)]


def samples(
    tasks: sa.Table, first: int, last: int, exact_count: int, sample_count: int
) -> Iterator[tuple[int, sa.ColumnElement[bool]]]:
    """Yield conditions that choose tasks, each with the number of tasks for which a chosen one stands.

    After the newest `exact_count`, the sample gets four times as thin after every `sample_count` tasks that it reads.
    """
    yield 1, tasks.c.number.between(max(first, last - exact_count + 1), last)
    top, stride = last - exact_count, 7  # Odd strides do not fall in step with batches of a round size.
    while top >= first:
        bottom = max(first, top - stride * sample_count + 1)
        # Multiples of the stride stay the same from call to call, so their pages are cached and the bars stand still.
        if (start := top - top % stride) >= bottom:
            numbers = sa.select(sa.cast(start, sa.BigInteger).label("number")).cte(recursive=True)
            numbers = numbers.union_all(sa.select(numbers.c.number - stride).where(numbers.c.number - stride >= bottom))
            yield stride, tasks.c.number.in_(sa.select(numbers.c.number))
        top, stride = bottom - 1, 4 * stride + 3


def is_work(tasks: sa.Table) -> sa.ColumnElement[bool]:
    """Whether a task is for a worker: not a question, an event, a wait for one, or a result that a person recorded."""
    is_done_on_receipt = (tasks.c.state == states.DONE) & tasks.c.claimed_at.is_(None)
    return (tasks.c.max_attempts != QUESTION_ATTEMPTS) & ~is_done_on_receipt
