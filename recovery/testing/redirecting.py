"""Redirects an application's queue to a test's connection, such as an in-memory database or an open transaction."""

from __future__ import annotations

import asyncio
import math
import sqlite3
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TypeVar

import sqlalchemy as sa

from recovery.app.application import App
from recovery.app.database_choice import sending_to
from recovery.errors import Misconfigured
from recovery.queue import Queue
from recovery.queue.async_queue import AsyncQueue, sync_queue
from recovery.queue.queue import database_runtime
from recovery.queue.waking import Watches
from recovery.storage.backends import backend_of
from recovery.storage.callers.savepoints import Savepoints
from recovery.storage.clock import ManualClock
from recovery.storage.database import check_schema, stored_revision
from recovery.storage.migrate import migrate
from recovery.storage.settings import Settings
from recovery.storage.transactions import StandIn, Work

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

R = TypeVar("R")


@contextmanager
def redirect(
    queue: Queue | AsyncQueue | App,
    bind: sa.Engine | sa.Connection,
    *,
    clock: ManualClock | None = None,
    empty: bool = False,
) -> Iterator[Queue]:
    """Make a queue or an App use a test's engine or connection during a `with` block, and yield the `Queue`.

    The queue's tables are created if they are missing. Pass `empty=True` to delete any rows that they already contain.
    Task functions also send their tasks to the test's database. If the connection is in a transaction, nothing is
    committed.

    The redirected queue uses a `ManualClock`. `run_claimable` and `run_request` then run one handler at a time, in the
    test's own thread.
    """
    untyped_bind: object = bind
    if not isinstance(untyped_bind, sa.Engine | sa.Connection):
        raise Misconfigured("redirect() takes an Engine or a Connection. For asyncio, use redirect_async().")
    with ExitStack() as stack:
        connection = stack.enter_context(bind.connect()) if isinstance(bind, sa.Engine) else bind
        queue = _queue_to_redirect(queue, bind.engine, stack)
        shared = _SharedConnection(connection, queue.settings)
        stack.enter_context(shared.beginning_before_writes())
        shared.prepare(empty=empty)
        with _patch_queue(queue, shared, clock, shared.run):
            yield queue


@asynccontextmanager
async def redirect_async(
    queue: Queue | AsyncQueue | App,
    bind: AsyncEngine | AsyncConnection,
    *,
    clock: ManualClock | None = None,
    empty: bool = False,
) -> AsyncIterator[Queue]:
    """Make a queue or an App use a test's AsyncEngine or AsyncConnection, as `redirect` does.

    The yielded `Queue` cannot be called in the event loop. Pass it to `run_claimable_async` or `run_request_async`, and
    make your own calls on `app.get_async_queue()`.
    """
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

    untyped_bind: object = bind
    if not isinstance(untyped_bind, AsyncEngine | AsyncConnection):
        raise Misconfigured(
            "redirect_async() takes an AsyncEngine or an AsyncConnection. For a synchronous one, use redirect()."
        )
    loop = asyncio.get_running_loop()
    loop_thread = threading.get_ident()

    def run(work: Work[R], is_write: bool) -> R:
        if threading.get_ident() == loop_thread:
            raise Misconfigured(
                "This call would block the event loop that its connection needs. Use app.get_async_queue() or "
                "queue.on(session), and await the call, as in: await sent(app.get_async_queue())"
            )
        with connection_lock:
            call = connection.run_sync(lambda _: shared.run(work, is_write))
            return asyncio.run_coroutine_threadsafe(call, loop).result()

    async with AsyncExitStack() as stack:
        connection = await stack.enter_async_context(bind.connect()) if isinstance(bind, AsyncEngine) else bind
        queue = _queue_to_redirect(queue, bind.sync_engine, stack)
        shared = await connection.run_sync(_SharedConnection, queue.settings)
        stack.enter_context(shared.beginning_before_writes())
        await connection.run_sync(lambda _: shared.prepare(empty=empty))
        connection_lock = threading.Lock()
        with _patch_queue(queue, shared, clock, run):
            yield queue


def is_redirected(queue: Queue) -> bool:
    """Return whether a queue is currently redirected by `redirect` or `redirect_async`."""
    return not queue.runtime.is_service and database_runtime(queue).transactions.stand_in is not None


def _queue_to_redirect(queue: Queue | AsyncQueue | App, engine: sa.Engine, stack: ExitStack | AsyncExitStack) -> Queue:
    if isinstance(queue, App):  # Ignore the App's own database. The queue that is opened here never connects.
        url = "sqlite://" if engine.dialect.name == "sqlite" else engine.url
        settings: dict[str, Any] = {"principal": "test", **queue.database.settings}
        return stack.enter_context(Queue.open(url, lazy=True, **settings))
    queue = sync_queue(queue)
    if queue.runtime.is_service:
        raise Misconfigured("A queue that calls a service cannot be redirected. In tests, give it a database URL.")
    return queue


@contextmanager
def _patch_queue(
    queue: Queue, shared: _SharedConnection, clock: ManualClock | None, run: Callable[[Work[Any], bool], Any]
) -> Iterator[None]:
    runtime = database_runtime(queue)
    transactions = runtime.transactions
    before = queue.settings, runtime.settings, runtime.watches, transactions.stand_in
    settings = replace(shared.settings, clock=clock or shared.settings.clock or ManualClock(math.ceil(time.time())))
    queue.settings = runtime.settings = settings
    runtime.watches = Watches(transactions, settings)
    transactions.stand_in = StandIn(run, shared.engine)
    try:
        with sending_to(queue):
            yield
    finally:
        queue.settings, runtime.settings, runtime.watches, transactions.stand_in = before


class _SharedConnection:
    """Runs all of a queue's database operations on a test's connection.

    Each operation is committed, unless the test or the application has a transaction open on that connection.
    """

    def __init__(self, connection: sa.Connection, settings: Settings) -> None:
        self._connection = connection
        self._backend = backend_of(connection)
        self.engine = connection.engine
        self.settings = settings.for_backend(self._backend)
        self._lock = threading.RLock()
        self._thread_id = threading.get_ident()
        self._own_transaction: sa.RootTransaction | None = None

    @contextmanager
    def beginning_before_writes(self) -> Iterator[None]:
        """Make SQLite send BEGIN before any write, even a savepoint, so that the test can roll it back."""

        def begin(connection: sa.Connection, _cursor: object, statement: str, *_: object) -> None:
            self._backend.begin_before_write(connection, statement)

        sa.event.listen(self._connection, "before_cursor_execute", begin)
        try:
            yield
        finally:
            sa.event.remove(self._connection, "before_cursor_execute", begin)

    def prepare(self, *, empty: bool) -> None:
        """Create any missing tables of the queue, check the schema, and optionally delete all existing rows."""
        tables = self.settings.tables
        with self._transaction():
            if stored_revision(self._connection, tables) is None:
                migrate(self._connection, table_prefix=tables.prefix, schema=tables.schema or "")
            check_schema(self._connection, tables)
            for table in reversed(tables.metadata.sorted_tables) if empty else ():
                if table is not tables.version:
                    self._connection.execute(sa.delete(table))

    def run(self, work: Work[R], is_write: bool) -> R:
        """Run one of the queue's read or write operations on the test's connection, and return its result."""
        if threading.get_ident() != self._thread_id:
            self._check_other_thread()
        with self._lock, self._transaction():
            runner = Savepoints(self._connection, self.settings)
            return runner.write(work) if is_write else runner.read(work)

    def _check_other_thread(self) -> None:
        driver: object = self._connection.connection.dbapi_connection
        try:
            if isinstance(driver, sqlite3.Connection):
                driver.cursor().close()
        except sqlite3.ProgrammingError:
            raise Misconfigured(
                "The test's SQLite connection works only in the thread that has opened it, and this call needs another "
                "one. Use a database file, or: create_engine('sqlite://', poolclass=sqlalchemy.StaticPool, "
                "connect_args={'check_same_thread': False})"
            ) from None

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        # With an in-memory database, all of an engine's connections share one driver connection, so a COMMIT here would
        # also commit the changes that a session has flushed.
        driver = self._connection.connection.dbapi_connection
        is_in_use = self._backend.is_intact(self._connection) and getattr(driver, "autocommit", None) is not False
        if not self._connection.in_transaction():
            self._own_transaction = self._connection.begin()
        try:
            yield
        finally:
            if self._own_transaction is not None and self._own_transaction.is_active and not is_in_use:
                self._own_transaction.commit()
