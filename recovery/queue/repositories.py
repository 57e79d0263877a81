"""The repositories that `recovery` exports, on a connection or session of the caller.

The rules and their SQL are in `recovery.repositories`, whose classes trust their arguments and their transaction.
These check both first, and give each call a savepoint.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.model.messages import Receipt, Transition
from recovery.queue.joining import joined
from recovery.queue.methods import Methods
from recovery.queue.receiver import with_own_errors
from recovery.repositories import EffectRepository, Unit
from recovery.repositories.receipts import Apply
from recovery.storage.sessions import Bind
from recovery.storage.settings import Settings

P = ParamSpec("P")
R = TypeVar("R")


class Repository:
    """Works in your transaction, under the rules of `Queue.on`, and never commits."""

    def __init__(self, connection: Bind, settings: Settings | None = None) -> None:
        """Use a Connection or Session, and begin its transaction if need be. `settings` may be `queue.settings`."""
        if not isinstance(settings, Settings | None):
            raise Misconfigured("settings must be a Settings, such as Settings(principal=...) or queue.settings.")
        if isinstance(connection, sa.Connection) and not connection.in_transaction():
            connection.begin()
        self.connection = connection
        self._methods = joined(connection, Settings() if settings is None else settings)
        self.settings = self._methods.settings


def _offered(method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Repository, P], R]:
    @wraps(method)
    def call(self: Repository, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return method(self._methods, *args, **kwargs)

    return call


class InboxRepository(Repository):
    """Stores each message once, with its task, in your transaction."""

    send = _offered(Methods.send)
    send_all = _offered(Methods.send_all)
    receive = _offered(Methods.receive)
    receive_all = _offered(Methods.receive_all)


class TaskRepository(Repository):
    """Claims, ends and reads tasks in your transaction. The end of a task stores its reply, too."""

    claim = _offered(Methods.claim)
    claim_batch = _offered(Methods.claim_batch)
    renew = _offered(Methods.renew)
    resume = _offered(Methods.resume)
    checkpoint = _offered(Methods.checkpoint)
    finish = _offered(Methods.finish)
    finish_batch = _offered(Methods.finish_batch)
    finish_and_claim = _offered(Methods.finish_and_claim)
    fail = _offered(Methods.fail)
    release = _offered(Methods.release)
    questions = _offered(Methods.questions)
    answer = _offered(Methods.answer)
    cancel = _offered(Methods.cancel)
    retry = _offered(Methods.retry)
    task = _offered(Methods.task)
    tasks = _offered(Methods.tasks)
    has_open = _offered(Methods.has_open)


class OutboxRepository(Repository):
    """Claims, settles and reads replies in your transaction."""

    claim_reply = _offered(Methods.claim_reply)
    claim_reply_batch = _offered(Methods.claim_reply_batch)
    renew_reply = _offered(Methods.renew_reply)
    settle = _offered(Methods.settle)
    settle_batch = _offered(Methods.settle_batch)
    replay = _offered(Methods.replay)
    replies = _offered(Methods.replies)
    recipients = _offered(Methods.recipients)


class JournalRepository(Repository):
    """Reads the history of tasks in your transaction."""

    def of(self, task_id: str) -> list[Transition]:
        """Return the state changes of a task and of its reply, the oldest first. An unknown id has none."""
        return [] if self._methods.task(task_id) is None else list(self._methods.explain(task_id).timeline)


class ReceiptRepository(Repository):
    """Stores the receipts of replies in your transaction, so that each reply takes effect once."""

    def accept(self, reply_id: str, payload: str, apply: Apply | None = None) -> Receipt:
        """Store a reply, as `Receiver.accept` does. Without `apply`, act on it yourself unless it is a `duplicate`."""
        apply = with_own_errors(apply)
        return self._methods._runner.write(lambda connection: self._on(connection).accept(reply_id, payload, apply))

    def seen(self, reply_id: str) -> bool:
        """Whether the receipt of a reply is stored."""
        return self._methods._runner.read(lambda connection: self._on(connection).seen(reply_id), by_index=True)

    def effect_count(self) -> int:
        """Return how many replies are stored."""
        return self._methods._runner.read(lambda connection: self._on(connection).effect_count())

    def _on(self, connection: sa.Connection) -> EffectRepository:
        return EffectRepository(Unit(connection, self.settings))
