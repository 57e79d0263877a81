"""List and count the tasks that match a filter. These queries are read-only."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from itertools import islice
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery.model import states
from recovery.model.argument_search import has_argument, search_substrings
from recovery.model.encoding.canonical import OWN_ID_AT, RETRY_PREFIX, canonical_json
from recovery.model.excerpts import Reading, current_reading, wants_excerpts
from recovery.model.failures import AT, NO_MESSAGE, cause_of, error_of
from recovery.model.fields import TIME
from recovery.model.filters import COUNTED_MAX, CRITERIA, TaskFilter
from recovery.model.messages import FUNCTION_KEY, Task
from recovery.repositories.sql.common import Sql, by_number, first_by
from recovery.repositories.sql.entries import CAUSE, RESOLVE, RETRY, TASK, EntryKind, of_last_attempt
from recovery.repositories.sql.large_values import PAYLOAD, is_excerpt_of, or_excerpt, size_of
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.queries import as_task, decoded, stored_reason, stored_tasks
from recovery.repositories.sql.retries.unknown_outcomes import awaits_settling
from recovery.repositories.sql.rows import StoredTaskRow
from recovery.repositories.sql.tasks.time_ranges import TimeRanges, time_conditions
from recovery.repositories.sql.unit import Unit
from recovery.storage.backends.sql import is_any, text_after, unindexed_text
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import Tables, in_state, is_parked, is_running

CANDIDATES_MIN: Final = 200
"""The minimum number of rows to fetch per query when a list is filtered by argument or cause, partly in Python."""
COUNTED_PAGE: Final = 500
"""The number of rows to fetch per query when counting requires checking errors or payloads in Python."""
IN_MESSAGE: Final = ("text", "search", "title", "message_id", "function", "argument", "sender")
"""The criteria that look at the inbox."""


class ListedRow(StoredTaskRow):
    """A stored task as returned by the query that lists tasks."""

    # Selected only when filtering by cause, and otherwise None.
    explicit_cause: str | None


class LargePayloads(NamedTuple):
    """How many of some tasks have a large payload, and the size of the largest."""

    task_count: int
    bytes_max: int


class ListSql(Sql):
    """Lists and counts the tasks that match a filter, a page at a time."""

    # When filtering by function, cause or argument, SQL only selects candidates, and Python does the exact match. The
    # database's JSON functions cannot be used, because they fail on a NUL character.

    def __init__(self, unit: Unit, *, only_unsettled: bool = False) -> None:
        super().__init__(unit)
        self._restrictions = [is_unsettled(self.tables)] if only_unsettled else []

    def tasks(self, wanted: TaskFilter, *, newest: bool, limit: int, after: Task | None) -> list[Task]:
        """Return a page of the tasks that match a filter. A running task with an expired lease is shown as pending."""
        cause = (sa.null() if wanted.cause is None else explicit_cause(self.tables)).label("explicit_cause")
        size = max(limit, CANDIDATES_MIN) if wanted.argument or wanted.cause else limit
        tasks: list[Task] = []
        for numbers in self._ranges(wanted, newest, after):
            while len(tasks) < limit:
                rows = self.fetch(ListedRow, self._page(wanted, numbers, newest, size, after).add_columns(cause))
                for row in rows:
                    after = _as_listed_task(row)
                    if len(tasks) < limit and self._is_listed(wanted, row, after):
                        tasks += self._as_requested(row, after)
                if len(rows) < size:
                    break
            if len(tasks) >= limit:
                break
        return LookupSql(self.unit).with_retries(tasks)

    def _is_listed(self, wanted: TaskFilter, row: ListedRow, task: Task) -> bool:
        return (
            wanted.function in (None, task.function)
            and _has_cause(wanted, row.explicit_cause, error_of(task))
            and self._has_argument(wanted, row.number, task.payload, is_excerpt=row.has_excerpt)
        )

    def _as_requested(self, row: ListedRow, task: Task) -> list[Task]:
        """Return a listed task, in full unless the caller wants excerpts. Return none if it has just been deleted."""
        if wants_excerpts() or not row.has_excerpt:
            return [task]
        return [_as_listed_task(whole) for whole in LookupSql(self.unit).stored_batch([row.task_id]).values()]

    def _has_argument(self, wanted: TaskFilter, number: int, payload: Any, *, is_excerpt: bool) -> bool:
        """Return whether a task has the wanted argument. A large payload is read only if its excerpt lacks it."""
        if wanted.argument is None or (isinstance(payload, dict) and has_argument(payload, wanted.argument)):
            return True
        if not is_excerpt or current_reading.get() is Reading.EXCERPTS_ONLY:
            return False
        inbox = self.tables.inbox
        text: Any = self.execute(sa.select(inbox.c.payload).where(inbox.c.number == number)).scalar()
        return self._has_argument(wanted, number, decoded(text), is_excerpt=False)

    def large_payloads(self, wanted: TaskFilter) -> LargePayloads:
        """Measure the large payloads of the tasks that match a filter, whatever their arguments."""
        excerpts = self.tables.excerpts
        tasks = self.tables.tasks
        conditions = _conditions(self.tables, replace(wanted, argument=None))
        is_wanted = sa.select(sa.and_(is_excerpt_of(excerpts, tasks, PAYLOAD), *conditions))
        is_wanted = is_wanted.where(tasks.c.number == excerpts.c.number).correlate(excerpts)
        measures = sa.select(sa.func.count(), sa.func.coalesce(sa.func.max(excerpts.c.size_bytes), 0))
        return LargePayloads._make(self.execute(measures.where(is_wanted.scalar_subquery())).one())

    def count(self, wanted: TaskFilter, *, with_retried: bool) -> int:
        """Count the tasks that match a filter.

        To stay fast, counting stops at 10,001, so that result means "more than 10,000".
        """
        tasks = self.tables.tasks
        journal = self.tables.journal
        conditions = [*_conditions(self.tables, wanted), *self._restrictions]
        if not with_retried:
            retry = sa.select(journal.c.number).where(journal.c.number == tasks.c.number, journal.c.subject == RETRY)
            conditions.append(
                sa.case((tasks.c.state == states.DONE, None), else_=retry.limit(1).scalar_subquery()).is_(None)
            )
        count = 0
        for numbers in self._ranges(wanted, newest=True, after=None):
            rows = sa.select(tasks.c.number).where(numbers, *conditions)
            if wanted.cause is None and wanted.argument is None:
                first = rows.limit(COUNTED_MAX + 1 - count).subquery()
                count += self.execute(sa.select(sa.func.count()).select_from(first)).scalar_one()
            else:
                count += sum(1 for _ in islice(self._matching_numbers(wanted, rows), COUNTED_MAX + 1 - count))
        return count

    def _matching_numbers(self, wanted: TaskFilter, numbers: sa.Select[Any]) -> Iterator[int]:
        """Yield the numbers of the tasks with the wanted failure cause and argument, which SQL alone cannot check."""
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        reason = sa.case((tasks.c.state != states.DONE, stored_reason(self.tables)))
        payload = by_number(or_excerpt(self.tables, inbox.c.payload), inbox, tasks) if wanted.argument else sa.null()
        is_large = _is_searched_whole(self.tables)
        rows = numbers.add_columns(explicit_cause(self.tables), tasks.c.last_error, reason, payload, is_large)
        rows = rows.order_by(tasks.c.number.desc()).limit(COUNTED_PAGE)
        page: Any = self.execute(rows).all()
        while page:
            for number, cause, last_error, stored, text, is_excerpt in page:
                has_cause = _has_cause(wanted, cause, json.loads(stored) if stored else last_error)
                if has_cause and self._has_argument(wanted, number, decoded(text), is_excerpt=is_excerpt):
                    yield number
            page = len(page) == COUNTED_PAGE and self.execute(rows.where(tasks.c.number < page[-1].number)).all()

    def count_within(self, bytes_max: int, wanted: TaskFilter, *, newest: bool, limit: int, after: Task | None) -> int:
        """Return how many tasks to list on a page, stopping once their payloads and results reach `bytes_max` bytes."""
        payload, result = (
            size_of(self.tables, text, self.tables.tasks)
            for text in (self.tables.inbox.c.payload, self.tables.outbox.c.result)
        )
        size = payload + sa.func.coalesce(result, 0)
        count = total = 0
        for numbers in self._ranges(wanted, newest, after):
            with self.execute(self._page(wanted, numbers, newest, limit, after).with_only_columns(size)) as sizes:
                for row in sizes:
                    count = count + 1
                    total = total + row[0]
                    if count == limit or total >= bytes_max:
                        return count
        return count

    def _ranges(self, wanted: TaskFilter, newest: bool, after: Task | None) -> Iterator[sa.ColumnElement[bool]]:
        number = None if after is None else self._number_of(after, newest)
        return TimeRanges(self.unit).conditions(wanted, newest=newest, after=number)

    def _number_of(self, task: Task, newest: bool) -> sa.ColumnElement[Any]:
        inbox = self.tables.inbox
        number = sa.select(inbox.c.number).where(inbox.c.task_id == task.task_id).scalar_subquery()
        by_time = _number_by_time(self.tables.tasks, getattr(task, "received_at", None), newest=newest)
        return sa.func.coalesce(number, by_time)

    def _page(
        self, wanted: TaskFilter, numbers: sa.ColumnElement[bool], newest: bool, limit: int, after: Task | None
    ) -> sa.Select[Any]:
        tasks = self.tables.tasks
        has_message = by_number(self.tables.inbox.c.number, self.tables.inbox, tasks).is_not(None)
        conditions = [numbers, *_conditions(self.tables, wanted), *self._restrictions, has_message]
        if after is not None:
            last = self._number_of(after, newest)
            conditions.append(tasks.c.number < last if newest else tasks.c.number > last)
        order = tasks.c.number.desc() if newest else tasks.c.number
        page = sa.select(tasks.c.number).where(*conditions).order_by(order).limit(limit).correlate(None)
        stored = stored_tasks(self.tables, excerpts=True)
        return stored.where(is_any(tasks.c.number, page.scalar_subquery())).order_by(order)


def _number_by_time(tasks: sa.Table, received_at: float | None, *, newest: bool) -> sa.ScalarSelect[Any]:
    """Build a subquery for the task number after which the next page of a listing starts.

    Use it when the previous page's last task has been deleted, and only its `received_at` is known.
    """
    # Tasks that were received at the same time as the deleted task may be listed again.
    other = tasks.alias("other")
    at = sa.literal(received_at, sa.Double)
    if newest:
        return first_by(
            sa.select(other.c.number + 1).where(other.c.received_at <= at), other.c.number.desc()
        ).scalar_subquery()
    return first_by(sa.select(other.c.number - 1).where(other.c.received_at >= at), other.c.number).scalar_subquery()


def _conditions(tables: Tables, wanted: TaskFilter) -> list[sa.ColumnElement[bool]]:
    """Convert a task filter into SQL conditions on the tasks table."""
    criteria = {name: value for name, value in wanted.arguments().items() if CRITERIA[name].rule is not TIME}
    conditions = time_conditions(tables.tasks, wanted)
    for name, value in criteria.items():
        condition = _condition(tables, name, value)
        conditions.append(by_number(condition, tables.inbox, tables.tasks) if name in IN_MESSAGE else condition)
    return conditions


def _condition(tables: Tables, name: str, value: Any) -> sa.ColumnElement[bool]:
    """Convert one field of a task filter, other than a time, into an SQL condition."""
    tasks = tables.tasks
    inbox = tables.inbox
    condition: sa.ColumnElement[bool]
    match name:
        case "state":
            condition = has_state(tables, value)
        case "root":
            root = sa.select(inbox.c.number).where(inbox.c.task_id == value).correlate(None)
            chain = sa.union_all(root, sa.select(inbox.c.number).where(inbox.c.root == root.scalar_subquery()))
            condition = is_any(tasks.c.number, chain.scalar_subquery())
        case "function":
            condition = may_have_function(or_excerpt(tables, inbox.c.payload), value)
        case "argument":
            condition = _may_have_argument(or_excerpt(tables, inbox.c.payload), value)
            condition |= _is_searched_whole(tables) & _may_have_argument(inbox.c.payload, value)
        case "message_id":
            is_retry = sa.func.substr(inbox.c.message_id, 1, len(RETRY_PREFIX)) == RETRY_PREFIX
            own_id = sa.case((is_retry, sa.func.substr(inbox.c.message_id, OWN_ID_AT + 1)), else_=inbox.c.message_id)
            condition = sa.func.replace(own_id, value, "") != own_id  # LIKE would ignore case on SQLite.
        case "title":
            condition = or_excerpt(tables, inbox.c.title).regexp_match("".join(map(_in_any_case, value)))
        case "search":
            condition = _condition(tables, "title", value) | _condition(tables, "message_id", value)
        case "error":
            condition = _has_in_error(tables, value)
        case "cause":
            parts = [""] if value == NO_MESSAGE else value.split(AT)
            condition = (explicit_cause(tables) == value) | sa.and_(*(_has_in_error(tables, part) for part in parts))
        case "text":
            in_name = "".join(map(_in_any_case, value.removesuffix("()") or value))
            condition = _condition(tables, "search", value) | _has_in_error(tables, value)
            condition |= _function_in(or_excerpt(tables, inbox.c.payload)).regexp_match(in_name)
            if re.fullmatch("[0-9a-f]{8,}", value):
                condition |= sa.func.substr(inbox.c.task_id, 1, len(value)) == value
        case _:
            condition = (tasks if name in tasks.c else inbox).c[name] == value
    return condition


def is_unsettled(tables: Tables) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a task's failure would need attention: nobody has retried or resolved the task."""
    journal = tables.journal
    settlement = (journal.c.number == tables.tasks.c.number, journal.c.subject.in_((RETRY, RESOLVE)))
    is_settled = sa.select(journal.c.number).where(*settlement).limit(1).scalar_subquery().is_not(None)
    # A caller either handles the failure of its call, or fails and is counted itself.
    return tables.tasks.c.caller.is_(None) & ~is_settled


def may_have_function(payload: sa.ColumnElement[str], name: str) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a payload names a function. A message inside an argument also matches."""
    return sa.func.replace(payload, f"{canonical_json(FUNCTION_KEY)}:{canonical_json(name)}", "") != payload


@cache
def function_name(tables: Tables) -> sa.Label[str | None]:
    """Build an SQL column with the name of a task's function, or NULL if it has none."""
    inbox = tables.inbox.alias("named")
    # Extract the name with string functions, because PostgreSQL's JSON functions fail on a NUL character.
    name = _function_in(or_excerpt(tables, inbox.c.payload))
    return sa.select(name).where(inbox.c.number == tables.tasks.c.number).label("function")


def _function_in(payload: sa.ColumnElement[str]) -> sa.ColumnElement[Any]:
    return text_after(payload, sa.literal_column(f"""'{canonical_json(FUNCTION_KEY)}:"'"""))


@cache
def explicit_cause(tables: Tables) -> sa.ColumnElement[Any]:
    """Build an SQL expression for why a task's last attempt failed, as reported by its worker.

    It is NULL unless the task is pending or failed.
    """
    tasks = tables.tasks
    journal = tables.journal.alias("causes")
    is_last = (journal.c.number == tasks.c.number, journal.c.subject == CAUSE, journal.c.attempt == tasks.c.attempts)
    # Each workflow step counts attempts from 1, so a cause from an earlier step can have the same attempt number.
    attempts = tables.journal.alias("attempts")
    is_failure = (
        attempts.c.subject == TASK,
        attempts.c.kind.in_([EntryKind.FAILED.value, EntryKind.LEASE_EXPIRED.value]),
    )
    failures = sa.select(sa.func.max(attempts.c.claimed_at)).where(attempts.c.number == journal.c.number, *is_failure)
    last_failure_began_at = sa.case((tasks.c.ended_at.is_(None), failures.scalar_subquery()), else_=tasks.c.claimed_at)
    is_current = journal.c.ended_at >= last_failure_began_at
    cause = first_by(sa.select(journal.c.reason).where(*is_last, is_current), journal.c.fence.desc()).scalar_subquery()
    return sa.case((in_state(tasks, states.PENDING, states.FAILED), cause))


def cause_of_failed_call(tables: Tables, number: int, step: int) -> sa.Select[Any]:
    """Build the query that finds a step's first failed child task, and reads why it failed."""
    steps = tables.steps
    inbox = tables.inbox
    tasks = tables.tasks
    calls = sa.select(explicit_cause(tables), stored_reason(tables))
    calls = calls.join_from(steps, inbox, inbox.c.task_id == steps.c.called).join(
        tasks, tasks.c.number == inbox.c.number
    )
    calls = calls.where(steps.c.number == number, steps.c.step == step, unindexed_text(tasks.c.state) == states.FAILED)
    return first_by(calls, steps.c.item)


def _is_searched_whole(tables: Tables) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a search by argument must look beyond the excerpt of a task's payload."""
    if current_reading.get() is Reading.EXCERPTS_ONLY:
        return sa.false()
    return sa.exists().where(is_excerpt_of(tables.excerpts, tables.tasks, PAYLOAD)).correlate(tables.tasks)


def _may_have_argument(payload: sa.ColumnElement[Any], wanted: str) -> sa.ColumnElement[bool]:
    """Build an SQL text search that rules out payloads that cannot contain the wanted task argument.

    It has false positives, so confirm each match with `has_argument()`.
    """
    parts = sorted(search_substrings(wanted))
    return sa.or_(*(sa.func.replace(payload, part, "") != payload if part else sa.true() for part in parts))


def _has_in_error(tables: Tables, text: str) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a task's error message contains the given text, ignoring case."""
    tasks = tables.tasks
    plain, encoded = ("".join(map(_in_any_case, part)) for part in (text, canonical_json(text)[1:-1]))
    return (
        sa.case(
            # The results of done tasks are never read.
            (tasks.c.state == states.DONE, sa.false()),
            (tasks.c.ended_at.is_(None), tasks.c.last_error.regexp_match(plain)),
            else_=stored_reason(tables).regexp_match(encoded),
        )
        == sa.true()
    )


def _has_cause(wanted: TaskFilter, cause: str | None, error: str | None) -> bool:
    return wanted.cause is None or wanted.cause in (cause, cause_of(error))


def _in_any_case(character: str) -> str:
    """Return a regular expression that matches one character in upper or lower case."""
    # SQL's `lower` is not suitable: it handles only ASCII on SQLite, and depends on the locale on PostgreSQL.
    forms = {character, character.lower(), character.upper(), character.upper().lower()}
    if "Σ" in forms:
        forms.add("ς")  # The form of sigma at the end of a word.
    letters = sorted(form for form in forms if len(form) == 1)
    return f"[{''.join(letters)}]" if len(letters) > 1 else re.escape(character)


@cache
def has_state(tables: Tables, state: str) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a task is in the given state. The pseudo-states of filters are accepted too.

    A running task whose lease has expired counts as pending.
    """
    tasks = tables.tasks
    is_lost = is_running(tasks) & (tasks.c.lease_until <= NOW_ONCE)
    if state == states.OPEN:
        return in_state(tasks, *states.TASK_ACTIVE) | is_parked(tasks)
    if state == states.RETRYING:
        has_failed = in_state(tasks, states.PENDING) & (tasks.c.attempts > 0) & tasks.c.last_error.is_not(None)
        # `Later` also sets `last_error`, although the task may have recovered from its failure.
        return has_failed & of_last_attempt(tables, "kind").is_distinct_from(EntryKind.RELEASED.value)
    if state == states.OUTCOME_UNKNOWN:
        return awaits_settling(tables)
    if state == states.PENDING:
        return in_state(tasks, state) | is_lost
    return in_state(tasks, state) & sa.not_(is_lost) if state == states.RUNNING else in_state(tasks, state)


def _as_listed_task(row: StoredTaskRow) -> Task:
    return replace(as_task(row), state=states.PENDING) if row.has_lease_expired() else as_task(row)
