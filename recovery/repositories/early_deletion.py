"""`keep`: delete a task that has gone well before the retention is over (clause 8.22).

Each such task has a row in `task_deletions` from its receipt on, so nothing has to happen when it ends, and no large
table needs another index.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from functools import cache
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery.model import states
from recovery.model.inputs.messages import NewMessage
from recovery.model.messages import QUESTION_ATTEMPTS
from recovery.repositories.base import Repository, among_parameter, is_among
from recovery.repositories.rows import NumberedRow
from recovery.repositories.tasks.lists import function_name
from recovery.storage.clock import NOW, NOW_ONCE
from recovery.storage.schema import Tables
from recovery.storage.settings import RETENTION_SECONDS_MIN

PAGE_ROWS: Final = 1_000
RECHECK_SECONDS_MIN: Final = 30.0
RECHECK_SHARE: Final = 0.1
"""A task that something holds back is checked again after this share of the time since its end, or receipt."""
UNDELIVERED_SECONDS: Final = 600.0
"""A reply that has kept its task for so long beyond `keep` is probably never collected."""


class KeptRow(NumberedRow):
    """What decides whether a task can be deleted early. `has_own_id` is None if it has no row in `task_deletions`."""

    queue: str
    function: str | None
    state: str
    received_at: float
    claimed_at: float | None
    ended_at: float | None
    fence: int
    keep: float | None
    max_attempts: int
    caller: int | None
    budget_usd: float | None
    parent: int | None
    root: int | None
    recipient: str | None
    reply_state: str | None
    has_own_id: bool | None
    is_replaced: bool | None

    def has_gone_well(self) -> bool:
        return self.state == states.DONE or bool(self.keep and self.is_replaced)

    def is_part_of_caller(self) -> bool:
        """Whether it is a question or a wait for an event. These have no `keep`, and go with their caller."""
        return self.max_attempts == QUESTION_ATTEMPTS and self.caller is not None

    def has_undelivered_reply(self) -> bool:
        return self.recipient is not None and self.reply_state != states.SENT

    def kept_until(self) -> float:
        """Return when its own `keep` ends, or infinity if it has none or is still open."""
        if self.keep is None or self.has_own_id is None or self.ended_at is None:
            return math.inf
        return self.ended_at + max(self.keep, RETENTION_SECONDS_MIN if self.has_own_id else 0)


class Position(NamedTuple):
    """A place in the order in which tasks are checked."""

    check_at: float = 0.0
    number: int = 0


class Due(NamedTuple):
    """The tasks that can be deleted now, children first, and where to go on. `after` is None at the end."""

    rows: list[KeptRow]
    after: Position | None


def deletion_row(number: int, message: NewMessage, now: float, *, is_replaced: bool) -> dict[str, Any]:
    """Return the row of a new task that has `keep`. A debounce can end a task with a key before it is claimable."""
    earliest_end = message.times(now)[0] if message.key is None else now
    check_at = earliest_end + (message.keep or 0.0)
    return {"number": number, "check_at": check_at, "has_own_id": message.has_own_id(), "is_replaced": is_replaced}


class EarlyDeletionRepository(Repository):
    """Finds the tasks whose `keep` has ended. `RetentionRepository` deletes them."""

    def add(self, rows: Sequence[dict[str, Any]]) -> None:
        """Store the rows of new tasks."""
        if self.backend.has_one_writer:  # SQLite reuses numbers, and the purge of an earlier release leaves these rows.
            self._forget([row["number"] for row in rows])
        self.insert(self.tables.deletions, rows)

    def mark_replaced(self, numbers: Sequence[int]) -> None:
        """Record that a debounce, and not a person, has cancelled these tasks."""
        self._update(numbers, is_replaced=True)

    def has_due(self) -> bool:
        """Whether any task has to be checked."""
        return bool(self.execute(sa.select(sa.func.min(self.tables.deletions.c.check_at) <= NOW)).scalar())

    def find_due(self, after: Position) -> Due:
        """Check the next tasks whose time has come. The caller must delete those that this returns."""
        now = float(self.execute(sa.select(NOW)).scalar_one())
        page = [Position(*row) for row in self.execute(_due(self.tables), until=now, **after._asdict())]
        rows = self._rows(self.tables.tasks.c.number, [position.number for position in page])
        hopeless = {position.number for position in page} - {row.number for row in rows if row.keep is not None}
        later = defaultdict[float, list[int]](list)
        candidates = []
        for row in rows:
            if row.keep is None:
                continue
            if row.ended_at is None:
                wait_seconds = max(row.keep, RECHECK_SHARE * (now - row.received_at))
                later[_rounded_up(now + wait_seconds)].append(row.number)
            elif not row.has_gone_well():
                hopeless.add(row.number)
            elif row.kept_until() > now:
                later[_rounded_up(row.kept_until())].append(row.number)
            else:
                candidates.append(row)
        requests = self._requests(candidates)
        deletable = {row.number: row for request in requests.values() for row in _deletable(request, now)}
        failed = {root for root, request in requests.items() if any(map(_has_failed, request))}
        for row in candidates:
            if (row.root or row.number) in failed:
                hopeless.add(row.number)
            elif row.number not in deletable:
                wait_seconds = max(RECHECK_SECONDS_MIN, RECHECK_SHARE * (now - (row.ended_at or now)))
                later[_rounded_up(now + wait_seconds)].append(row.number)
        self._forget(sorted(hopeless))
        for check_at, numbers in later.items():
            self._update(numbers, check_at=check_at)
        return Due(list(deletable.values()), page[-1] if len(page) == PAGE_ROWS else None)

    def held_by_reply(self) -> tuple[str, str] | None:
        """Return the queue and the recipient of a task that would long be gone if its reply had been delivered."""
        tasks = self.tables.tasks
        outbox = self.tables.outbox
        deletions = self.tables.deletions
        is_overdue = tasks.c.ended_at + tasks.c.keep + UNDELIVERED_SECONDS < NOW_ONCE
        is_no_key = ~deletions.c.has_own_id | (tasks.c.ended_at + RETENTION_SECONDS_MIN < NOW_ONCE)
        is_undelivered = outbox.c.recipient.is_not(None) & (outbox.c.state != states.SENT)
        held = sa.select(tasks.c.queue, outbox.c.recipient).join_from(
            deletions, tasks, tasks.c.number == deletions.c.number
        )
        held = held.join(outbox, outbox.c.number == tasks.c.number)
        row = self.execute(
            held.where(tasks.c.state == states.DONE, is_overdue, is_no_key, is_undelivered).limit(1)
        ).first()
        return None if row is None else (row.queue, row.recipient)

    def _requests(self, rows: Sequence[KeptRow]) -> dict[int, list[KeptRow]]:
        """Return all tasks of the requests to which these belong, by the number of the first.

        The rows are locked and then read again, because `continue_task` or `replay` may have come first. A request
        is left out if it has an open task, or a row that cannot be locked.
        """
        roots = sorted({row.root or row.number for row in rows})
        ended = [request for request in self._read_requests(roots) if all(row.ended_at is not None for row in request)]
        numbers = [row.number for request in ended for row in request]
        locked = self._lock(self.tables.tasks, numbers) & self._lock(self.tables.outbox, numbers)
        requests = self._read_requests([request[0].number for request in ended])
        return {request[0].number: request for request in requests if all(row.number in locked for row in request)}

    def _read_requests(self, roots: Sequence[int]) -> list[list[KeptRow]]:
        requests = {row.number: [row] for row in self._rows(self.tables.tasks.c.number, roots)}
        for row in self._rows(self.tables.inbox.c.root, list(requests)):
            requests[row.root or row.number].append(row)
        return list(requests.values())

    def _lock(self, table: sa.Table, numbers: Sequence[int]) -> set[int]:
        """Lock the rows that nobody else has locked, and return their numbers."""
        if not numbers:
            return set()
        rows = sa.select(table.c.number).where(is_among(table.c.number, "numbers", is_one=len(numbers) == 1))
        locking = rows.with_for_update(skip_locked=True)
        return set(self.execute(locking, **among_parameter("numbers", numbers)).scalars())

    def _rows(self, column: sa.Column[int], numbers: Sequence[int]) -> list[KeptRow]:
        if not numbers:
            return []
        statement = _kept_tasks(self.tables, column, is_one=len(numbers) == 1)
        return self.fetch(KeptRow, statement, **among_parameter("numbers", numbers))

    def _update(self, numbers: Sequence[int], **values: Any) -> None:
        self._change(sa.update(self.tables.deletions).values(values), numbers)

    def _forget(self, numbers: Sequence[int]) -> None:
        self._change(sa.delete(self.tables.deletions), numbers)

    def _change(self, statement: sa.Update | sa.Delete, numbers: Sequence[int]) -> None:
        if numbers:
            is_listed = is_among(self.tables.deletions.c.number, "numbers", is_one=len(numbers) == 1)
            self.execute(statement.where(is_listed), **among_parameter("numbers", numbers))


def _has_failed(row: KeptRow) -> bool:
    return row.ended_at is not None and not row.has_gone_well()


def _deletable(request: Sequence[KeptRow], now: float) -> list[KeptRow]:
    """Return the tasks of a request that can be deleted now, children before their parents."""
    if not all(row.has_gone_well() for row in request):
        return []
    newest_first = sorted(request, key=lambda row: -row.number)
    staying: set[int | None] = set()
    for row in newest_first:
        has_own_reason = row.has_undelivered_reply() or (row.kept_until() > now and not row.is_part_of_caller())
        if has_own_reason or row.number in staying:
            staying |= {row.number, row.parent, row.root}
    if staying and any(row.budget_usd is not None for row in request):
        return []  # A continuation has to count all costs of its request.
    staying |= {row.number for row in request if row.is_part_of_caller() and row.caller in staying}
    return [row for row in newest_first if row.number not in staying]


def _rounded_up(at: float) -> float:
    """Round a time up to ten seconds, so that many rows share one UPDATE."""
    return math.ceil(at / 10) * 10.0


@cache
def _due(tables: Tables) -> sa.Select[Any]:
    """Lock the next rows whose time has come. Processes that delete at the same time take different ones."""
    deletions = tables.deletions
    order = (deletions.c.check_at, deletions.c.number)
    after = sa.tuple_(sa.bindparam("check_at", type_=sa.Double), sa.bindparam("number", type_=sa.BigInteger))
    rows = sa.select(*order).where(sa.tuple_(*order) > after, order[0] <= sa.bindparam("until", type_=sa.Double))
    return rows.order_by(*order).limit(PAGE_ROWS).with_for_update(skip_locked=True)


@cache
def _kept_tasks(tables: Tables, column: sa.Column[int], *, is_one: bool) -> sa.Select[Any]:
    """Select the tasks whose value of a column is among `:numbers`."""
    tasks = tables.tasks
    inbox = tables.inbox
    outbox = tables.outbox
    deletions = tables.deletions
    rows = sa.select(
        *tasks.c["number", "queue", "state", "ended_at", "fence", "keep", "max_attempts", "caller", "budget_usd"],
        *tasks.c["received_at", "claimed_at"],
        function_name(tables),
        *inbox.c["parent", "root"],
        outbox.c.recipient,
        outbox.c.state.label("reply_state"),
        *deletions.c["has_own_id", "is_replaced"],
    )
    rows = rows.join_from(tasks, inbox, inbox.c.number == tasks.c.number)
    rows = rows.outerjoin(outbox, outbox.c.number == tasks.c.number)
    rows = rows.outerjoin(deletions, deletions.c.number == tasks.c.number)
    return rows.where(is_among(column, "numbers", is_one=is_one), column.is_not(None))
