"""Let a task function with `session=True` send messages inside its own transaction (clause 4.33).

If a message cannot safely join that transaction, this module raises an error or logs a warning.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol, TypeVar
from weakref import WeakSet

from recovery.errors import Misconfigured
from recovery.queue import Queue, database_runtime
from recovery.queue.async_methods import AsyncMethods
from recovery.queue.joining import SessionLock, is_async
from recovery.queue.methods import Methods, before_own_send
from recovery.queue.places import engine_in_use, is_same_place
from recovery.storage.log import warn_once, warn_once_in_child
from recovery.storage.sessions import Bind, session_of
from recovery.storage.transactions import Transactions

if TYPE_CHECKING:
    from sqlalchemy import Engine
    from sqlalchemy.orm import Session, SessionTransaction

R = TypeVar("R")
OWN_TRANSACTION_HINT: Final = (
    "To store it whether or not the attempt succeeds, write function.using(own_transaction=True)."
)
MUST_AWAIT: Final = (
    "In an async function with session=True, a send joins the function's session, and so has to be awaited: "
    "await function.send_async(...)"
)
NOT_AWAITED: Final = (
    "The async function {name!r} has sent a message without await or from a thread, so the message was committed "
    "outside its session, and a retry would send it again. Write await function.send_async(...), or await "
    "queue.on(session).send(...)."
)
IN_A_FORK: Final = (
    "A forked process cannot send in the session of {name!r}, so this message was not stored. Return the values to "
    f"that function, and send them there. A shared pool needs the start method 'spawn'. {OWN_TRANSACTION_HINT}"
)
HAS_FAILED: Final = (
    "The attempt of {name!r} has already been rolled back, so this message was not stored. Wait for your threads and "
    f"asyncio tasks before the function ends, and start shared ones in on_start. {OWN_TRANSACTION_HINT}"
)
IS_ROLLING_BACK: Final = (
    "The session of {name!r} is rolling back or in use by another thread, so this message was not stored. Send it "
    f"afterwards. {OWN_TRANSACTION_HINT}"
)
FOREIGN_SAVEPOINT: Final = (
    "Another thread or asyncio task of {name!r} is inside begin_nested(), whose rollback would undo this message, so "
    "it was not stored. Do not use the session while others send in it."
)
PARTLY_COMMITTED: Final = (
    "The session of {name!r} was rolled back with the messages that it had sent, but what it had committed in another "
    "session stays. If a message belongs to those rows, send it with function.on(that_session)."
)
HOLDS_LOCK: Final = (
    "This message cannot have a transaction of its own, because {name!r} has begun to write, and SQLite has one "
    "writer at a time. Send it before the first write or savepoint, or from an @app.on_failure hook. To store it "
    "with the function's changes, use queue.on(session)."
)


class AttemptSessions(Protocol):
    """Gives access to the SQLAlchemy sessions that a running task function uses."""

    engine: Engine

    def session_for_send(self) -> Session:
        """Return the SQLAlchemy session in which the task function's messages are stored. The worker commits it."""

    def sessions(self) -> list[Session]:
        """Return all sessions that the task function has used in this attempt."""

    def blocks_other_writers(self) -> bool:
        """Return whether a write on another connection would conflict with the task function's open transaction.

        This happens on SQLite, which allows only one writer at a time.
        """


class TaskSession:
    """Stores the messages that a task function sends in the same transaction as its other writes.

    There is one instance per attempt. The function may send from several threads or asyncio tasks, so locks protect its
    SQLAlchemy session.
    """

    def __init__(self, name: str | None, queue: Queue, guard: AttemptSessions, *, is_async: bool) -> None:
        self.name = name
        self.is_async = is_async
        self.tables = queue.settings.tables
        self.transactions = database_runtime(queue).transactions
        self.thread_lock: AbstractContextManager[Any] = nullcontext() if is_async else threading.RLock()
        self.is_joined = False
        """True once the queue has been used in this session, with or without `on(session)`."""
        self.has_sent = False
        """True once a send has joined this session implicitly, that is, without `on(session)`."""
        self._saw_other_commit = False
        self._guard = guard
        self._process_id = os.getpid()
        self.task_lock = SessionLock().held
        self._committing: SessionTransaction | None = None
        self._has_failed = False
        self._savepoints: WeakSet[SessionTransaction] = WeakSet()

    @contextmanager
    def joined_by_sends(self) -> Iterator[None]:
        """Make sends inside this `with` block use the task function's transaction by default.

        End the block by calling `commit`. Without a commit, the attempt counts as failed, and its threads can no longer
        send.
        """
        session_token = task_session.set(self)
        check_token = before_own_send.set(self._check_own_send)
        open_sessions.add(self)
        try:
            yield
        finally:
            self._has_failed |= self._committing is None
            if self._has_failed:
                self._warn_if_partly_committed()
            open_sessions.discard(self)
            before_own_send.reset(check_token)
            # Hooks that run after the block send in their own transactions. Threads and asyncio tasks that were started
            # in the block still see this session, because they have a copy of the context.
            task_session.reset(session_token)

    def commit(self, session: Session) -> None:
        """Commit the session, and mark the attempt as failed if the commit raises."""
        # Messages that event listeners send before the COMMIT join the session. Later ones get their own transactions.
        self._committing = session.get_transaction()
        try:
            session.commit()
        except BaseException:
            self._has_failed = True  # Set this at once, because another thread may acquire the lock next.
            raise

    def username(self) -> str | None:
        """Return the database user name from the session's connection URL."""
        return self._guard.engine.url.username

    def is_open(self) -> bool:
        """Return whether the transaction is still open: it was not committed, and the attempt has not failed."""
        return not self._has_failed and (self._committing is None or self._committing.is_active)

    def send(self, queue: Queue, call: Callable[[Methods], R], *, must_join: bool) -> R:
        """Run a callback that sends messages, inside the task function's transaction.

        If that transaction has already committed, a new one is used. Raises Misconfigured if the session is unusable,
        for example because the attempt has failed.
        """
        if _in_after_commit():
            return self._send_separately(queue, call)
        self._check_usable()  # Check before locking: in a forked child, the lock may never be released.
        with self._turn():
            self._check_usable()
            if self.is_open():
                if not self.is_async or is_in_greenlet():
                    self.is_joined = True
                    self.has_sent = True
                    return call(queue.on(self._bind()))
                # In an async function, only an awaited send can join the session.
                if must_join:
                    self._refuse(MUST_AWAIT)
                warn_once(NOT_AWAITED.format(name=self.name))
        return self._send_separately(queue, call)

    def _send_separately(self, queue: Queue, call: Callable[[Methods], R]) -> R:
        """Run a callback that sends messages, and commit them independently of the task function's transaction."""
        stand_in = self.transactions.stand_in
        # In an async session's event listener, send from a thread. Blocking the event loop could deadlock, because
        # another slot may need the loop to release SQLite's write lock.
        if self.is_async and is_in_greenlet() and (stand_in is None or stand_in.engine.dialect.is_async):
            from sqlalchemy.util import await_only

            return await_only(asyncio.to_thread(call, queue))
        return call(queue)

    def notice_commit(self, transaction: SessionTransaction) -> None:
        """Record a commit during the attempt, so that a later rollback can warn that some rows remain stored."""
        self._saw_other_commit |= self.is_open()
        # The committed rows stay stored even if the attempt fails. Messages that `after_commit` listeners send must
        # stay too, so they get their own transactions.
        _committed.set((*_in_after_commit(), transaction))

    def notice_rollback(self, session: Session) -> None:
        """Warn if rolling back the task's session leaves its work half committed.

        That happens if another session has committed rows, but the messages about those rows are now discarded.
        """
        if session in self._guard.sessions():
            self._warn_if_partly_committed()

    def _warn_if_partly_committed(self) -> None:
        if self.has_sent and self._saw_other_commit:
            warn_once(PARTLY_COMMITTED.format(name=self.name))

    def on(self, queue: Queue, bind: Any) -> Any:
        """Return `queue.on(bind)`, which runs queue operations in a SQLAlchemy session or connection.

        If `bind` is the task function's own session, first check that it is still usable. For example, using it in a
        forked process raises Misconfigured.
        """
        session = session_of(bind)
        if getattr(session, "sync_session", session) not in self._guard.sessions():
            return queue.on(bind)
        self._check_usable()
        self.is_joined = True
        return _LockedAsyncMethods(queue.on(bind), self._checked_turn) if is_async(bind) else queue.on(bind)

    @asynccontextmanager
    async def _checked_turn(self) -> AsyncIterator[None]:
        async with self.task_lock():
            self._check_usable()
            yield

    def notice_savepoint(self, savepoint: SessionTransaction) -> None:
        """Record that the current thread or asyncio task has opened a savepoint.

        Other threads and asyncio tasks must not send while it is open, because its rollback would undo their messages.
        """
        self._savepoints.add(savepoint)
        _own_savepoints.set((*(outer for outer in _own_savepoints.get() if outer.is_active), savepoint))

    @contextmanager
    def _turn(self) -> Iterator[None]:
        with ExitStack() as stack:
            stack.enter_context(self.thread_lock)
            if self.is_async and is_in_greenlet() and self.is_open():  # Such as in another session's listener.
                from sqlalchemy.util import await_only

                turn = self.task_lock()
                await_only(turn.__aenter__())
                stack.callback(lambda: await_only(turn.__aexit__(None, None, None)))
            yield

    def _bind(self) -> Bind:
        """Return the session or connection to use for storing a message. Raises Misconfigured during a rollback."""
        session = self._guard.session_for_send()
        transaction = session.get_transaction()
        savepoint = session.get_nested_transaction()
        if transaction is not None and not transaction.is_active:
            self._refuse(IS_ROLLING_BACK)
        if transaction is None or savepoint is None:
            return session
        # The session cannot run statements while the listeners for a savepoint's end are running.
        return session if savepoint.is_active else transaction.connection(None)

    def _check_usable(self) -> None:
        if os.getpid() != self._process_id:
            self._refuse(IN_A_FORK, warn_once_in_child)
        if self._has_failed:
            self._refuse(HAS_FAILED)
        for session in self._guard.sessions():
            savepoint = session.get_nested_transaction()
            if savepoint in self._savepoints and savepoint not in _own_savepoints.get():
                self._refuse(FOREIGN_SAVEPOINT)

    def _refuse(self, reason: str, warn: Callable[[str], None] = warn_once) -> NoReturn:
        """Report the given reason as a warning, and raise it as Misconfigured."""
        sentence = reason.format(name=self.name)
        # Warn too, because an exception in a thread pool or a background task may go unnoticed.
        warn(sentence)
        raise Misconfigured(sentence)

    def _check_own_send(self, transactions: Transactions) -> None:
        is_blocking = self.is_open() and self._guard.blocks_other_writers()
        if is_blocking and is_same_place(engine_in_use(transactions), engine_in_use(self.transactions)):
            self._refuse(HOLDS_LOCK)


class _LockedAsyncMethods(AsyncMethods):
    """Queue methods that take a lock first, so that two asyncio tasks never use the same session at once."""

    def __init__(self, methods: Any, turn: Callable[[], AbstractAsyncContextManager[None]]) -> None:
        self._methods: AsyncMethods = methods
        self._turn = turn

    async def _with_sync(self, call: Callable[[Any], R]) -> R:
        async with self._turn():
            return await self._methods._with_sync(call)


task_session: Final[ContextVar[TaskSession | None]] = ContextVar("recovery.task_session", default=None)
_committed: Final[ContextVar[tuple[SessionTransaction, ...]]] = ContextVar("recovery.committed", default=())
_own_savepoints: Final[ContextVar[tuple[SessionTransaction, ...]]] = ContextVar("recovery.savepoints", default=())
open_sessions: Final[set[TaskSession]] = set()
"""The sessions of all task functions that are currently running in this process."""


def _in_after_commit() -> list[SessionTransaction]:
    """Inside a SQLAlchemy `after_commit` listener, return the transactions just committed. Elsewhere, return `[]`."""
    # A session keeps its committed transaction until those listeners return.
    return [transaction for transaction in _committed.get() if transaction.session.get_transaction() is transaction]


def is_in_greenlet() -> bool:
    """Return whether the caller runs in a greenlet, such as inside SQLAlchemy's `run_sync` or a gevent pool."""
    greenlet = sys.modules.get("greenlet")
    return greenlet is not None and greenlet.getcurrent().parent is not None
