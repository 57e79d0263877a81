"""Where the task functions of an App are sent (clause 4.31)."""

from __future__ import annotations

import asyncio
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.model.messages import Ack, Message
from recovery.queue import Queue, database_runtime
from recovery.queue.async_queue import THREADS_MAX, call_in
from recovery.storage.backends import backend_of, is_in_memory
from recovery.storage.forks import notice_fork, reset_after_fork
from recovery.storage.settings import Settings, is_service, url_or_default
from recovery.storage.urls import read_url, without_secrets

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

SessionFactory = Callable[[], Any]
"""A sessionmaker, async_sessionmaker or scoped_session, or any other function that returns a new session."""
_OF_THE_DATABASE: Final = ("table_prefix", "schema", "clock")
"""The settings that a worker's queue or a test's queue keeps when an App sends through it."""
NO_SENDER: Final = 'The message has no sender. Give the App a name: recovery.App(principal="shop")'
MUST_AWAIT: Final = (
    "In an async function with session=True, a send joins the function's session, and so has to be awaited: "
    "await function.send_async(...)"
)


@dataclass
class TaskSession:
    """The session of a running function with `session=True`. Its threads and asyncio tasks take turns to send in it."""

    current: Callable[[], Session]
    is_async: bool
    is_open: bool = True
    thread_lock: threading.RLock = field(default_factory=threading.RLock)
    task_lock: asyncio.Lock = field(default_factory=asyncio.Lock)


worker_queue: Final[ContextVar[tuple[Queue, AppDatabase] | None]] = ContextVar("recovery.worker_queue", default=None)
"""In a handler: the queue of its worker, and the database of the App that the worker serves."""
task_session: Final[ContextVar[TaskSession | None]] = ContextVar("recovery.task_session", default=None)
_test_queues: Final[list[Queue]] = []


@contextmanager
def sending_to(queue: Queue) -> Iterator[None]:
    """For tests: let every App in this process send to this queue."""
    _test_queues.append(queue)
    try:
        yield
    finally:
        _test_queues.remove(queue)


class AppDatabase:
    """Finds the queue of an App at each send, and opens it at the first. Any thread may use this."""

    served: Queue | None = None
    """In a process of `recovery work`: the worker's queue, which has the App's settings unless flags have won."""

    def __init__(
        self, url: str | sa.URL | None, settings: dict[str, Any], session: Callable[[], SessionFactory | None]
    ) -> None:
        """Raises Misconfigured. `session` returns the App's present factory."""
        for name in settings.keys() - Settings.__dataclass_fields__.keys():
            raise Misconfigured(f"App has no option {name}. It takes session, url, and the settings of Queue.open.")
        Settings(**settings)
        self.url = None if url is None else read_url(url_or_default(url))
        self.settings, self._session = settings, session
        self._by_url: dict[object, Queue] = {}
        self._by_engine: weakref.WeakKeyDictionary[sa.Dialect, Queue] = weakref.WeakKeyDictionary()
        self.reset()
        reset_after_fork(self)

    def reset(self) -> None:
        """Make what a forked child cannot share with its parent."""
        self._opening = threading.Lock()
        self._threads = ThreadPoolExecutor(THREADS_MAX, "recovery")

    def __deepcopy__(self, _memo: object) -> AppDatabase:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        """A function that is pickled by value leaves its connections behind."""
        return type(None), ()

    def queue(self) -> Queue:
        """Return the queue for a send from here. Closing it does nothing, because it is shared."""
        notice_fork()
        other = self._worker_queue() or (_test_queues[-1] if _test_queues else self.served)
        queue = copy(other or self._own_queue())
        vars(queue)["close"] = lambda: None
        if other not in (None, self.served) and not queue.runtime.is_service:
            settings = {name: value for name, value in self.settings.items() if name not in _OF_THE_DATABASE}
            queue.settings = replace(queue.settings, **settings)
        return queue

    def send(self, message: Message, bind: Any = None) -> Any:
        """Send in the transaction of `bind`, of the running function, or a new one. Await it if `bind` is async."""
        queue = self._sending_queue()
        if bind is not None:
            if _test_queues:
                _check_test_bind(bind, queue)
            return queue.on(bind).send(message)
        if (joined := self._task_session()) is None:
            return queue.send(message)
        if joined.is_async and not _is_in_run_sync():
            raise Misconfigured(MUST_AWAIT)
        with joined.thread_lock:
            return queue.on(joined.current()).send(message)

    async def send_async(self, message: Message) -> Ack:
        """Do what `send` does without a `bind`, and leave the event loop free meanwhile."""
        joined = self._task_session()
        if joined is not None and joined.is_async:
            from sqlalchemy.util import greenlet_spawn

            async with joined.task_lock:
                ack: Ack = await greenlet_spawn(self.send, message)
                return ack
        queue = self._sending_queue()
        if joined is not None or _needs_this_thread(queue):
            return self.send(message)  # type: ignore[no-any-return]
        return await call_in(self._threads, partial(queue.send, message))

    def _sending_queue(self) -> Queue:
        queue = self.queue()
        if not queue.runtime.is_service and queue.settings.principal is None:
            raise Misconfigured(NO_SENDER)
        return queue

    def _worker_queue(self) -> Queue | None:
        """An App that names another database keeps it in the handlers of others."""
        queue, served = worker_queue.get() or (None, self)
        return queue if self.url in (None, served.url) else None

    def _task_session(self) -> TaskSession | None:
        joined = task_session.get()
        return joined if joined is not None and joined.is_open and self._worker_queue() is not None else None

    def _own_queue(self) -> Queue:
        """Flask-SQLAlchemy has an engine for each Flask application, so each engine gets a queue that ends with it."""
        if self.url is not None or (factory := self._session()) is None:
            url = self.url or url_or_default(None)
            return self._opened(self._by_url, url, self, lambda: url)
        engine = engine_of(factory)
        return self._opened(self._by_engine, engine.dialect, engine.dialect, partial(url_of_engine, engine))

    def _opened(self, queues: Any, key: object, owner: object, url_of: Callable[[], str | sa.URL]) -> Queue:
        with self._opening:
            if key not in queues:
                url = url_of()
                queues[key] = Queue.open(url, lazy=True, **({} if is_service(url) else self.settings))
                weakref.finalize(owner, queues[key].close)
            queue: Queue = queues[key]
            return queue


def engine_of(factory: SessionFactory) -> sa.Engine:
    """Return the engine of a factory's sessions, without connecting. Raises Misconfigured."""
    try:
        bind = getattr(factory, "session_factory", factory)().get_bind()  # The session of the scope stays untouched.
    except (sa.exc.UnboundExecutionError, RuntimeError, AttributeError) as error:
        raise Misconfigured(
            "The App cannot find its database, because its sessions have no engine here. Bind the sessionmaker to an "
            "engine, or pass url= to the App. With Flask-SQLAlchemy, send inside an application context, and give the "
            "worker one: app.around(flask_app.app_context)"
        ) from error
    engine: sa.Engine = bind.engine
    return engine


def url_of_engine(engine: sa.Engine) -> sa.URL:
    """Return the URL by which a queue reaches the database of an engine. Raises Misconfigured."""
    return backend_of(engine).url_of(engine)


def is_same_place(engine: sa.Engine, other: sa.Engine) -> bool:
    """Compare two engines without connecting, since one of them may lead to the real database in a test."""
    places = {(url.get_backend_name(), url.host, url.port, url.database) for url in (engine.url, other.url)}
    return engine.dialect is other.dialect or (len(places) == 1 and not is_in_memory(engine.url))


def _check_test_bind(bind: Any, queue: Queue) -> None:
    """In a test, refuse a transaction on any database but the test's."""
    inner = bind.get_bind() if hasattr(bind, "get_bind") else getattr(bind, "sync_engine", bind)
    transactions = database_runtime(queue).transactions
    test_engine = (transactions.stand_in or transactions).engine
    if isinstance(inner, sa.Engine | sa.Connection) and not is_same_place(inner.engine, test_engine):
        raise Misconfigured(
            f"on() was given a session on another database ({without_secrets(inner.engine.url)}) than the test's queue "
            f"({without_secrets(test_engine.url)}). Bind your sessions to a test engine, and use "
            "recovery.testing.redirect(app, test_engine)."
        )


def _needs_this_thread(queue: Queue) -> bool:
    """The connection of a plain `redirect` may refuse other threads."""
    stand_in = None if queue.runtime.is_service else database_runtime(queue).transactions.stand_in
    return stand_in is not None and not stand_in.engine.dialect.is_async


def _is_in_run_sync() -> bool:
    greenlet = sys.modules.get("greenlet")
    return greenlet is not None and greenlet.getcurrent().parent is not None
