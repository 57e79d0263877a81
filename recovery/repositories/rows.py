"""Typed rows, and the rules that need only one row.

A class here declares the columns that code may rely on. `Repository.fetch` checks that a query returns them.
"""

from __future__ import annotations

import inspect
from collections import namedtuple
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any

from recovery.model import states
from recovery.model.messages import Claim


class Row:
    """A row of a query. At run time it is also a named tuple of all columns."""

    def _asdict(self) -> dict[str, Any]:
        raise NotImplementedError  # The named tuple has it.


@cache
def row_maker(row_type: type[Row], columns: tuple[str, ...]) -> Callable[[Iterable[Any]], Any]:
    """Return what makes rows from the values of these columns. Their fields are faster than those of SQLAlchemy's."""
    declared = {name for base in row_type.__mro__ for name in inspect.get_annotations(base)}
    if missing := declared.difference(columns):
        raise TypeError(f"The query lacks these columns of {row_type.__name__}: {', '.join(sorted(missing))}")
    fields = namedtuple("fields", map(str.__str__, columns))  # type: ignore[misc]
    return partial(tuple.__new__, type(row_type.__name__, (fields, row_type), {}))


class NumberedRow(Row):
    """Any row that belongs to a message."""

    number: int


class MessageRow(Row):
    """The ids of a message."""

    task_id: str
    sender: str
    message_id: str


class ClaimableRow(NumberedRow):
    """What a claim needs of a pending task or reply."""

    available_at: float
    fence: int
    attempts: int
    now: float


class LeaseRow(NumberedRow):
    """The state of a task or reply. If the row was locked, `now` is the time after the lock."""

    state: str
    fence: int
    owner: str | None
    attempts: int
    claimed_at: float | None
    lease_until: float | None
    ended_at: float | None
    last_error: str | None
    now: float

    def has_lease_expired(self) -> bool:
        """Whether the row is claimed, and its lease has expired. No other row has a lease."""
        return self.lease_until is not None and self.lease_until <= self.now

    def is_late(self) -> bool:
        """Whether the row is open, and its deadline has passed. Only tasks have one."""
        return False

    def is_overdue(self) -> bool:
        """Whether the lease has expired or the deadline has passed."""
        return self.is_late() or self.has_lease_expired()


class TaskRow(LeaseRow):
    """The columns that decide what may happen to a task."""

    queue: str
    max_attempts: int
    deadline: float
    reply_to: str | None
    resumes: int
    caller: int | None
    key: str | None

    def ends_if_overdue(self) -> bool:
        """Whether an overdue task gets no further attempt."""
        return self.is_late() or self.attempts >= self.max_attempts

    def is_late(self) -> bool:
        return self.state in states.TASK_OPEN and self.deadline <= self.now

    def is_last_attempt(self, claim: Claim) -> bool:
        """Whether a claim belongs to the last attempt, which may have been resumed since."""
        return self.owner == claim.owner and self.fence - self.resumes <= claim.fence <= self.fence


class IdentifiedTaskRow(TaskRow):
    """The same with the task id."""

    task_id: str


class NamedTaskRow(IdentifiedTaskRow, MessageRow):
    """The same with all ids of the message, by which an error names it."""


class StoredTaskRow(NamedTaskRow):
    """A task with its message and its result. It is never locked by the query that reads it."""

    payload: str
    hops: int
    traceparent: str | None
    title: str | None
    keep: float | None
    carried: str | None
    priority: int
    received_at: float
    available_at: float
    key_taken_at: float | None
    parent: int | None
    root: int | None
    parent_id: str | None
    root_id: str | None
    caller_id: str | None
    result: str | None
    resolved_at: float | None
    budget_usd: float | None
    has_default_attempts: bool | None
    cost_usd: float | None


class ReplyRow(LeaseRow):
    """The columns that decide what may happen to a reply, or to the notice of a question."""

    failing_since: float | None


class NamedReplyRow(ReplyRow, MessageRow):
    """The same with the ids of the message."""
