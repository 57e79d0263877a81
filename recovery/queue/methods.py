"""The methods of the queue that are one transaction each.

What they do is in `repositories/`, how a transaction begins and commits in `transactions`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from typing import Any, TypeVar

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope, RecoveryError
from recovery.model.canonical import REPLY_PREFIX
from recovery.model.messages import (
    DEFAULT_QUEUES,
    SENDER,
    Access,
    Ack,
    Actor,
    AuthContext,
    Claim,
    Delivery,
    Envelope,
    Message,
    QueueStatus,
    Reply,
    ReplyTo,
    Task,
    Verdict,
    WorkerStatus,
)
from recovery.model.validation import BATCH_MAX
from recovery.operations.doctor import Finding, examine
from recovery.operations.explain import Counts, Explanation, count, explain
from recovery.operations.listing import list_queues, list_tasks
from recovery.repositories import (
    InboxRepository,
    OutboxRepository,
    TaskRepository,
    TokenRepository,
    WorkerRepository,
)
from recovery.repositories.inbox import (
    EXPIRES_IN,
    NewMessage,
    checked_message,
    following_messages,
    own_message,
)
from recovery.repositories.tasks import checked_checkpoint, checked_finish
from recovery.storage.settings import Settings
from recovery.storage.transactions import Savepoints, Transactions

R = TypeVar("R")


class Methods:
    """The methods that are one transaction, or one savepoint in a transaction of the caller."""

    settings: Settings
    _runner: Transactions | Savepoints

    def send(
        self,
        to: str,
        payload: dict[str, Any],
        *,
        message_id: str | None = None,
        deadline: float | datetime | None = None,
        expires_in: float | None = None,
        delay: float | None = None,
        run_at: float | datetime | None = None,
        priority: int = 0,
        max_attempts: int = 3,
        reply_to: ReplyTo = SENDER,
        parent: Claim | None = None,
    ) -> Ack:
        """Store a message for the queue `to`, from the principal of this queue. It is durable when this returns.

        With a `message_id` of your own you can send it again if you are not sure: that changes nothing, and returns
        `duplicate=True`. With a claim as `parent`, the new task stands below the claimed one. `Envelope` describes the
        other arguments. Raises InvalidEnvelope, PayloadCollision, Fenced if the parent's claim is not valid any more,
        or Misconfigured if the queue was opened without a principal.
        """
        fields: dict[str, Any] = {
            "message_id": message_id,
            "deadline": deadline,
            "expires_in": expires_in,
            "delay": delay,
            "run_at": run_at,
            "priority": priority,
            "max_attempts": max_attempts,
            "reply_to": reply_to,
        }
        return self._receive_below(own_message(to, payload, self.settings, **fields), parent)

    def receive(self, envelope: Envelope, auth: AuthContext, *, parent: Claim | None = None) -> Ack:
        """Store a message from a program that you have authenticated. It is durable when this returns.

        The same message again changes nothing, and returns `duplicate=True`. Raises InvalidEnvelope, Unauthorized or
        PayloadCollision.
        """
        return self._receive_below(checked_message(envelope, auth, self.settings), parent)

    def receive_all(self, envelopes: Iterable[Envelope], auth: AuthContext) -> list[Ack]:
        """Store up to 10,000 messages in one transaction: all or none."""
        messages = [checked_message(envelope, auth, self.settings) for envelope in _limited(envelopes, "envelopes")]
        return self._receive(messages)

    def claim(self, owner: str, queues: Sequence[str] = DEFAULT_QUEUES) -> Claim | None:
        """Claim the task that comes first in these queues, or return None if there is none."""
        claims = self.claim_batch(owner, 1, queues)
        return claims[0] if claims else None

    def claim_batch(self, owner: str, limit: int, queues: Sequence[str] = DEFAULT_QUEUES) -> list[Claim]:
        """Claim up to `limit` tasks in one transaction."""
        return self._runner.write(lambda connection: self._tasks(connection).claim_batch(owner, limit, queues))

    def renew(self, claim: Claim) -> Claim:
        """Start a new lease now, and return the claim with it. Raises Fenced if the claim is not valid any more."""
        return self._runner.write(lambda connection: self._tasks(connection).renew(claim), repeatable=True)

    def resume(self, claim: Claim) -> Claim:
        """Renew a claim even if its lease has ended, and return the new claim. The old one is then invalid.

        Raises Fenced if another worker has claimed the task since, or if it has ended.
        """
        return self._runner.write(lambda connection: self._tasks(connection).resume(claim), repeatable=True)

    def checkpoint(self, claim: Claim, data: Any) -> None:
        """Store up to 64 KiB of JSON for later attempts, in place of the last one: see `Claim.checkpoint`."""
        text = checked_checkpoint(claim, data)
        self._runner.write(lambda connection: self._tasks(connection).checkpoint(claim, text), repeatable=True)

    def finish(self, claim: Claim, result: Any, then: Sequence[Message] = ()) -> None:
        """End a task as done, and store its result and its reply. Also send up to 100 messages that follow from it.

        The same claim with the same result and messages again changes nothing. Raises Fenced if the claim is not valid
        any more, and InvalidEnvelope for a result that cannot be stored.
        """
        item = checked_finish(claim, result, self.settings.json_bytes_max)
        if then:
            messages = following_messages(then, claim.task_id, self.settings)
            verdict = self._runner.write(
                lambda connection: self._tasks(connection).finish_then(*item, messages), repeatable=True
            )
        else:
            verdict = self._finish_one(item)
        if verdict.error is not None:
            raise verdict.error

    def finish_batch(self, items: Iterable[tuple[Claim, Any]]) -> list[Verdict]:
        """Finish up to 10,000 tasks in one transaction. Each has its own verdict: an error stops no other item."""
        return self._finish([self._checked_or_refused(item) for item in _limited(items, "items")])

    def fail(self, claim: Claim, reason: object, *, retryable: bool = True) -> str:
        """End a failed attempt. Return the new state: pending if the task will be tried again, else failed."""
        return self._runner.write(lambda connection: self._tasks(connection).fail(claim, reason, retryable=retryable))

    def release(self, claim: Claim, *, began: bool = True) -> str:
        """Give a task back. The attempt does not count. Return the new state, pending.

        A task with `max_attempts=1` must not run twice, and becomes failed, unless you say with `began=False` that its
        work never began.
        """
        return self._runner.write(lambda connection: self._tasks(connection).release(claim, began=began))

    def cancel(self, task_id: str, by: Actor = None, why: str | None = None) -> bool:
        """Cancel an open task. Return False if it is unknown, has ended, or has passed its deadline.

        `by` and `why` are recorded. For a task that was retried, this cancels the latest retry.
        """
        return self._runner.write(lambda connection: self._tasks(connection).cancel(task_id, by, why))

    def retry(self, task_id: str, by: Actor = None, why: str | None = None, *, expires_in: float = EXPIRES_IN) -> Ack:
        """Do the work of a task again that has failed, was cancelled or has expired, in a new task.

        The new task can be claimed at once, and has the same payload, queue, priority and attempts. `expires_in` is the
        time until its deadline, in seconds. If it is already open, nothing is changed, and `duplicate` is true. Raises
        NotFound for an unknown id, and WrongState if the task is done or came through too many agents.
        """
        return self._runner.write(lambda connection: self._tasks(connection).retry(task_id, by, why, expires_in))

    def pause(self, queue: str, by: str | None = None, why: str | None = None) -> None:
        """Let no task of a queue be claimed until `unpause`. Running tasks go on. `by` and `why` are recorded."""
        by = self.settings.acting_principal(by)
        self._runner.write(lambda connection: self._workers(connection).pause(queue, by, why))

    def unpause(self, queue: str, by: str | None = None) -> bool:
        """Let tasks of a queue be claimed again. Return False if it was not paused."""
        self.settings.acting_principal(by)
        return self._runner.write(lambda connection: self._workers(connection).unpause(queue))

    def claim_reply(self, owner: str, recipients: Sequence[str] | None = None) -> Delivery | None:
        """Claim the reply that has waited longest, or return None if there is none.

        `recipients` are the names whose replies are wanted: by default the principal of this queue, without one all.
        """
        return self._runner.write(lambda connection: self._outbox(connection).claim(owner, recipients))

    def renew_reply(self, delivery: Delivery) -> Delivery:
        """Start a new lease now, and return the delivery with it. Raises Fenced if it is not valid any more."""
        return self._runner.write(lambda connection: self._outbox(connection).renew(delivery), repeatable=True)

    def settle(
        self,
        delivery: Delivery,
        *,
        delivered: bool,
        error: object = None,
        permanent: bool = False,
        reached: bool = True,
    ) -> str:
        """Store the outcome of a delivery. Return the new state: sent, pending or dead.

        `permanent` says that another attempt would fail in the same way. `reached=False` says that the receiver could
        not be reached: then the attempt does not count.
        """
        outcome: dict[str, Any] = {"error": error, "permanent": permanent, "reached": reached}
        return self._runner.write(
            lambda connection: self._outbox(connection).settle(delivery, delivered=delivered, **outcome)
        )

    def replay(self, reply_id: str, by: Actor = None, why: str | None = None) -> None:
        """Deliver a dead reply again, with new attempts. `by` and `why` are recorded.

        Raises NotFound for an unknown id, and WrongState if the reply is not dead, or is too old.
        """

        def replay(connection: sa.Connection) -> None:
            actor = self._tasks(connection).actor(str(reply_id).removeprefix(REPLY_PREFIX), by, may_be_recipient=True)
            self._outbox(connection).replay(reply_id, actor, why)

        self._runner.write(replay)

    def task(self, task_id: str) -> Task | None:
        """Return a task, or None for an unknown id."""
        return self._runner.read(lambda connection: self._tasks(connection).task(task_id))

    def tasks(
        self,
        *,
        state: str | None = None,
        queue: str | None = None,
        sender: str | None = None,
        root: str | None = None,
        message_id: str | None = None,
        since: float | datetime | None = None,
        until: float | datetime | None = None,
        newest: bool = True,
        limit: int = 100,
        after: Task | None = None,
    ) -> list[Task]:
        """List up to 1,000 tasks, the newest first.

        `root` is the id of a task: then its whole chain is listed. `message_id` is a part of the sender's id. `since`
        and `until` are times of receipt. For the next page, set `after` to the last task of this one.
        """
        wanted: dict[str, Any] = {
            "state": state,
            "queue": queue,
            "sender": sender,
            "root": root,
            "message_id": message_id,
            "since": since,
            "until": until,
            "newest": newest,
            "limit": limit,
            "after": after,
        }
        return self._list(wanted)

    def _list(self, wanted: dict[str, Any]) -> list[Task]:
        return self._runner.read(lambda connection: list_tasks(connection, self.settings, **wanted))

    def has_open(self, queues: Sequence[str] = DEFAULT_QUEUES) -> bool:
        """Whether any task of these queues is pending or running."""
        return self._runner.read(lambda connection: self._tasks(connection).has_open(queues))

    def replies(
        self,
        *,
        state: str | None = None,
        recipient: str | None = None,
        limit: int = 10_000,
        after: Reply | None = None,
    ) -> list[Reply]:
        """List up to `limit` replies, the oldest first. For the next page, set `after` to the last one of this page."""
        return self._runner.read(lambda connection: self._outbox(connection).replies(limit, state, recipient, after))

    def recipients(self) -> list[str]:
        """List the names for whom a reply can be delivered now."""
        return self._runner.read(lambda connection: self._outbox(connection).recipients())

    def note_worker(self, owner: str, queues: Sequence[str] = DEFAULT_QUEUES) -> None:
        """Say that a worker is alive, and which queues it works on. `recovery work` does this once a minute."""
        self._runner.write(lambda connection: self._workers(connection).note(owner, queues))

    def forget_worker(self, owner: str) -> None:
        """Say that a worker has ended."""
        self._runner.write(lambda connection: self._workers(connection).forget(owner))

    def workers(self) -> list[WorkerStatus]:
        """List the workers of the last hour."""
        return self._runner.read(lambda connection: self._workers(connection).seen())

    def queues(self, *, with_ended: bool = True) -> list[QueueStatus]:
        """List all queues that have tasks or are paused, and count their tasks.

        Without `with_ended`, only open tasks count. With millions of tasks that is much faster.
        """
        return self._runner.read(lambda connection: list_queues(connection, self.settings, with_ended=with_ended))

    def explain(self, task_id: str) -> Explanation:
        """Return the story of a task. Print it to read it.

        `task_id` may also be 8 or more first characters of the id, or the message id. Raises NotFound unless exactly
        one task matches.
        """
        return self._runner.read(lambda connection: explain(connection, self.settings, task_id))

    def create_token(
        self,
        name: str,
        *,
        sends_to: Sequence[str] = (),
        works_on: Sequence[str] = (),
        operates: bool = False,
        expires_in: float | None = None,
    ) -> str:
        """Return a new token for the service. It is not stored, and cannot be shown again.

        With it, the principal `name` can send tasks to some queues, work on some, and, if it operates, act on the tasks
        of others.
        """
        return self._runner.write(
            lambda connection: self._tokens(connection).create(name, sends_to, works_on, operates, expires_in)
        )

    def access(self, token: str) -> Access | None:
        """Return what a token allows, or None if it is unknown, revoked or expired."""
        return self._runner.read(lambda connection: self._tokens(connection).find(token))

    def tokens(self) -> list[Access]:
        """List what all tokens allow."""
        return self._runner.read(lambda connection: self._tokens(connection).all())

    def revoke_tokens(self, name: str) -> int:
        """Make all tokens of a name invalid, or the one with this `token_id`, and return their number."""
        return self._runner.write(lambda connection: self._tokens(connection).revoke(name))

    def doctor(self) -> list[Finding]:
        """Look for what is wrong with the database, and say how to repair it. Nothing is changed."""
        return self._runner.read(lambda connection: list(examine(connection, self.settings)))

    def counts(self) -> Counts:
        """Return the numbers of messages, tasks and replies by state."""
        return self._runner.read(lambda connection: count(connection, self.settings))

    def _receive(self, messages: Sequence[NewMessage], row_lock_seconds: float | None = None) -> list[Ack]:
        def receive(connection: sa.Connection) -> list[Ack]:
            return InboxRepository(connection, self.settings).receive(messages)

        return self._runner.write(receive, repeatable=True, row_lock_seconds=row_lock_seconds)

    def _receive_below(self, message: NewMessage, parent: Claim | None) -> Ack:
        """Store one message, perhaps as the child of a claimed task."""
        if parent is None:
            return self._receive_one(message)
        return self._runner.write(
            lambda connection: self._tasks(connection).receive_child(message, parent), repeatable=True
        )

    def _receive_one(self, message: NewMessage) -> Ack:
        """`Queue` overrides this: there, threads share a transaction."""
        return self._receive([message])[0]

    def _finish(
        self, items: Sequence[tuple[Claim, str] | Verdict], row_lock_seconds: float | None = None
    ) -> list[Verdict]:
        def finish(connection: sa.Connection) -> list[Verdict]:
            return self._tasks(connection).finish_batch(items)

        return self._runner.write(finish, repeatable=True, row_lock_seconds=row_lock_seconds)

    def _finish_one(self, item: tuple[Claim, str]) -> Verdict:
        """`Queue` overrides this: there, threads share a transaction."""
        return self._finish([item])[0]

    def _tasks(self, connection: sa.Connection) -> TaskRepository:
        return TaskRepository(connection, self.settings)

    def _outbox(self, connection: sa.Connection) -> OutboxRepository:
        return OutboxRepository(connection, self.settings)

    def _tokens(self, connection: sa.Connection) -> TokenRepository:
        return TokenRepository(connection, self.settings)

    def _workers(self, connection: sa.Connection) -> WorkerRepository:
        return WorkerRepository(connection, self.settings)

    def _checked_or_refused(self, item: object) -> tuple[Claim, str] | Verdict:
        if type(item) is not tuple or len(item) != 2:
            raise InvalidEnvelope("Each item must be a pair of a claim and its result.", field="items")
        try:
            return checked_finish(*item, self.settings.json_bytes_max)
        except RecoveryError as error:
            return Verdict(getattr(item[0], "task_id", ""), None, error)


def _limited(items: Iterable[R], field: str) -> Iterator[R]:
    """Yield the items of a batch. Raises InvalidEnvelope for more than 10,000."""
    for index, item in enumerate(items):
        if index == BATCH_MAX:
            raise InvalidEnvelope(f"{field} must have at most {BATCH_MAX} items.", field=field, limit=BATCH_MAX)
        yield item
