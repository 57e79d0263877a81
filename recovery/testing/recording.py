"""Wrappers for a queue and a receiver that record each call and its result in a history file."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from typing import Any, TypeVar

from recovery.errors import CommitUnknown, Misconfigured
from recovery.model.messages import (
    DEFAULT_QUEUES,
    Ack,
    AuthContext,
    Claim,
    Delivery,
    Dispatched,
    Envelope,
    Receipt,
    Reconciled,
    Verdict,
)
from recovery.queue.queue import Queue, database_runtime
from recovery.queue.receiver import Receiver
from recovery.testing.evidence import digest, sha256
from recovery.testing.history import History, Pending
from recovery.testing.tables import read_open_tasks
from recovery.testing.waiting_rules import stranded

R = TypeVar("R")


class Recorded:
    """The base class for wrappers that record each call and its outcome in a history."""

    def __init__(self, history: History) -> None:
        self.history = history

    def note(self, name: str, call: Callable[[], R], told: Callable[[R], Mapping[str, Any]], **asked: Any) -> R:
        """Call a function, record the call and its result or error in the history file, and return the result."""
        with self._operations(name, [asked]) as (operation,):
            answer = call()
        # `told` converts the result to the values to record.
        operation.ok(**told(answer))
        return answer

    @contextmanager
    def _operations(self, name: str, items: Sequence[Mapping[str, Any]]) -> Iterator[list[Pending]]:
        """Record a batch call such as `receive_all()` in the history file, as one operation per item.

        Yield the operations, for the caller to mark as successful. An exception is recorded for all of them.
        """
        operations = [self.history.invoke(name, **asked) for asked in items]
        try:
            yield operations
        except CommitUnknown as error:
            for operation in operations:
                operation.unknown(error)
            raise
        except Exception as error:
            # A process may close its queue while its threads still use it.
            is_closed = isinstance(error, Misconfigured) and "is closed" in str(error)
            for operation in operations:
                operation.fail(error, **({"closed": True} if is_closed else {}))
            raise


class RecordedQueue(Recorded):
    """Wraps a `Queue` in a test. Each call that changes data is recorded in a history file.

    Its `claim` and `claim_reply` methods can claim a batch, so they always return lists.
    """

    def __init__(self, queue: Queue, history: History) -> None:
        super().__init__(history)
        self.queue = queue

    def receive(self, envelope: Envelope, auth: AuthContext) -> Ack:
        return self.note("receive", lambda: self.queue.receive(envelope, auth), asdict, **_message(envelope, auth))

    def receive_all(self, envelopes: Sequence[Envelope], auth: AuthContext) -> list[Ack]:
        with self._operations("receive", [_message(envelope, auth) for envelope in envelopes]) as operations:
            acks: list[Ack] = self.queue.receive_all(envelopes, auth)
        for operation, ack in zip(operations, acks, strict=True):
            operation.ok(**asdict(ack))
        return acks

    def claim(self, owner: str, limit: int = 1, queues: Sequence[str] = DEFAULT_QUEUES) -> list[Claim]:
        def call() -> list[Claim]:
            claims = self.queue.claim_batch(owner, limit, queues) if limit > 1 else [self.queue.claim(owner, queues)]
            return [claim for claim in claims if claim]

        return self.note("claim", call, _granted, owner=owner, limit=limit)

    def renew(self, claim: Claim) -> Claim:
        return self.note("renew", lambda: self.queue.renew(claim), _lease, **_identity(claim))

    def resume(self, claim: Claim) -> Claim:
        claims: list[Claim] = self.note(
            "resume", lambda: [self.queue.resume(claim)], _granted, limit=1, **_identity(claim)
        )
        return claims[0]

    def finish(self, claim: Claim, result: Any) -> None:
        self.note("finish", lambda: self.queue.finish(claim, result), lambda _: {}, **_result(claim, result))

    def finish_batch(self, items: Sequence[tuple[Claim, Any]]) -> list[Verdict]:
        with self._operations("finish", [_result(*item) for item in items]) as operations:
            verdicts: list[Verdict] = self.queue.finish_batch(items)
        for operation, verdict in zip(operations, verdicts, strict=True):
            if verdict.error is None:
                operation.ok()
            else:
                operation.fail(verdict.error)
        return verdicts

    def finish_and_claim(self, claim: Claim, result: Any) -> Claim | None:
        self.finish(claim, result)
        return next(iter(self.claim(claim.owner, queues=[claim.queue])), None)

    def fail(self, claim: Claim, reason: str, *, retryable: bool = True) -> str:
        return self._give_up("fail", claim, reason=reason, retryable=retryable)

    def release(self, claim: Claim) -> str:
        return self._give_up("release", claim)

    def cancel(self, identity: str) -> bool:
        return self.note(
            "cancel", lambda: self.queue.cancel(identity), lambda done: {"cancelled": done}, task_id=identity
        )

    def retry(self, task_id: str) -> Ack:
        return self.note("retry", lambda: self.queue.retry(task_id), asdict, task_id=task_id)

    def answer(self, task_id: str, answer: str, by: str) -> None:
        asked = {"task_id": task_id, "owner": by, "result": digest(answer)}
        self.note("answer", lambda: self.queue.answer(task_id, answer, by), lambda _: {}, **asked)

    def inspect(self, *, except_queues: Collection[str] = ()) -> None:
        """Look for tasks that are in the wrong state right now, and record them in the history file.

        An example is a task still suspended after its children have ended. Call this during the test, because periodic
        maintenance would hide such a bug by the end. Leave out the queues of functions with a session if their tasks
        have keys, because such a task may pass its key on after it has ended (clause 12.2).
        """
        tables = self.queue.settings.tables
        read = partial(read_open_tasks, prefix=f"{tables.schema}.{tables.prefix}" if tables.schema else tables.prefix)
        self.note(
            "inspect",
            lambda: database_runtime(self.queue).read(read),
            lambda tasks: {"stranded": list(stranded([task for task in tasks if task["queue"] not in except_queues]))},
        )

    def claim_reply(self, owner: str, limit: int = 1) -> list[Delivery]:
        def call() -> list[Delivery]:
            return [delivery] if (delivery := self.queue.claim_reply(owner)) else []

        deliveries: list[Delivery] = []
        while len(deliveries) < limit and (more := self.note("claim_reply", call, _granted, owner=owner, limit=1)):
            deliveries += more
        return deliveries

    def renew_reply(self, delivery: Delivery) -> Delivery:
        return self.note("renew_reply", lambda: self.queue.renew_reply(delivery), _lease, **_identity(delivery))

    def settle(self, delivery: Delivery, *, delivered: bool, error: object = None, permanent: bool = False) -> str:
        return self._give_up("settle", delivery, delivered=delivered, error=error, permanent=permanent)

    def dispatch_once(self, receiver: Any, owner: str = "dispatcher") -> Dispatched | None:
        return self.note(
            "dispatch_once", lambda: self.queue.dispatch_once(receiver, owner), lambda _: {}, owner=owner, limit=1
        )

    def reconcile(self) -> Reconciled:
        return self.note("reconcile", self.queue.reconcile, lambda done: {"tasks": done.tasks, "replies": done.replies})

    def _give_up(self, name: str, claim: Claim | Delivery, **options: Any) -> str:
        method = getattr(self.queue, name)
        return self.note(
            name, lambda: str(method(claim, **options)), lambda state: {"state": state}, **_identity(claim)
        )


class RecordedReceiver(Recorded):
    """Wraps a `Receiver`, and records calls to its `accept` method."""

    def __init__(self, receiver: Receiver, history: History) -> None:
        super().__init__(history)
        self.receiver = receiver

    def accept(self, identity: str, payload: str, apply: Callable[..., object] | None = None) -> Receipt:
        asked = {"reply_id": identity, "payload": sha256(payload)}
        return self.note("accept", lambda: self.receiver.accept(identity, payload, apply), asdict, **asked)


def record_result(history: History, claim: Claim, result: Any) -> None:
    """Record in a history file the result that a handler is about to return.

    Call this once per attempt, in handlers that `recovery work` runs.
    """
    history.invoke("handle", **_result(claim, result)).ok(**_granted([claim]))


def record_step(history: History, claim: Claim, step: int, *results: Any) -> None:
    """Record a workflow step's results in a history file. Step numbers start at 1."""
    history.invoke("step", task_id=claim.task_id, step=step).ok(results=list(map(digest, results)))


def _message(envelope: Envelope, auth: AuthContext) -> dict[str, Any]:
    content = {"payload": digest(envelope.payload), "if_open": envelope.if_open}
    return {"principal": auth.principal, "message_id": envelope.message_id, **content}


def _identity(claim: Claim | Delivery) -> dict[str, Any]:
    task_id = claim.reply_id.removeprefix("reply:") if isinstance(claim, Delivery) else claim.task_id
    return {"task_id": task_id, "owner": claim.owner, "fence": claim.fence}


def _result(claim: Claim, result: Any) -> dict[str, Any]:
    return {**_identity(claim), "result": digest(result)}


def _lease(claim: Claim | Delivery) -> dict[str, Any]:
    return {"lease_until": claim.lease_until}


def _granted(claims: Sequence[Claim | Delivery]) -> dict[str, Any]:
    def facts(claim: Claim | Delivery) -> dict[str, Any]:
        payload = {"payload": sha256(claim.payload)} if isinstance(claim, Delivery) else {}
        return {**_identity(claim), **_lease(claim), "attempt": claim.attempt, **payload}

    return {"claims": [facts(claim) for claim in claims]}
