"""The queue and the receiver for asyncio: the same methods as coroutines, which run in threads of their own."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from functools import partial
from os import PathLike
from types import TracebackType
from typing import Any, ClassVar, Final, Generic, ParamSpec, Self, TypeVar

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.model.messages import (
    DEFAULT_QUEUES,
    SENDER,
    Access,
    Ack,
    Actor,
    AuthContext,
    Claim,
    Delivery,
    Dispatched,
    Envelope,
    Message,
    QueueStatus,
    Receipt,
    Reconciled,
    Reply,
    ReplyTo,
    Task,
    Verdict,
    WorkerStatus,
)
from recovery.operations.doctor import Finding
from recovery.operations.explain import Counts, Explanation
from recovery.queue import delivery
from recovery.queue.queue import NOT_ENDED, Queue, pauses
from recovery.queue.receiver import Receiver
from recovery.repositories.inbox import EXPIRES_IN
from recovery.repositories.receipts import Apply
from recovery.storage.database import Database
from recovery.storage.settings import Settings

P = ParamSpec("P")
R = TypeVar("R")
D = TypeVar("D", bound=Database)
THREADS_MAX: Final = 32


class AsyncDatabase(Generic[D]):
    """Opens at `async with` or `await`. Takes the same arguments as its synchronous class."""

    _kind: ClassVar[type[Database]]

    def __init__(self, engine: sa.Engine, **settings: Any) -> None:
        self._prepare(partial(self._kind, engine, **settings))

    @classmethod
    def open(cls, url: str | sa.URL | None = None, **settings: Any) -> Self:
        """Open by URL: `async with AsyncQueue.open(url) as queue`, or `queue = await AsyncQueue.open(url)`."""
        database = cls.__new__(cls)
        database._prepare(partial(cls._kind.open, url, **settings))
        return database

    def _prepare(self, make: Callable[[], Any]) -> None:
        self._make = make
        self._database: D | None = None
        self._threads = ThreadPoolExecutor(THREADS_MAX, "recovery")

    @property
    def _sync(self) -> D:
        if self._database is None:
            raise Misconfigured(f"It is not open yet. Write: async with {type(self).__name__}.open(url) as …")
        return self._database

    @property
    def settings(self) -> Settings:
        """The settings with which it was opened."""
        return self._sync.settings

    async def close(self) -> None:
        """Close the database. Every later call raises Misconfigured."""
        await self._call(self._sync.close)

    async def _call(self, method: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a method in a thread. If the caller is cancelled, wait for the end of the transaction first."""
        running = self._threads.submit(method, *args, **kwargs)
        answer = asyncio.wrap_future(running)
        try:
            return await asyncio.shield(answer)
        except asyncio.CancelledError:
            while not (running.cancel() or running.done()):
                try:
                    await asyncio.wait([answer])
                except asyncio.CancelledError:
                    continue
            raise

    async def _opened(self) -> Self:
        if self._database is None:  # It is open already in: async with await AsyncQueue.open(url)
            self._database = await self._call(self._make)
        return self

    def __await__(self) -> Generator[Any, None, Self]:
        return self._opened().__await__()

    async def __aenter__(self) -> Self:
        return await self._opened()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self.close()


class AsyncQueue(AsyncDatabase[Queue]):
    """`Queue` for asyncio."""

    _kind = Queue

    async def send(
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
        """See `Queue.send`."""
        return await self._call(
            self._sync.send,
            to,
            payload,
            message_id=message_id,
            deadline=deadline,
            expires_in=expires_in,
            delay=delay,
            run_at=run_at,
            priority=priority,
            max_attempts=max_attempts,
            reply_to=reply_to,
            parent=parent,
        )

    async def receive(self, envelope: Envelope, auth: AuthContext, *, parent: Claim | None = None) -> Ack:
        """See `Queue.receive`."""
        return await self._call(self._sync.receive, envelope, auth, parent=parent)

    async def receive_all(self, envelopes: Iterable[Envelope], auth: AuthContext) -> list[Ack]:
        """See `Queue.receive_all`."""
        return await self._call(self._sync.receive_all, envelopes, auth)

    async def receive_batch(self, envelopes: Iterable[Envelope], auth: AuthContext) -> list[Ack]:
        """See `Queue.receive_batch`."""
        return await self._call(self._sync.receive_batch, envelopes, auth)

    async def claim(self, owner: str, queues: Sequence[str] = DEFAULT_QUEUES) -> Claim | None:
        """See `Queue.claim`."""
        return await self._call(self._sync.claim, owner, queues)

    async def claim_batch(self, owner: str, limit: int, queues: Sequence[str] = DEFAULT_QUEUES) -> list[Claim]:
        """See `Queue.claim_batch`."""
        return await self._call(self._sync.claim_batch, owner, limit, queues)

    async def renew(self, claim: Claim) -> Claim:
        """See `Queue.renew`."""
        return await self._call(self._sync.renew, claim)

    async def resume(self, claim: Claim) -> Claim:
        """See `Queue.resume`."""
        return await self._call(self._sync.resume, claim)

    async def checkpoint(self, claim: Claim, data: Any) -> None:
        """See `Queue.checkpoint`."""
        await self._call(self._sync.checkpoint, claim, data)

    async def finish(self, claim: Claim, result: Any, then: Sequence[Message] = ()) -> None:
        """See `Queue.finish`."""
        await self._call(self._sync.finish, claim, result, then)

    async def finish_batch(self, items: Iterable[tuple[Claim, Any]]) -> list[Verdict]:
        """See `Queue.finish_batch`."""
        return await self._call(self._sync.finish_batch, items)

    async def fail(self, claim: Claim, reason: object, *, retryable: bool = True) -> str:
        """See `Queue.fail`."""
        return await self._call(self._sync.fail, claim, reason, retryable=retryable)

    async def release(self, claim: Claim, *, began: bool = True) -> str:
        """See `Queue.release`."""
        return await self._call(self._sync.release, claim, began=began)

    async def cancel(self, task_id: str, by: Actor = None, why: str | None = None) -> bool:
        """See `Queue.cancel`."""
        return await self._call(self._sync.cancel, task_id, by, why)

    async def retry(
        self, task_id: str, by: Actor = None, why: str | None = None, *, expires_in: float = EXPIRES_IN
    ) -> Ack:
        """See `Queue.retry`."""
        return await self._call(self._sync.retry, task_id, by, why, expires_in=expires_in)

    async def wait(self, task_id: str, timeout_seconds: float, by: Actor = None) -> Task:
        """See `Queue.wait`. While it waits, it needs no thread and no connection."""
        for pause_seconds in pauses(timeout_seconds):
            task = await self._call(self._sync._ended, task_id, by)
            if task is not None:
                return task
            await asyncio.sleep(pause_seconds)
        raise TimeoutError(NOT_ENDED)

    async def pause(self, queue: str, by: str | None = None, why: str | None = None) -> None:
        """See `Queue.pause`."""
        await self._call(self._sync.pause, queue, by, why)

    async def unpause(self, queue: str, by: str | None = None) -> bool:
        """See `Queue.unpause`."""
        return await self._call(self._sync.unpause, queue, by)

    async def claim_reply(self, owner: str, recipients: Sequence[str] | None = None) -> Delivery | None:
        """See `Queue.claim_reply`."""
        return await self._call(self._sync.claim_reply, owner, recipients)

    async def renew_reply(self, delivery: Delivery) -> Delivery:
        """See `Queue.renew_reply`."""
        return await self._call(self._sync.renew_reply, delivery)

    async def settle(
        self,
        delivery: Delivery,
        *,
        delivered: bool,
        error: object = None,
        permanent: bool = False,
        reached: bool = True,
    ) -> str:
        """See `Queue.settle`."""
        return await self._call(
            self._sync.settle, delivery, delivered=delivered, error=error, permanent=permanent, reached=reached
        )

    async def replay(self, reply_id: str, by: Actor = None, why: str | None = None) -> None:
        """See `Queue.replay`."""
        await self._call(self._sync.replay, reply_id, by, why)

    async def dispatch_once(
        self, receiver: Any, owner: str = "dispatcher", recipients: Sequence[str] | None = None
    ) -> Dispatched | None:
        """See `Queue.dispatch_once`. `accept` may be a coroutine function."""
        if not delivery.check_receiver(receiver, may_be_async=True):
            return await self._call(self._sync.dispatch_once, receiver, owner, recipients)
        claimed = await self.claim_reply(owner, recipients)
        if claimed is None:
            return None
        try:
            outcome = delivery.outcome_of_answer(await receiver.accept(claimed.reply_id, claimed.payload), claimed)
        except Exception as error:  # noqa: BLE001 - a receiver may raise anything
            outcome = delivery.outcome_of_error(error)
        return Dispatched(claimed.reply_id, await self.settle(claimed, **outcome.settled()), outcome.duplicate)

    async def reconcile(self) -> Reconciled:
        """See `Queue.reconcile`."""
        return await self._call(self._sync.reconcile)

    async def task(self, task_id: str) -> Task | None:
        """See `Queue.task`."""
        return await self._call(self._sync.task, task_id)

    async def tasks(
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
        """See `Queue.tasks`."""
        return await self._call(
            self._sync.tasks,
            state=state,
            queue=queue,
            sender=sender,
            root=root,
            message_id=message_id,
            since=since,
            until=until,
            newest=newest,
            limit=limit,
            after=after,
        )

    async def has_open(self, queues: Sequence[str] = DEFAULT_QUEUES) -> bool:
        """See `Queue.has_open`."""
        return await self._call(self._sync.has_open, queues)

    async def replies(
        self,
        *,
        state: str | None = None,
        recipient: str | None = None,
        limit: int = 10_000,
        after: Reply | None = None,
    ) -> list[Reply]:
        """See `Queue.replies`."""
        return await self._call(self._sync.replies, state=state, recipient=recipient, limit=limit, after=after)

    async def recipients(self) -> list[str]:
        """See `Queue.recipients`."""
        return await self._call(self._sync.recipients)

    async def note_worker(self, owner: str, queues: Sequence[str] = DEFAULT_QUEUES) -> None:
        """See `Queue.note_worker`."""
        await self._call(self._sync.note_worker, owner, queues)

    async def forget_worker(self, owner: str) -> None:
        """See `Queue.forget_worker`."""
        await self._call(self._sync.forget_worker, owner)

    async def workers(self) -> list[WorkerStatus]:
        """See `Queue.workers`."""
        return await self._call(self._sync.workers)

    async def queues(self, *, with_ended: bool = True) -> list[QueueStatus]:
        """See `Queue.queues`."""
        return await self._call(self._sync.queues, with_ended=with_ended)

    async def purge(self, report: Callable[[int], object] = lambda _: None) -> int:
        """See `Queue.purge`. `report` is called in a thread."""
        return await self._call(self._sync.purge, report)

    async def backup(self, file: str | PathLike[str]) -> None:
        """See `Queue.backup`."""
        await self._call(self._sync.backup, file)

    async def restored(self) -> None:
        """See `Queue.restored`."""
        await self._call(self._sync.restored)

    async def explain(self, task_id: str) -> Explanation:
        """See `Queue.explain`."""
        return await self._call(self._sync.explain, task_id)

    async def create_token(
        self,
        name: str,
        *,
        sends_to: Sequence[str] = (),
        works_on: Sequence[str] = (),
        operates: bool = False,
        expires_in: float | None = None,
    ) -> str:
        """See `Queue.create_token`."""
        rights: dict[str, Any] = {"sends_to": sends_to, "works_on": works_on, "operates": operates}
        return await self._call(self._sync.create_token, name, expires_in=expires_in, **rights)

    async def access(self, token: str) -> Access | None:
        """See `Queue.access`."""
        return await self._call(self._sync.access, token)

    async def tokens(self) -> list[Access]:
        """See `Queue.tokens`."""
        return await self._call(self._sync.tokens)

    async def revoke_tokens(self, name: str) -> int:
        """See `Queue.revoke_tokens`."""
        return await self._call(self._sync.revoke_tokens, name)

    async def doctor(self) -> list[Finding]:
        """See `Queue.doctor`."""
        return await self._call(self._sync.doctor)

    async def counts(self) -> Counts:
        """See `Queue.counts`."""
        return await self._call(self._sync.counts)


class AsyncReceiver(AsyncDatabase[Receiver]):
    """`Receiver` for asyncio."""

    _kind = Receiver

    async def accept(self, reply_id: str, payload: str, apply: Apply | None = None) -> Receipt:
        """See `Receiver.accept`. `apply` is a plain function, and runs in a thread."""
        return await self._call(self._sync.accept, reply_id, payload, apply)

    async def effect_count(self) -> int:
        """See `Receiver.effect_count`."""
        return await self._call(self._sync.effect_count)
