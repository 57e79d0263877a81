"""Turn a filter's times and state into task numbers, so that a list need not read the whole history (clause 8.2).

Tasks are numbered in order of receipt, so a search by number finds where a period begins and ends. Matches outside that
range have had a wrong clock, or have ended long after their receipt. Indexes find those, unless they are done and had a
wrong clock. For their sake, the range is not narrowed if the search sees times that are out of order.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cache
from itertools import pairwise
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.filters import TaskFilter
from recovery.model.validation import TIME_MAX
from recovery.repositories.sql.common import Sql, first_by
from recovery.storage.backends.sql import is_any, unindexed_number
from recovery.storage.schema import UNUSUAL_END, USUAL_LIFE_SECONDS, in_state, is_parked, last_event_at

PROBES: Final = 16
"""The number of tasks that each round of the search looks at."""
MARGIN_SECONDS: Final = 60
"""How far the times of concurrent senders may be out of order."""
MARGIN_TASKS: Final = 200
"""The search ends at this distance from its target, and then checks as many tasks beyond the range."""
LISTED_MAX: Final = 10_000
"""The most tasks that are looked up one by one. If there are more, a range is read."""
UNSUCCESSFUL: Final = (*states.TASK_BAD_ENDS, states.CANCELLED)


class TimeRanges(Sql):
    """Finds the task numbers between which the matches of a time filter lie."""

    def conditions(self, wanted: TaskFilter, *, newest: bool, after: Any = None) -> Iterator[sa.ColumnElement[bool]]:
        """Yield conditions on the task number, in list order, that together cover all matches of a filter.

        `after` is SQL for the number at which the previous page ended. Each range is looked up only when it is needed.
        """
        tasks = self.tables.tasks
        if wanted.state not in (None, states.DONE) and (few := self._few(self._indexed(wanted))) is not None:
            yield few
            return
        if not has_time(wanted):
            yield sa.true()
            return
        row: Any = self.execute(sa.select(*number_range(tasks), sa.null() if after is None else after)).one()
        first, last, after_number = row
        if first is None:
            return
        starts = [wanted.since, None if wanted.ended_since is None else wanted.ended_since - USUAL_LIFE_SECONDS]
        start = max((at for at in starts if at is not None), default=None)
        end = min((at for at in (wanted.until, wanted.ended_until) if at is not None), default=None)
        low = first if start is None else self._edge(first, last, start - MARGIN_SECONDS)
        high = last if end is None else max(low, self._edge(last, first, end + MARGIN_SECONDS))
        ranges = [(first, low - 1, True), (low, high, False), (high + 1, last, True)]
        for bottom, top, is_outside in ranges[::-1] if newest else ranges:
            if after_number is not None and (bottom >= after_number if newest else top <= after_number):
                continue
            if not is_outside:
                yield tasks.c.number.between(bottom, top)
            elif bottom <= top:
                yield self._outliers(wanted, bottom, top)

    def _edge(self, outer: int, inner: int, at: float) -> int:
        """Search from the number `outer` towards `inner`, and return a number just before the tasks pass a time."""
        tasks = self.tables.tasks
        sign = 1 if outer < inner else -1
        edge = outer
        while abs(inner - edge) > MARGIN_TASKS:
            numbers = [edge + (inner - edge) * step // PROBES for step in range(PROBES + 1)]
            parameters = {f"number_{step}": number for step, number in enumerate(numbers)}
            row = self.execute(_received_times(tasks, is_upwards=sign > 0), **parameters).one()
            times = [sign * time for time in row if time is not None]
            if any(later < earlier - MARGIN_SECONDS for earlier, later in pairwise(times)):
                return outer
            passed = next((step for step, time in enumerate(times) if time >= sign * at), PROBES)
            edge = numbers[max(0, passed - 1)]
            inner = numbers[passed]
        beyond = edge - sign * MARGIN_TASKS
        is_beyond = tasks.c.number.between(min(beyond, edge), max(beyond, edge))
        nearest = sa.func.max(tasks.c.received_at) if sign > 0 else sa.func.min(tasks.c.received_at)
        time = self.execute(sa.select(nearest).where(is_beyond)).scalar()
        return outer if time is not None and sign * (time - at) >= MARGIN_SECONDS else edge

    def _indexed(self, wanted: TaskFilter) -> list[sa.Select[Any]]:
        """Build queries for the numbers of the tasks in the wanted period that partial indexes can find."""
        tasks = self.tables.tasks
        start = max((at for at in (wanted.since, wanted.ended_since) if at is not None), default=-TIME_MAX)
        is_unusual = sa.and_(sa.text(UNUSUAL_END), last_event_at(tasks) >= start)
        kinds: list[sa.ColumnElement[bool]] = []
        if names := [name for name in UNSUCCESSFUL if wanted.state in (None, name, states.OUTCOME_UNKNOWN)]:
            kinds.append(is_unusual & in_state(tasks, *names))
        if wanted.ended_since is not None and wanted.state in (None, states.DONE):
            is_in_time = last_event_at(tasks) < (TIME_MAX if wanted.ended_until is None else wanted.ended_until)
            kinds.append(is_unusual & in_state(tasks, states.DONE) & is_in_time)
        if wanted.state not in states.TASK_ENDED and wanted.ended_since is None and wanted.ended_until is None:
            kinds += [in_state(tasks, *states.TASK_ACTIVE), is_parked(tasks)]
        # Keep the planner from scanning a range of numbers.
        return [
            sa.select(unindexed_number(tasks.c.number)).where(kind, *time_conditions(tasks, wanted)) for kind in kinds
        ]

    def _few(self, queries: Sequence[sa.Select[Any]]) -> sa.ColumnElement[bool] | None:
        """Return a condition for the numbers that the queries find, or None if there are too many."""
        counts = (sa.select(sa.func.count()).select_from(query.limit(LISTED_MAX + 1).subquery()) for query in queries)
        if sum(self.execute(count).scalar_one() for count in counts) > LISTED_MAX:
            return None
        # Repeat the queries in the statement itself. In a caller's transaction, tasks can change between statements.
        numbers = sa.union_all(*(query.correlate(None) for query in queries))
        return is_any(self.tables.tasks.c.number, numbers.scalar_subquery()) if queries else sa.false()

    def _outliers(self, wanted: TaskFilter, bottom: int, top: int) -> sa.ColumnElement[bool]:
        """Return a condition on the task number that covers the matches that indexes find in a range."""
        number = self.tables.tasks.c.number
        queries = [query.where(unindexed_number(number).between(bottom, top)) for query in self._indexed(wanted)]
        if (few := self._few(queries)) is not None:
            return few
        extremes = (
            query.with_only_columns(sa.func.min(unindexed_number(number)), sa.func.max(unindexed_number(number)))
            for query in queries
        )
        ends = [end for query in extremes for end in self.execute(query).one() if end is not None]
        return number.between(min(ends, default=top), max(ends, default=bottom))


def has_time(wanted: TaskFilter) -> bool:
    """Return whether a filter has a time. Its queries then need `by_index`."""
    return any(at is not None for at in (wanted.since, wanted.until, wanted.ended_since, wanted.ended_until))


def time_conditions(tasks: sa.Table, wanted: TaskFilter) -> list[sa.ColumnElement[bool]]:
    """Return the SQL conditions for the times in a filter."""
    starts = ((tasks.c.received_at, wanted.since), (tasks.c.ended_at, wanted.ended_since))
    ends = ((tasks.c.received_at, wanted.until), (tasks.c.ended_at, wanted.ended_until))
    conditions = [column >= at for column, at in starts if at is not None]
    return conditions + [column < at for column, at in ends if at is not None]


def number_range(tasks: sa.Table) -> list[sa.ScalarSelect[int]]:
    """Return subqueries for the lowest and the highest task row number. Each needs only one index lookup."""
    # With stale statistics, PostgreSQL would read all rows for `min` and `max`.
    numbers = sa.select(tasks.c.number).correlate(None)
    return [first_by(numbers, order).scalar_subquery() for order in (tasks.c.number, tasks.c.number.desc())]


@cache
def _received_times(tasks: sa.Table, *, is_upwards: bool) -> sa.Executable:
    """Build the query for the times at which the tasks with given numbers, or the next ones, were received."""
    number = tasks.c.number

    def time_of(probe: sa.BindParameter[int]) -> sa.ScalarSelect[float]:
        rows = sa.select(tasks.c.received_at).where(number >= probe if is_upwards else number <= probe)
        return first_by(rows, number if is_upwards else number.desc()).scalar_subquery()

    return sa.select(*(time_of(sa.bindparam(f"number_{step}", type_=sa.BigInteger)) for step in range(PROBES + 1)))
