"""Typed classes for the rows that queries return.

Each class declares the columns that code may rely on. `Repository.fetch` checks that the query returns them.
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
    """Base class for typed result rows. At run time, each row is also a named tuple of all selected columns."""

    def _asdict(self) -> dict[str, Any]:
        raise NotImplementedError  # The named tuple implements this method.


@cache
def row_maker(row_type: type[Row], columns: tuple[str, ...]) -> Callable[[Iterable[Any]], Any]:
    """Return a function that converts raw database rows into instances of the given row class.

    Raises TypeError if the query lacks a column that the class declares.
    """
    declared = {name for base in row_type.__mro__ for name in inspect.get_annotations(base)}
    if missing := declared.difference(columns):
        raise TypeError(f"The query is missing these columns of {row_type.__name__}: {', '.join(sorted(missing))}")
    # Attribute access is faster on named tuples than on SQLAlchemy's rows.
    fields = namedtuple("fields", map(str.__str__, columns))  # type: ignore[misc]
    return partial(tuple.__new__, type(row_type.__name__, (fields, row_type), {}))


class NumberedRow(Row):
    """A row with a `number` column. This internal id is the same for a message, its task and its reply."""

    number: int


class MessageRow(Row):
    """A row with the identifiers of a message."""

    task_id: str
    sender: str
    message_id: str


class ClaimableRow(NumberedRow):
    """The columns needed to claim a pending task or reply."""

    available_at: float
    fence: int
    attempts: int
    now: float


class LeaseRow(NumberedRow):
    """The columns that describe the state of a task or reply, and its latest claim."""

    state: str
    fence: int
    owner: str | None
    attempts: int
    claimed_at: float | None
    lease_until: float | None
    available_at: float
    ended_at: float | None
    last_error: str | None
    # If the row was locked, this time was read after locking.
    now: float

    def has_lease_expired(self) -> bool:
        """Return whether the task or reply is claimed and its lease has expired."""
        return self.lease_until is not None and self.lease_until <= self.now

    def is_late(self) -> bool:
        """Return whether this is an open task whose deadline has passed. Always False for a reply."""
        return False

    def is_overdue(self) -> bool:
        """Return whether the lease has expired or the deadline has passed."""
        return self.is_late() or self.has_lease_expired()


class TaskRow(LeaseRow):
    """The columns that determine which state changes are allowed for a task."""

    queue: str
    max_attempts: int
    deadline: float
    reply_to: str | None
    resumes: int
    caller: int | None
    key: str | None
    tenant: str | None

    def ends_if_overdue(self) -> bool:
        """Return whether the task can get no further attempt, because it has none left or its deadline has passed."""
        return self.is_late() or self.attempts >= self.max_attempts

    def is_late(self) -> bool:
        return self.state in states.TASK_OPEN and self.deadline <= self.now

    def was_stopped_during(self, claim: Claim) -> bool:
        """Return whether the task is cancelled or expired, and the given claim belongs to its last attempt."""
        has_ended = self.state == states.CANCELLED or (self.state == states.EXPIRED and self.may_hold_key())
        return has_ended and self.is_last_attempt(claim)

    def may_hold_key(self) -> bool:
        """Return whether the task has a key, or is a call, whose workflow may have one."""
        return self.key is not None or self.caller is not None

    def is_last_attempt(self, claim: Claim) -> bool:
        """Return whether the given claim belongs to the task's most recent attempt."""
        # Resuming a claim increments the fence, so one attempt can span several fences.
        return self.owner == claim.owner and self.fence - self.resumes <= claim.fence <= self.fence


class IdentifiedTaskRow(TaskRow):
    """A `TaskRow` that also has the task id."""

    task_id: str


class NamedTaskRow(IdentifiedTaskRow, MessageRow):
    """A `TaskRow` that also has the task id, sender and message id, for use in error messages."""


class StoredTaskRow(NamedTaskRow):
    """A complete task, including its message and its result. It is always read without a lock."""

    payload: str
    hops: int
    traceparent: str | None
    title: str | None
    keep: float | None
    carried: str | None
    details: str | None
    priority: int
    received_at: float
    key_taken_at: float | None
    superseded_by: str | None
    parent: int | None
    root: int | None
    parent_id: str | None
    root_id: str | None
    caller_id: str | None
    result: str | None
    # Whether `payload` or `result` is only an excerpt.
    has_excerpt: bool
    resolved_at: float | None
    budget_usd: float | None
    has_default_attempts: bool | None
    cost_usd: float | None


class ReplyRow(LeaseRow):
    """The columns that determine which state changes are allowed for a reply or a question notification."""

    failing_since: float | None


class NamedReplyRow(ReplyRow, MessageRow):
    """A `ReplyRow` that also has the task id, sender and message id."""
