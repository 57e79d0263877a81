"""List the tasks that fit a filter. Nothing is locked or changed."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

import sqlalchemy as sa

from recovery.model import states
from recovery.model.encoding.canonical import OWN_ID_AT, RETRY_PREFIX, canonical_json
from recovery.model.filters import TaskFilter
from recovery.model.messages import FUNCTION_KEY, Task
from recovery.repositories.base import Repository
from recovery.repositories.rows import StoredTaskRow
from recovery.repositories.tasks.lookups import LookupRepository
from recovery.repositories.tasks.queries import as_task, stored_tasks
from recovery.storage.backends.sql import byte_length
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
            tasks += (task for task in page if wanted.function in (None, task.function))
            if len(page) < limit:
                break
            after = page[-1]
        return LookupRepository(self.unit).with_retries(tasks[:limit])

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
        case "since":
            condition = tasks.c.received_at >= value
        case "until":
            condition = tasks.c.received_at < value
        case "ended_since":
            condition = tasks.c.ended_at >= value
        case "ended_until":
            condition = tasks.c.ended_at < value
        case _:
            condition = (tasks if name in tasks.c else inbox).c[name] == value
    return condition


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
