"""Where a new task with a key goes: it gets the key, joins the line behind the holder, or does what `if_open` says."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, NamedTuple

import sqlalchemy as sa

from recovery.model import states
from recovery.model.encoding.canonical import canonical_json, retried_task_id
from recovery.model.inputs.messages import THEN_PREFIX, NewMessage
from recovery.model.options import DEBOUNCE, DEBOUNCE_DELAYS_MAX, REPLACE, SKIP, UNIQUE
from recovery.repositories.base import Repository, first_by
from recovery.repositories.early_deletion import EarlyDeletionRepository
from recovery.repositories.entries import TASK
from recovery.repositories.keys import Holders, KeyRepository, blocked_tasks, name_of
from recovery.repositories.replies import ReplyRepository
from recovery.repositories.rows import NumberedRow
from recovery.storage.schema import Tables
from recovery.storage.sessions import finishing

Numbered = tuple[int, NewMessage]


class Start(NamedTuple):
    """The first state of a task. If that is an end, it has a `reason`, or a `result` as canonical JSON.

    A debounced task has the time at which its burst began. `is_replaced` says that a debounce has cancelled it.
    """

    state: str = states.PENDING
    reason: str | None = None
    result: str | None = None
    burst_at: float | None = None
    is_replaced: bool = False


class OpenRow(NumberedRow):
    """A task that holds its key, or waits for it."""

    task_id: str
    message_id: str
    reply_to: str | None
    burst_at: float | None
    keep: float | None


@dataclass(frozen=True, slots=True)
class OpenTask:
    """An open task of a sender and key. It has a `row` unless it is new in this transaction."""

    number: int
    task_id: str
    is_retry: bool
    burst_at: float | None
    row: OpenRow | None = None

    @classmethod
    def stored(cls, row: OpenRow) -> OpenTask:
        """Return the task of a row."""
        return cls(row.number, row.task_id, retried_task_id(row.message_id) is not None, row.burst_at, row)


class LineRepository(Repository):
    """Lines new tasks up. Their keys are locked."""

    def line_up(self, messages: Sequence[Numbered], holders: Holders, now: float) -> dict[int, Start]:
        """Return how the tasks of new messages start, and note the new `holders`."""
        before = dict(holders)
        starts: dict[int, Start] = {}
        lines: dict[tuple[str, str], list[Numbered]] = {}
        for number, message in messages:
            name = name_of(message)
            holders[name] = holders[name] or number
            lines.setdefault((name, message.sender), []).append((number, message))
        for (name, _), line in lines.items():
            starts |= self._line_up(line, name, holders, now, is_new_key=before[name] is None)
        KeyRepository(self.unit).set_holders(
            {name: number for name, number in holders.items() if number != before[name]}
        )
        return starts

    def _line_up(
        self, messages: Sequence[Numbered], name: str, holders: Holders, now: float, *, is_new_key: bool
    ) -> dict[int, Start]:
        """Apply `if_open` to the messages of one sender for one key, one after the other."""
        first = messages[0][1]
        modes = set() if is_new_key else {message.if_open for _, message in messages}
        own = {"queue": first.queue, "key": first.key, "sender": first.sender, "at": now}
        holder = None
        if modes & {UNIQUE, DEBOUNCE} and (
            row := self.fetch_first(OpenRow, _holder(self.tables), **own, holder=holders[name])
        ):
            holder = OpenTask.stored(row)
        blocked = {row.number: OpenTask.stored(row) for row in self._lock_blocked(modes, own)}
        starts: dict[int, Start] = {}
        cancelled: list[tuple[OpenTask, str]] = []
        debounced: set[int] = set()
        for number, message in messages:
            if (reason := _skip_reason(message, holder, blocked, finishing.get(self.connection))) is not None:
                starts[number] = Start(states.CANCELLED, reason)
                continue
            replaced = [blocked.pop(task.number) for task in _replaced_by(message, blocked)]
            if message.if_open == DEBOUNCE and holder is not None and self._try_to_replace(holder, message, now):
                replaced.append(holder)
                holders[name] = number
            cancelled += [(task, states.REPLACED_BY + message.task_id) for task in replaced]
            debounced.update(task.number for task in replaced if message.if_open == DEBOUNCE)
            burst_at = min([now, *(task.burst_at or now for task in replaced)]) if message.if_open == DEBOUNCE else None
            task = OpenTask(number, message.task_id, message.is_retry, burst_at)
            if holders[name] == number:
                holder = task
                starts[number] = Start(burst_at=burst_at)
            else:
                blocked[number] = task
                starts[number] = Start(states.BLOCKED, burst_at=burst_at)
        self._cancel([(task.row, reason) for task, reason in cancelled if task.row is not None], now)
        with_keep = {task.number for task, _ in cancelled if task.row is not None and task.row.keep is not None}
        EarlyDeletionRepository(self.unit).mark_replaced(sorted(debounced & with_keep))
        for task, why in cancelled:
            if task.row is None:
                starts[task.number] = Start(states.CANCELLED, why, is_replaced=task.number in debounced)
        return starts

    def _lock_blocked(self, modes: set[str | None], own: dict[str, Any]) -> list[OpenRow]:
        """Lock as many of the sender's blocked tasks as these values of `if_open` need."""
        if modes <= {None}:
            return []
        if modes <= {None, DEBOUNCE}:
            return self.fetch(OpenRow, _blocked_since_debounce(self.tables), **own)
        only_first = modes.isdisjoint({REPLACE, DEBOUNCE})
        rows = self.fetch(OpenRow, _blocked_of_sender(self.tables, only_first=only_first), **own)
        if rows and only_first:
            rows += self.fetch(OpenRow, _last_blocked_of_sender(self.tables), **own)
        return rows

    def _try_to_replace(self, holder: OpenTask, message: NewMessage, now: float) -> bool:
        """Lock a holder that has never begun. If somebody has locked it, it is being claimed or ended."""
        if holder.burst_at is not None and now > holder.burst_at + DEBOUNCE_DELAYS_MAX * message.delay:
            return False  # Senders that overlap would keep it locked, and every claim would skip it.
        if holder.is_retry or holder.row is None:
            return not holder.is_retry
        return bool(self.fetch(NumberedRow, _lock_unbegun(self.tables), holder=holder.number))

    def _cancel(self, replaced: Sequence[tuple[OpenRow, str]], now: float) -> None:
        self.update(self.tables.tasks, [row for row, _ in replaced], state=states.CANCELLED, ended_at=now)
        ReplyRepository(self.unit).add([(row.number, row.reply_to, canonical_json(why)) for row, why in replaced], now)


def _skip_reason(
    message: NewMessage, holder: OpenTask | None, blocked: dict[int, OpenTask], ending_id: str | None
) -> str | None:
    """Name the open task that makes a new one needless, if there is one. A task that ends with this send does not."""
    if message.if_open == UNIQUE:
        if message.parent and message.message_id.startswith(THEN_PREFIX):
            ending_id = message.parent.task_id
        other = holder if holder is not None and holder.task_id != ending_id else next(iter(blocked.values()), None)
        return None if other is None else states.SKIPPED_FOR_OPEN + other.task_id
    # A retry may have read its input already, so it stands for no newer task, and nor does one before it.
    if message.if_open == SKIP and blocked and not next(reversed(blocked.values())).is_retry:
        return states.SKIPPED_FOR + next(task.task_id for task in blocked.values() if not task.is_retry)
    return None


def _replaced_by(message: NewMessage, blocked: dict[int, OpenTask]) -> list[OpenTask]:
    """Return the blocked tasks that a message cancels. The work of a retry has begun, so a debounce spares it."""
    if message.if_open not in (REPLACE, DEBOUNCE):
        return []
    return [task for task in blocked.values() if message.if_open == REPLACE or not task.is_retry]


def _columns(tables: Tables) -> list[sa.ColumnElement[Any]]:
    """Return the sender of a task, and then the columns of an `OpenRow` after its number."""
    tasks = tables.tasks
    inbox = tables.inbox
    ids = (
        sa.select(inbox.c[name]).where(inbox.c.number == tasks.c.number).label(name)
        for name in ("sender", "task_id", "message_id")
    )
    return [*ids, tasks.c.reply_to, tasks.c.burst_at, tasks.c.keep]


@cache
def _holder(tables: Tables) -> sa.Select[Any]:
    """Select the task `:holder`, if it is an open one of `:sender`. A stored end may not have passed the key on."""
    tasks = tables.tasks
    sender, *others = _columns(tables)
    is_open = (tasks.c.ended_at.is_(None), tasks.c.deadline + 0 > sa.bindparam("at", type_=sa.Double))
    is_its = (tasks.c.number == sa.bindparam("holder"), tasks.c.key.concat("") == sa.bindparam("key"))
    return sa.select(tasks.c.number, *others).where(*is_its, *is_open, sender == sa.bindparam("sender"))


@cache
def _lock_unbegun(tables: Tables) -> sa.Select[Any]:
    """A restore clears `claimed_at`, but the journal still has every attempt that has ended."""
    tasks = tables.tasks
    journal = tables.journal
    attempt = sa.select(journal.c.fence).where(journal.c.number == tasks.c.number, journal.c.subject == TASK).limit(1)
    is_unbegun = (
        tasks.c.state.concat("") == states.PENDING,
        tasks.c.claimed_at.is_(None),
        attempt.scalar_subquery().is_(None),
    )
    task = sa.select(tasks.c.number).where(tasks.c.number == sa.bindparam("holder"), *is_unbegun)
    return task.with_for_update(key_share=True, skip_locked=True)


@cache
def _blocked_of_sender(tables: Tables, *, only_first: bool) -> sa.Select[Any]:
    """A task whose deadline has passed does not count: it will never run."""
    tasks = tables.tasks
    sender, *others = _columns(tables)
    rows = blocked_tasks(tasks, sa.bindparam("queue"), sa.bindparam("key")).add_columns(*others)
    rows = rows.where(sender == sa.bindparam("sender"), tasks.c.deadline > sa.bindparam("at"))
    return rows.limit(1 if only_first else None).with_for_update(key_share=True)


@cache
def _last_blocked_of_sender(tables: Tables) -> sa.Select[Any]:
    last_first = (tables.tasks.c.key.desc(), tables.tasks.c.number.desc())
    return _blocked_of_sender(tables, only_first=True).order_by(None).order_by(*last_first)


@cache
def _blocked_since_debounce(tables: Tables) -> sa.Select[Any]:
    """The sender's last debounced task has replaced those before it. PostgreSQL may still have their index entries."""
    tasks = tables.tasks
    rows = _blocked_of_sender(tables, only_first=False)
    last = tasks.alias("last")
    sender = sa.select(tables.inbox.c.sender).where(tables.inbox.c.number == last.c.number).scalar_subquery()
    debounced = blocked_tasks(last, sa.bindparam("queue"), sa.bindparam("key")).order_by(None)
    debounced = debounced.where(last.c.burst_at.is_not(None), sender == sa.bindparam("sender"))
    start = first_by(debounced, last.c.key.desc(), last.c.number.desc()).scalar_subquery()
    return rows.where(tasks.c.number >= sa.func.coalesce(start, 0))
