"""Async versions of the queue methods in `methods.py`, with the same signatures and docstrings."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import wraps
from operator import methodcaller
from typing import Any, Concatenate, ParamSpec, TypeVar

from recovery.compat.deprecation import warns_like
from recovery.compat.methods import FormerQuiet
from recovery.queue.methods import Methods

P = ParamSpec("P")
R = TypeVar("R")


class Awaiting:
    """Base class for async wrappers, which call a synchronous object without blocking the event loop."""

    async def _with_sync(self, call: Callable[[Any], R]) -> R:
        """Run `call` on the wrapped synchronous object, such as a `Queue`, without blocking the event loop."""
        raise NotImplementedError


def awaited(method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Awaiting, P], Coroutine[Any, Any, R]]:
    """Wrap a synchronous method as a coroutine function with the same signature and docstring."""

    @wraps(method)
    async def call(self: Awaiting, /, *args: P.args, **kwargs: P.kwargs) -> R:
        # Look the method up by name, because `RemoteQueue` overrides the methods.
        result: R = await self._with_sync(methodcaller(method.__name__, *args, **kwargs))
        return result

    return warns_like(method, call)


class AsyncMethods(Awaiting, FormerQuiet):
    """Async versions of the queue methods in `Methods`, such as `send` and `claim`."""

    send = awaited(Methods.send)
    send_all = awaited(Methods.send_all)
    continue_task = awaited(Methods.continue_task)
    receive = awaited(Methods.receive)
    receive_all = awaited(Methods.receive_all)
    claim = awaited(Methods.claim)
    claim_batch = awaited(Methods.claim_batch)
    renew = awaited(Methods.renew)
    resume = awaited(Methods.resume)
    checkpoint = awaited(Methods.checkpoint)
    finish = awaited(Methods.finish)
    finish_batch = awaited(Methods.finish_batch)
    fail = awaited(Methods.fail)
    release = awaited(Methods.release)
    questions = awaited(Methods.questions)
    answer = awaited(Methods.answer)
    emit = awaited(Methods.emit)
    cancel = awaited(Methods.cancel)
    retry = awaited(Methods.retry)
    retry_batch = awaited(Methods.retry_batch)
    retry_warnings = awaited(Methods.retry_warnings)
    run_now = awaited(Methods.run_now)
    resolve = awaited(Methods.resolve)
    pause = awaited(Methods.pause)
    unpause = awaited(Methods.unpause)
    limit = awaited(Methods.limit)
    claim_reply = awaited(Methods.claim_reply)
    renew_reply = awaited(Methods.renew_reply)
    settle = awaited(Methods.settle)
    replay = awaited(Methods.replay)
    task = awaited(Methods.task)
    tasks = awaited(Methods.tasks)
    count_tasks = awaited(Methods.count_tasks)
    has_open = awaited(Methods.has_open)
    replies = awaited(Methods.replies)
    recipients = awaited(Methods.recipients)
    note_worker = awaited(Methods.note_worker)
    forget_worker = awaited(Methods.forget_worker)
    workers = awaited(Methods.workers)
    queues = awaited(Methods.queues)
    logs = awaited(Methods.logs)
    explain = awaited(Methods.explain)
    create_token = awaited(Methods.create_token)
    access = awaited(Methods.access)
    tokens = awaited(Methods.tokens)
    revoke_tokens = awaited(Methods.revoke_tokens)
    create_webhook = awaited(Methods.create_webhook)
    webhooks = awaited(Methods.webhooks)
    remove_webhook = awaited(Methods.remove_webhook)
    overview = awaited(Methods.overview)
    workload = awaited(Methods.workload)
    doctor = awaited(Methods.doctor)
    counts = awaited(Methods.counts)
    finish_and_claim = awaited(Methods.finish_and_claim)
    claim_reply_batch = awaited(Methods.claim_reply_batch)
    settle_batch = awaited(Methods.settle_batch)
    run = awaited(Methods.run)
    add_schedule = awaited(Methods.add_schedule)
    schedules = awaited(Methods.schedules)
    pause_schedule = awaited(Methods.pause_schedule)
    run_schedule = awaited(Methods.run_schedule)
    unpause_schedule = awaited(Methods.unpause_schedule)
    remove_schedule = awaited(Methods.remove_schedule)
