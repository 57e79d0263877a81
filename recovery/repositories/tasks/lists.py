"""List the tasks that fit a filter. Nothing is locked or changed."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from typing import Any

import sqlalchemy as sa

from recovery.model import states
from recovery.model.encoding.canonical import OWN_ID_AT, RETRY_PREFIX, canonical_json
from recovery.model.failures import AT, NO_MESSAGE, cause_of, error_of
from recovery.model.filters import COUNTED_MAX, TaskFilter
from recovery.model.messages import FUNCTION_KEY, Task
from recovery.repositories.base import Repository
from recovery.repositories.entries import RETRY
from recovery.repositories.rows import StoredTaskRow
from recovery.repositories.tasks.lookups import LookupRepository
from recovery.repositories.tasks.queries import as_task, stored_tasks
from recovery.storage.backends.sql import byte_length, text_after
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import Tables, in_state, is_parked, is_running


class ListRepository(Repository):
    """Reads pages of tasks in order of receipt. `after` is the last task of the page before."""

    def tasks(self, wanted: TaskFilter, *, newest: bool, limit: int, after: Task | None) -> list[Task]:
        """Return a page. A task whose lease has expired waits for a worker: it is shown as pending."""
        tasks: list[Task] = []
        while len(tasks) < limit:
            page = [_listed(row) for row in self.fetch(StoredTaskRow, self._page(wanted, newest, limit, after))]
            # SQL finds the function anywhere in a payload, also in an argument. Its JSON functions would fail on a NUL.
            tasks += (task for task in page if wanted.function in (None, task.function) and _has_cause(task, wanted))
            if len(page) < limit:
                break
            after = page[-1]
        return LookupRepository(self.unit).with_retries(tasks[:limit])

    def count(self, wanted: TaskFilter, *, with_retried: bool) -> int:
        """Count the tasks that fit, up to one more than `COUNTED_MAX`."""
        tasks, inbox, journal = self.tables.tasks, self.tables.inbox, self.tables.journal
        conditions = [_condition(self.tables, name, value) for name, value in wanted.arguments().items()]
        if not with_retried:
            retry = sa.select(journal.c.number).where(journal.c.number == tasks.c.number, journal.c.subject == RETRY)
            conditions.append(
                sa.case((tasks.c.state == states.DONE, None), else_=retry.limit(1).scalar_subquery()).is_(None)
            )
        errors = (tasks.c.last_error, stored_reason(self.tables)) if wanted.cause else ()
        rows = sa.select(tasks.c.number, *errors).join_from(inbox, tasks, tasks.c.number == inbox.c.number)
        rows = rows.where(*conditions)
        if wanted.cause is None:
            first = rows.limit(COUNTED_MAX + 1).subquery()
            return int(self.execute(sa.select(sa.func.count()).select_from(first)).scalar_one())
        count, remaining = 0, rows
        while count <= COUNTED_MAX:
            page: Any = self.execute(remaining.order_by(tasks.c.number.desc()).limit(COUNTED_MAX + 1)).all()
            count += sum(cause_of(json.loads(reason) if reason else error) == wanted.cause for _, error, reason in page)
            if len(page) <= COUNTED_MAX:
                break
            remaining = rows.where(tasks.c.number < page[-1].number)
        return min(count, COUNTED_MAX + 1)

    def count_within(self, bytes_max: int, wanted: TaskFilter, *, newest: bool, limit: int, after: Task | None) -> int:
        """Count the first tasks of a page, until their payloads and results have reached `bytes_max`."""
        size = byte_length(self.tables.inbox.c.payload) + sa.func.coalesce(byte_length(self.tables.outbox.c.result), 0)
        count = total = 0
        with self.execute(self._page(wanted, newest, limit, after).with_only_columns(size)) as sizes:
            while total < bytes_max and (row := sizes.fetchone()) is not None:
                count, total = count + 1, total + row[0]
        return count

    def _page(self, wanted: TaskFilter, newest: bool, limit: int, after: Task | None) -> sa.Select[Any]:
        tasks, inbox = self.tables.tasks, self.tables.inbox
        conditions = [_condition(self.tables, name, value) for name, value in wanted.arguments().items()]
        if after is not None:
            last = sa.select(inbox.c.number).where(inbox.c.task_id == after.task_id).scalar_subquery()
            conditions.append(tasks.c.number < last if newest else tasks.c.number > last)
        order = tasks.c.number.desc() if newest else tasks.c.number
        return stored_tasks(self.tables).where(*conditions).order_by(order).limit(limit)


def _condition(tables: Tables, name: str, value: Any) -> sa.ColumnElement[bool]:
    """Return one criterion of a filter as SQL."""
    tasks, inbox = tables.tasks, tables.inbox
    condition: sa.ColumnElement[bool]
    match name:
        case "state":
            condition = has_state(tasks, value)
        case "root":
            number = sa.select(inbox.c.number).where(inbox.c.task_id == value).scalar_subquery()
            condition = (inbox.c.root == number) | (inbox.c.number == number)
        case "function":
            member = f"{canonical_json(FUNCTION_KEY)}:{canonical_json(value)}"
            condition = sa.func.replace(inbox.c.payload, member, "") != inbox.c.payload
        case "message_id":
            is_retry = sa.func.substr(inbox.c.message_id, 1, len(RETRY_PREFIX)) == RETRY_PREFIX
            own_id = sa.case((is_retry, sa.func.substr(inbox.c.message_id, OWN_ID_AT + 1)), else_=inbox.c.message_id)
            condition = sa.func.replace(own_id, value, "") != own_id  # LIKE would ignore case on SQLite.
        case "title":
            condition = inbox.c.title.regexp_match("".join(map(_in_any_case, value)))
        case "search":
            condition = _condition(tables, "title", value) | _condition(tables, "message_id", value)
        case "error":
            condition = _has_in_error(tables, value)
        case "cause":  # This only narrows the search. `cause_of` decides.
            parts = [""] if value == NO_MESSAGE else value.split(AT)
            condition = sa.and_(*(_has_in_error(tables, part) for part in parts))
        case "text":
            in_name = "".join(map(_in_any_case, value.removesuffix("()") or value))
            condition = _condition(tables, "search", value) | _has_in_error(tables, value)
            condition |= _function_in(inbox.c.payload).regexp_match(in_name)
            if re.fullmatch("[0-9a-f]{8,}", value):
                condition |= sa.func.substr(inbox.c.task_id, 1, len(value)) == value
        case "since" | "until" | "ended_since" | "ended_until":
            at = tasks.c.ended_at if name.startswith("ended") else tasks.c.received_at
            condition = at >= value if name.endswith("since") else at < value
        case _:
            condition = (tasks if name in tasks.c else inbox).c[name] == value
    return condition


def function_name(tables: Tables) -> sa.Label[str | None]:
    """Select the name of a task's function, or NULL. The JSON functions of PostgreSQL would fail on a NUL."""
    inbox = tables.inbox.alias("named")
    return sa.select(_function_in(inbox.c.payload)).where(inbox.c.number == tables.tasks.c.number).label("function")


def _function_in(payload: sa.ColumnElement[str]) -> sa.ColumnElement[Any]:
    return text_after(payload, sa.literal_column(f"""'{canonical_json(FUNCTION_KEY)}:"'"""))


def stored_reason(tables: Tables) -> sa.ScalarSelect[str]:
    """Select the reason of a task that has ended without a result, as JSON."""
    outbox = tables.outbox.alias("reasons")
    return sa.select(outbox.c.result).where(outbox.c.number == tables.tasks.c.number).scalar_subquery()


def _has_in_error(tables: Tables, text: str) -> sa.ColumnElement[bool]:
    """Whether the text is in what `error_of` returns. The results of done tasks are not even read."""
    tasks = tables.tasks
    plain, encoded = ("".join(map(_in_any_case, part)) for part in (text, canonical_json(text)[1:-1]))
    return (
        sa.case(
            (tasks.c.state == states.DONE, sa.false()),
            (tasks.c.ended_at.is_(None), tasks.c.last_error.regexp_match(plain)),
            else_=stored_reason(tables).regexp_match(encoded),
        )
        == sa.true()
    )


def _has_cause(task: Task, wanted: TaskFilter) -> bool:
    return wanted.cause is None or cause_of(error_of(task)) == wanted.cause


def _in_any_case(character: str) -> str:
    """Return a pattern for one character. `lower` knows only ASCII on SQLite, and follows the locale on PostgreSQL."""
    forms = {character, character.lower(), character.upper(), character.upper().lower()}
    if "Σ" in forms:
        forms.add("ς")  # At the end of a word.
    letters = sorted(form for form in forms if len(form) == 1)
    return f"[{''.join(letters)}]" if len(letters) > 1 else re.escape(character)


def has_state(tasks: sa.Table, state: str) -> sa.ColumnElement[bool]:
    """Whether a task is listed and counted under this state."""
    is_lost = is_running(tasks) & (tasks.c.lease_until <= NOW_ONCE)
    if state == states.OPEN:
        return in_state(tasks, *states.TASK_ACTIVE) | is_parked(tasks)
    if state == states.RETRYING:
        return in_state(tasks, states.PENDING) & (tasks.c.attempts > 0) & tasks.c.last_error.is_not(None)
    if state == states.PENDING:
        return in_state(tasks, state) | is_lost
    return in_state(tasks, state) & sa.not_(is_lost) if state == states.RUNNING else in_state(tasks, state)


def _listed(row: StoredTaskRow) -> Task:
    return replace(as_task(row), state=states.PENDING) if row.has_lease_expired() else as_task(row)
