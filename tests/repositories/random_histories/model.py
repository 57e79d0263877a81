"""The queue as a few lines of Python: one process, no database. What the real one does must look the same.

Times are whole seconds, so that leases, deadlines and backoffs often end at the very moment of a call.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from recovery import Claim, Delivery, Envelope

LEASE_SECONDS = 10
BACKOFF_SECONDS = 3
DELIVERY_ATTEMPTS = 3
MAX_HOPS = 4


@dataclass
class Leased:
    """What tasks and replies have in common."""

    available_at: float
    state: str = "pending"
    owner: str | None = None
    fence: int = 0
    attempts: int = 0
    lease_until: Any = None
    ended_at: float | None = None

    def claim(self, owner: str, now: float, state: str) -> None:
        """Give the row to an owner."""
        self.state, self.owner, self.lease_until = state, owner, now + LEASE_SECONDS
        self.fence += 1
        self.attempts += 1

    def requeue(self, available_at: float) -> None:
        """Make the row pending again."""
        self.state, self.lease_until, self.available_at = "pending", None, available_at

    def end(self, state: str, now: float) -> None:
        """End the row."""
        self.state, self.lease_until, self.ended_at = state, None, now


@dataclass
class Reply(Leased):
    """The reply of an ended task."""


@dataclass
class Task(Leased):
    """A message and its task."""

    number: int = 0
    sent: Any = field(kw_only=True)
    """The envelope."""
    outcome: Any = None
    """The result, or the reason."""
    reply: Any = None
    resumable: set[tuple[str | None, int]] = field(default_factory=set)
    """The owner and fence of each claim that can be resumed."""
    stopping_until: float | None = None
    """When the lease of a stopping task ends, or None if the task is not stopping (clause 5.15)."""


class Model:
    """What must be true after each call. Each method returns what the real one returns."""

    def __init__(self, now: float) -> None:
        self.now = now
        self.tasks: dict[str, Task] = {}
        """By message id."""

    def receive(self, envelopes: list[Envelope]) -> list[bool] | None:
        """Whether each is a duplicate; None for a collision, which leaves nothing behind."""
        known = {message_id: task.sent for message_id, task in self.tasks.items()}
        duplicates = []
        for envelope in envelopes:
            duplicates.append(envelope.message_id in known)
            if known.setdefault(envelope.message_id, envelope) != envelope:
                return None
        for envelope, duplicate in zip(envelopes, duplicates, strict=True):
            if not duplicate:
                self._add(envelope)
        return duplicates

    def _add(self, envelope: Envelope) -> None:
        task = Task(self.now, number=len(self.tasks), sent=envelope)
        self.tasks[envelope.message_id] = task
        if self.is_late(task):
            self.end(task, "expired", "deadline reached")
        elif envelope.hops >= MAX_HOPS:
            self.end(task, "hop_limit", "hop budget reached")

    def end(self, task: Task, state: str, outcome: Any) -> str:
        """End a task, and create its reply."""
        task.end(state, self.now)
        task.outcome, task.reply = outcome, Reply(self.now)
        return state

    def is_late(self, task: Task) -> bool:
        """Whether the deadline of an open task has passed."""
        return task.ended_at is None and task.sent.deadline <= self.now

    def expire(self, task: Task) -> None:
        """End a task whose deadline has passed. Its handler may still be running."""
        if self.seen_state(task) == "running":
            task.stopping_until = task.lease_until
        self.end(task, "expired", "deadline reached")

    def update_overdue(self) -> int:
        """Update all tasks whose lease has ended or deadline has passed, and return how many."""
        updated = 0
        for task in self.tasks.values():
            if task.stopping_until is not None and task.stopping_until <= self.now:
                task.stopping_until = None
            lost = task.state == "running" and task.lease_until <= self.now
            if self.is_late(task):
                self.expire(task)
            elif lost and task.attempts == task.sent.max_attempts:
                self.end(task, "failed", "attempts exhausted")
            elif lost:
                task.requeue(self.now)
            else:
                continue
            updated += 1
        return updated

    def claim(self, owner: str, limit: int, queues: tuple[str, ...]) -> list[tuple[str, int, int]]:
        """The message id, fence and attempt of each claim."""
        self.update_overdue()
        tasks = [task for task in self.tasks.values() if task.state == "pending" and task.available_at <= self.now]
        tasks = [task for task in tasks if task.sent.queue in queues]
        tasks.sort(key=lambda task: (-task.sent.priority, task.available_at, task.number))
        for task in tasks[:limit]:
            task.claim(owner, self.now, "running")
            task.resumable = {(owner, task.fence)}
        return [(task.sent.message_id, task.fence, task.attempts) for task in tasks[:limit]]

    def holds(self, row: Leased | None, claim: Claim | Delivery) -> bool:
        """Whether a claim or a delivery is valid."""
        return (
            row is not None
            and row.state in ("running", "sending")
            and (row.owner, row.fence) == (claim.owner, claim.fence)
            and row.lease_until > self.now
            and not (isinstance(row, Task) and self.is_late(row))
        )

    def resume(self, task: Task, claim: Claim) -> bool:
        """Whether the claim, or what was left of it, is renewed."""
        if task.ended_at is not None or self.is_late(task) or (claim.owner, claim.fence) not in task.resumable:
            return False
        task.attempts -= 1
        task.claim(claim.owner, self.now, "running")
        task.resumable.add((task.owner, task.fence))
        return True

    def notice_end(self, task: Task, claim: Claim) -> None:
        """Any ending of a stopping task's last attempt shows that it has stopped."""
        if (claim.owner, claim.fence) in task.resumable:
            task.stopping_until = None

    def finish(self, task: Task, claim: Claim, result: Any) -> bool:
        """Whether the claim ends the task, or has ended it with the same result."""
        self.notice_end(task, claim)
        if self.holds(task, claim):
            self.end(task, "done", result)
            return True
        return (task.state, task.owner, task.fence, task.outcome) == ("done", claim.owner, claim.fence, result)

    def fail(self, task: Task, reason: str, *, retryable: bool) -> str:
        """The new state after a failed attempt of a valid claim."""
        again_at = self.now + BACKOFF_SECONDS
        if retryable and task.attempts < task.sent.max_attempts and again_at < task.sent.deadline:
            task.requeue(again_at)
            task.resumable.clear()
            return "pending"
        if retryable and task.attempts < task.sent.max_attempts:
            reason += "; the next attempt would start after the deadline (to allow it, raise expires_in)"
        return self.end(task, "failed", reason)

    def release(self, task: Task) -> str:
        """The new state after a valid claim was given back."""
        if task.sent.max_attempts == 1:
            return self.end(task, "failed", "attempts exhausted")
        task.requeue(self.now)
        task.attempts -= 1
        task.resumable.clear()
        return "pending"

    def seen_state(self, task: Task) -> str:
        """What lists and counts say: a task whose lease has ended waits."""
        return "pending" if task.state == "running" and task.lease_until <= self.now else task.state

    def cancel(self, task: Task) -> bool:
        """Whether the task was open."""
        if task.ended_at is not None:
            return False
        if self.is_late(task):
            self.expire(task)
            return False
        if self.seen_state(task) == "running":
            task.stopping_until = task.lease_until
        self.end(task, "cancelled", "cancelled by scheduler")
        return True

    def update_overdue_replies(self) -> int:
        """Update all replies whose lease has ended, and return how many."""
        lost = [task.reply for task in self.tasks.values() if task.reply and task.reply.state == "sending"]
        lost = [reply for reply in lost if reply.lease_until <= self.now]
        for reply in lost:
            self.settle(reply, delivered=False, permanent=False, backoff=0)
        return len(lost)

    def claim_reply(self, owner: str) -> tuple[str, int, int] | None:
        """The message id, fence and attempt of the delivery."""
        self.update_overdue_replies()
        tasks = [task for task in self.tasks.values() if task.reply and task.reply.state == "pending"]
        tasks = [task for task in tasks if task.reply.available_at <= self.now]
        if not tasks:
            return None
        first = min(tasks, key=lambda task: (task.reply.available_at, task.number))
        first.reply.claim(owner, self.now, "sending")
        return first.sent.message_id, first.reply.fence, first.reply.attempts

    def settle(self, reply: Reply, *, delivered: bool, permanent: bool, backoff: float = BACKOFF_SECONDS) -> str:
        """The new state after a valid delivery."""
        if delivered:
            reply.end("sent", self.now)
        elif permanent or reply.attempts >= DELIVERY_ATTEMPTS:
            reply.end("dead", self.now)
        else:
            reply.requeue(self.now + backoff)
        return reply.state
