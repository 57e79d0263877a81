"""Look up tasks by id, and check who is authorized to act on them. These queries are read-only."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import sqlalchemy as sa

from recovery.errors import NotFound, Unauthorized
from recovery.model import states
from recovery.model.encoding import canonical
from recovery.model.encoding.canonical import retry_id
from recovery.model.excerpts import wants_excerpts
from recovery.model.exchange import Declined
from recovery.model.messages import DEFAULT_MAX_ATTEMPTS, DEFAULT_QUEUES, Actor, AuthContext, Task
from recovery.model.validation import checked_names, checked_text, is_text_key
from recovery.repositories.sql.common import Sql, among_parameter, by_number, is_among
from recovery.repositories.sql.entries import TASK, EntryKind, JournalEntrySql
from recovery.repositories.sql.queries import any_open, as_task, details_column, tasks_by_id
from recovery.repositories.sql.rows import StoredTaskRow
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import in_state, is_parked, is_running


class LookupSql(Sql):
    """Finds tasks by their ids."""

    def task(self, task_id: str) -> Task | None:
        """Return the task with this id, or None if there is none."""
        row = self.stored(task_id, excerpts=wants_excerpts())
        return None if row is None else self.with_retries([as_task(row)])[0]

    def current_task(self, task_id: str) -> Task | None:
        """Return the task that now stands for this one, or None if either is unknown."""
        next_id = task_id
        while (row := self.stored(next_id, excerpts=True)) is not None:
            row = self.latest_retry(row, excerpts=True)
            if row.superseded_by is not None:
                next_id = row.superseded_by
            elif row.has_excerpt:
                return self.task(row.task_id)
            else:
                return as_task(row)
        return None

    def ended(self, task_id: str, by: Actor = None) -> Task | None:
        """Return a task if it has ended, or None if it is still open. For a retried task, use its latest retry.

        A task past its deadline is reported as expired, even if the database does not say so yet.
        """
        self.actor(task_id, by, may_be_recipient=True)
        # Read excerpts first, because this is polled for as long as the task is open.
        row = self.latest_retry(self.existing(task_id, excerpts=True), excerpts=True)
        if row.state in states.TASK_ENDED:
            return as_task(self.whole(row))
        if row.is_late():  # The deadline has passed, but the task is not marked as expired yet.
            task = as_task(self.whole(row))
            return replace(task, state=states.EXPIRED, reason=states.DEADLINE_REACHED, ended_at=row.deadline)
        return None

    def latest_retry(self, row: StoredTaskRow, *, excerpts: bool = False) -> StoredTaskRow:
        """Return the latest retry of a task, or the task itself if it has none."""
        while row.state not in (*states.TASK_OPEN, states.DONE):  # Open and done tasks cannot have a retry.
            if (retry := self.stored(retry_id(row.sender, row.task_id), excerpts=excerpts)) is None:
                break
            row = retry
        return row

    def origin(self, task_id: str) -> str:
        """Identify the first task in a series of retries, or the last one in it that has begun from the start."""
        row = self.existing(task_id, excerpts=True)
        while (earlier_id := canonical.retried_task_id(row.message_id)) is not None:
            earlier = self.stored(earlier_id, excerpts=True)
            entries = [] if earlier is None else JournalEntrySql(self.unit).of_message(earlier.number)
            if earlier is None or all(entry.kind != EntryKind.CONTINUED for entry in entries):
                break
            row = earlier
        return canonical.origin_of(row.task_id, row.received_at)

    def with_retries(self, tasks: Sequence[Task]) -> list[Task]:
        """Return the given tasks, with the field `retried_as` set to the id of each one's retry, if it has one."""
        ended = [task for task in tasks if task.state in states.TASK_ENDED and task.state != states.DONE]
        if not ended:
            return list(tasks)
        retries = {retry_id(task.sender, task.task_id): task.task_id for task in ended}
        inbox = self.tables.inbox
        is_retry = is_among(inbox.c.task_id, "task_ids", is_one=len(retries) == 1)
        stored = self.execute(sa.select(inbox.c.task_id).where(is_retry), **among_parameter("task_ids", list(retries)))
        retried_as = {retries[row.task_id]: row.task_id for row in stored}
        return [replace(task, retried_as=new) if (new := retried_as.get(task.task_id)) else task for task in tasks]

    def has_open(self, queues: Sequence[str] = DEFAULT_QUEUES) -> bool:
        """Return whether any task in these queues has not ended yet.

        Questions that wait for a person's answer are stored as tasks too, but are not counted.
        """
        names = json.dumps(checked_names(queues, "queues"))
        return self.execute(any_open(self.tables.tasks), queues=names).scalar() is not None

    def left_by_drain(self, queues: Sequence[str], owner: str) -> list[str]:
        """Return the ids of the tasks that a drain of these queues leaves open, or none if it has to go on.

        It does not wait for the backoff before an extended attempt (clause 4.19), for a task whose code `owner` has
        lacked (4.21), or for the callers of such tasks. A blocked task needs no check, because it waits behind another.
        """
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        is_in_queues = tasks.c.queue.in_(checked_names(queues, "queues"))
        is_pending = in_state(tasks, states.PENDING)
        is_extended = tasks.c.has_default_attempts.is_(None) & (tasks.c.attempts >= int(DEFAULT_MAX_ATTEMPTS))
        journal = self.tables.journal
        is_entry = (journal.c.number == tasks.c.number, journal.c.subject == TASK, journal.c.owner == owner)
        needs_other_code = sa.exists().where(*is_entry, journal.c.kind == Declined.UNKNOWN.value)
        is_put_off = (is_extended | needs_other_code) & (tasks.c.available_at > NOW_ONCE)
        awaited = (sa.exists().where(is_in_queues, each) for each in (is_pending & ~is_put_off, is_running(tasks)))
        if self.execute(sa.select(sa.or_(*awaited))).scalar():
            return []
        left = sa.select(tasks.c.number, tasks.c.caller).where(is_pending, is_put_off).cte(recursive=True)
        left = left.union(sa.select(tasks.c.number, tasks.c.caller).where(tasks.c.number == left.c.caller))
        ids = sa.select(by_number(inbox.c.task_id, inbox, tasks), tasks.c.number.in_(sa.select(left.c.number)))
        is_suspended = is_parked(tasks) & in_state(tasks, states.SUSPENDED)
        open_ids = sa.union_all(*(ids.where(is_in_queues, each) for each in (is_pending, is_suspended)))
        rows: Any = self.execute(open_ids).all()
        return [task_id for task_id, _ in rows] if all(is_left for _, is_left in rows) else []

    def running_ids(self, task_ids: Sequence[str]) -> set[str]:
        """Return the subset of `task_ids` whose tasks are running, and are not past their deadline."""
        inbox = self.tables.inbox
        tasks = self.tables.tasks
        is_live = (tasks.c.state == states.RUNNING) & (tasks.c.deadline > NOW_ONCE)
        is_live_task = sa.select(is_live).where(tasks.c.number == inbox.c.number).scalar_subquery()
        is_named = is_among(inbox.c.task_id, "task_ids", is_one=len(task_ids) == 1)
        running = sa.select(inbox.c.task_id).where(is_named, is_live_task)
        return set(self.execute(running, **among_parameter("task_ids", task_ids)).scalars())

    def actor(self, task_id: str, by: Actor, *, may_be_recipient: bool = False) -> str | None:
        """Check that `by` may act on a task, for example cancel it. Return their name for the journal (clause 6.6).

        Raises Unauthorized if an authenticated user is neither the task's sender nor an operator.
        `may_be_recipient=True` also allows the recipient of the task's reply.
        """
        if not isinstance(by, AuthContext):
            return self.settings.acting_principal(by)
        principal = checked_text(by.principal, "by")
        row = self.stored(task_id, excerpts=True)
        is_own = row is not None and (principal == row.sender or (may_be_recipient and principal == row.reply_to))
        if not is_own and principal not in self.settings.operators:
            raise Unauthorized("This principal may not do this. Only the task's sender or an operator may.")
        return principal

    def operator(self, by: Actor, action: str) -> str | None:
        """Return the name of `by` for the journal. Raises Unauthorized if an authenticated user is no operator."""
        if not isinstance(by, AuthContext):
            return self.settings.acting_principal(by)
        if checked_text(by.principal, "by") not in self.settings.operators:
            raise Unauthorized(f"Only an operator may {action}.")
        return by.principal

    def own_name(self, by: Actor) -> str | None:
        """Return the sender whose message ids and keys `by` refers to. A plain name in `by` does not affect it."""
        return checked_text(by.principal, "by") if isinstance(by, AuthContext) else self.settings.principal

    def task_id_of(self, identity: str, by: Actor) -> str:
        """Return the task id for an identifier, which may be a task id or one of the user's own message ids."""
        sender = self.own_name(by)
        if sender is None or not is_text_key(identity):
            return identity
        inbox = self.tables.inbox
        own_id = canonical.task_id(sender, identity)
        is_named = is_among(inbox.c.task_id, "task_ids", is_one=False)
        named = sa.select(inbox.c.task_id, inbox.c.sender).where(is_named)
        rows = self.execute(named, **among_parameter("task_ids", [identity, own_id]))
        senders = {row.task_id: row.sender for row in rows}
        is_trusted = not isinstance(by, AuthContext) or sender in self.settings.operators
        is_task_id = identity in senders and (is_trusted or senders[identity] == sender)
        return own_id if own_id in senders and not is_task_id else identity

    def details(self, task_id: str) -> Any:
        """Return the details that a claim of this task would have."""
        inbox = self.tables.inbox
        query = sa.select(details_column(self.tables, inbox)).where(inbox.c.task_id == task_id)
        return json.loads(self.execute(query).scalar() or "null")

    def stored(self, task_id: str, *, excerpts: bool = False) -> StoredTaskRow | None:
        """Return the row of a task, with its message and its result, or None. For `excerpts`, see `stored_tasks`."""
        return self.stored_batch([task_id], excerpts=excerpts).get(task_id) if is_text_key(task_id) else None

    def existing(self, task_id: str, *, excerpts: bool = False) -> StoredTaskRow:
        """Return the row of a task, with its message and its result. Raises NotFound if the task does not exist."""
        row = self.stored(task_id, excerpts=excerpts)
        if row is None:
            raise NotFound(task_id)
        return row

    def whole(self, row: StoredTaskRow) -> StoredTaskRow:
        """Return the row of a task without excerpts. Raises NotFound if the task has just been deleted."""
        return self.existing(row.task_id) if row.has_excerpt else row

    def stored_batch(self, task_ids: Sequence[str], *, excerpts: bool = False) -> dict[str, StoredTaskRow]:
        """Return the rows of the given tasks, with their messages and results, keyed by task id."""
        tasks = tasks_by_id(self.tables, is_one=len(task_ids) == 1, excerpts=excerpts)
        rows = self.fetch(StoredTaskRow, tasks, **among_parameter("task_ids", task_ids))
        return {row.task_id: row for row in rows}

    def request_of(self, task_id: str) -> StoredTaskRow:
        """Return the outermost workflow that a task belongs to, or the task itself if it is not part of a workflow."""
        outermost = self.existing(task_id)
        while outermost.caller_id is not None:
            outermost = self.existing(outermost.caller_id)
        return outermost
