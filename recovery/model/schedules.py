"""A schedule, as callers get it back."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

ONCE: Final = "once"
SKIP: Final = "skip"
MISSED: Final = "missed"
OVERLAP: Final = "overlap"
FUNCTION_PREFIX: Final = "cron:"
"""How the name of a schedule begins that a task function declares."""
LATE_SECONDS: Final = 60.0
"""A time that nobody has fired for this long is missed."""


@dataclass(frozen=True, slots=True)
class Skip:
    """`count` times in a row that gave no task.

    `reason` is `missed`, or `overlap` if the last task was still open. While that task waits for a person's answer,
    the schedule has a `question`.
    """

    first_at: float
    last_at: float
    count: int
    reason: str


@dataclass(frozen=True, slots=True)
class Schedule:
    """A message that is sent at the times of a cron expression. Times are seconds since the epoch.

    `options` are those of the message, beside its `title`, that differ from their defaults. While it is `paused`, which
    says by whom and why, there is no `next_at`. `last_at` is the latest time that gave a task. `skipped` counts the
    times that gave none, and `skips` has the last ten stretches of them. `error` says why it cannot fire.
    `question` is the id of an open question that its last task waits for, and that keeps it from sending the next one.
    """

    name: str
    cron: str
    zone: str
    missed: str
    overlap: bool
    sender: str
    queue: str
    payload: Any = field(repr=False, hash=False)
    reply_to: str | None
    options: dict[str, Any] = field(hash=False)
    paused: str | None
    next_at: float | None
    last_at: float | None
    last_task_id: str | None
    skipped: int
    skips: tuple[Skip, ...]
    error: str | None
    question: str | None = field(default=None, kw_only=True)

    @property
    def skips_for_question(self) -> bool:
        """Whether it has skipped a time since its last task, which still waits for an answer."""
        return self.question is not None and bool(self.skips) and self.skips[-1].last_at > (self.last_at or 0)

    title: str | None = field(default=None, repr=False)
