"""Where the task functions of an App are sent (clause 4.31)."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import replace
from functools import cache, partial, partialmethod
from typing import Any, Final, TypeVar

import sqlalchemy as sa

from recovery import handlers
from recovery.errors import Misconfigured
from recovery.model.carrying import Variables, current_values
from recovery.model.messages import Ack, Message
from recovery.queue import Queue, database_runtime
from recovery.queue.async_queue import THREADS_MAX, call_in
from recovery.queue.methods import Methods
from recovery.queue.places import check_test_bind, default_schemas
from recovery.storage.backends import backend_of, check_tls, is_url_of, needs_code_of
from recovery.storage.forks import notice_fork, reset_after_fork
from recovery.storage.log import warn_once
from recovery.storage.settings import Settings, is_service, url_or_default
from recovery.storage.transactions import Transactions
from recovery.storage.urls import read_url
from recovery.task_session import WAY_OUT, TaskSession, is_in_greenlet, open_sessions, task_session

R = TypeVar("R")
SessionFactory = Callable[[], Any]
"""A sessionmaker, async_sessionmaker or scoped_session, or any other function that returns a new session."""
_OF_THE_TABLES: Final = ("table_prefix", "schema")
_OF_THE_DATABASE: Final = (*_OF_THE_TABLES, "clock")
"""The settings that a worker's queue or a test's queue keeps when an App sends through it."""
NO_SENDER: Final = 'The message has no sender. Give the App a name: recovery.App(principal="shop")'
WITHOUT_CONTEXT: Final = (
    "A thread has sent a message while {name!r} was running. If that function started the thread, the message is "
    "outside its session: a retry would send it again, and on SQLite it waits for the function's own writes. Send it "
    f"from the function itself. {WAY_OUT}"
)
OUT_OF_REACH: Final = (
    "The function {name!r} sends to an App that reaches its tables through another search path or role, so the message "
    "is committed outside its session, and a retry would send it again. Give that App the same URL, and name its "
    f"schema with schema=. {WAY_OUT}"
)

worker_queue: Final[ContextVar[tuple[Queue, AppDatabase] | None]] = ContextVar("recovery.worker_queue", default=None)
"""In a handler: the queue of its worker, and the database of the App that the worker serves."""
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

    _named_engine: sa.Engine | None = None
    """Keeps the engine whose URL is also the App's, because the queue for that URL lasts as long as the App."""
    carry: Variables = ()
    """The context variables whose text goes with each message."""
    served: Queue | None = None
    """In a process of `recovery work`: the worker's queue, which has the App's settings unless flags have won."""

    def __init__(
        self, url: str | sa.URL | None, settings: dict[str, Any], session: Callable[[], SessionFactory | None]
    ) -> None:
        """Raises Misconfigured. `session` returns the App's present factory."""
        for name in settings.keys() - Settings.__dataclass_fields__.keys():
            raise Misconfigured(f"App has no option {name}. It takes session, url, and the settings of Queue.open.")
        Settings(**settings)
        self.function_factories: dict[SessionFactory, None] = {}
        """The session factories that task functions have in place of the App's."""
        self._other_factories: set[SessionFactory] = set()
        """Those that are known to have an engine with another URL."""
        self.url = None if url is None else read_url(url_or_default(url))
        self.settings = settings
        self._session = session
        self._by_url: dict[object, Queue] = {}
        self._by_engine: weakref.WeakKeyDictionary[sa.Dialect, Queue] = weakref.WeakKeyDictionary()
        self._schemas: weakref.WeakKeyDictionary[Transactions, dict[sa.URL, set[str | None]]]
        self._schemas = weakref.WeakKeyDictionary()
        """The results of `default_schemas`, by the App's queue and the worker's URL."""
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
        """Return the queue of `App.get_queue`."""
        queue = self._queue_here()
        shared: Any = _copy_as(_shared_class(type(queue)), queue)
        shared.app_database = self
        return shared  # type: ignore[no-any-return]

    def carried_values(self) -> dict[str, str] | None:
        """Return the present text of the App's `carry=` variables."""
        return current_values(self.carry) if self.carry else None

    def send(self, message: Message, bind: Any = None, *, own_transaction: bool = False) -> Any:
        """Send in the transaction of `bind`, of the running function, or a new one. Await it if `bind` is async."""
        queue = self._sending_queue()
        if bind is not None:
            return _checked_on(queue, bind).send(message)
        if own_transaction:
            return queue.send(message)
        _, served = worker_queue.get() or (None, None)
        return self.send_through(queue, lambda methods: methods.send(message), must_join=served is self)

    async def send_async(self, message: Message, *, own_transaction: bool = False) -> Ack:
        """Do what `send` does without a `bind`, and leave the event loop free meanwhile."""
        queue = self._sending_queue()
        session = None if own_transaction else self._session_to_join(queue)
        send = partial(queue.send, message)
        if session is not None:
            send = partial(session.send, queue, lambda methods: methods.send(message), must_join=True)
            if not session.is_async:
                return send()
            from sqlalchemy.util import greenlet_spawn

            async with session.task_turn():
                if session.is_open():
                    return await greenlet_spawn(send)
        return send() if _needs_this_thread(queue) else await call_in(self._threads, send)

    def send_through(self, queue: Queue, call: Callable[[Methods], R], *, must_join: bool = False) -> R:
        """Call a method that sends: in the running function's session if it can join that, and else on `queue`."""
        session = self._session_to_join(queue)
        return call(queue) if session is None else session.send(queue, call, must_join=must_join)

    def borrowed_queue(self) -> Queue | None:
        """Return the queue of the worker or the test that this App sends through here, with the App's settings."""
        notice_fork()
        other = self._worker_queue() or (_test_queues[-1] if _test_queues else self.served)
        if other is None:
            return None
        queue = _plain_copy(other)
        if other is not self.served and not queue.runtime.is_service:
            settings = {name: value for name, value in self.settings.items() if name not in _OF_THE_DATABASE}
            queue.settings = replace(queue.settings, **settings)
        return queue

    def _queue_here(self) -> Queue:
        queue = self.borrowed_queue() or self._own_queue()
        of_worker, _ = worker_queue.get() or (None, None)
        if of_worker is not None and not queue.runtime.is_service and queue.settings.principal is None:
            queue = _plain_copy(queue)
            queue.settings = replace(queue.settings, principal=of_worker.settings.principal)
        return queue

    def _sending_queue(self) -> Queue:
        queue = self._queue_here()
        if not queue.runtime.is_service and queue.settings.principal is None:
            raise Misconfigured(NO_SENDER)
        return queue

    def _worker_queue(self) -> Queue | None:
        """In a handler, return the worker's queue, unless this App is configured differently from the worker's App."""
        queue, served = worker_queue.get() or (None, self)
        if served is self:
            return queue
        source = self.url or self._session()
        has_own_database = source is not None and source != (served.url or served._session())
        has_own_tables = any(
            self.settings.get(name) not in (None, served.settings.get(name)) for name in _OF_THE_TABLES
        )
        return None if has_own_database or has_own_tables else queue

    def _session_to_join(self, queue: Queue) -> TaskSession | None:
        """Return the session of the running function, if a send through `queue` belongs in it."""
        if (session := task_session.get()) is not None:
            return session if self._can_join(queue, session) else None
        if open_sessions and handlers.current.get() is None and _may_be_in_pool():
            for session in open_sessions.copy():
                if self._can_join(queue, session):
                    warn_once(WITHOUT_CONTEXT.format(name=session.name))
        return None

    def _can_join(self, queue: Queue, session: TaskSession) -> bool:
        """Whether the session's connection reaches the tables of `queue`."""
        if queue.runtime.is_service:
            return False
        transactions = database_runtime(queue).transactions
        if transactions is session.transactions:
            return True
        by_worker = self._schemas.setdefault(transactions, {})
        worker_url = session.transactions.engine.url
        if worker_url not in by_worker:
            by_worker[worker_url] = default_schemas(transactions, session.transactions)
        if not by_worker[worker_url]:
            return False
        tables = queue.settings.tables
        has_own_path = tables.schema is None and len(by_worker[worker_url]) > 1
        has_own_tables = tables.tasks.fullname != session.tables.tasks.fullname
        if has_own_path or (has_own_tables and transactions.engine.url.username != session.username()):
            warn_once(OUT_OF_REACH.format(name=session.name))
            return False
        return True

    def _own_queue(self) -> Queue:
        """Flask-SQLAlchemy has an engine for each Flask application, so each engine gets a queue that ends with it."""
        if self.url is not None or (factory := self._session()) is None:
            url = self.url or url_or_default(None)
            # The sessions may get their engine later. A new queue then connects as that engine does.
            named = self._named_engine = self._named_engine or self._engine_with(url)
            return self._opened(self._by_url, (url, named), self, lambda: url, named)
        engine = engine_of(factory)
        return self._opened(self._by_engine, engine.dialect, engine.dialect, partial(url_of_engine, engine), engine)

    def _engine_with(self, url: str | sa.URL) -> sa.Engine | None:
        """Return an engine of the App or its functions, if `url` connects like it. Raises Misconfigured."""
        others = {}
        for factory in (self._session(), *self.function_factories):
            engine = None
            if factory is not None and factory not in self._other_factories:
                with suppress(Exception):  # An App with `url` needs no working factory in order to send.
                    engine = engine_of(factory)
            if factory is not None and engine is not None:
                if is_url_of(engine, url) or needs_code_of(engine, url):
                    return engine
                others[factory] = engine
        for factory, engine in others.items():
            check_tls(url, engine)
            self._other_factories.add(factory)
        return None

    def _opened(
        self,
        queues: Any,
        key: object,
        owner: object,
        url_of: Callable[[], str | sa.URL],
        engine: sa.Engine | None = None,
    ) -> Queue:
        with self._opening:
            if key not in queues:
                url = url_of()
                queues[key] = Queue.open(url, lazy=True, **({} if is_service(url) else self.settings))
                if engine is not None:
                    backend_of(engine).connect_like(queues[key].engine, engine)
                weakref.finalize(owner, queues[key].close)
            queue: Queue = queues[key]
            return queue


class _SharedQueue:
    """What the queue of `App.get_queue` does differently. Each send decides anew where it goes, as `f.send` does."""

    app_database: AppDatabase

    def close(self) -> None:
        """Do nothing: the App closes its queue."""

    def on(self, connection: Any) -> Any:
        return _checked_on(self._target(), connection)

    def _send(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        return self.app_database.send_through(self._target(), lambda methods: getattr(methods, method)(*args, **kwargs))

    def _follow_sends(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """Join once a send has. Another connection would not see the new task, and might wait for its locks."""
        session = task_session.get()
        if session is not None and session.has_sent and session.is_open() and not session.is_async:
            return self._send(method, *args, **kwargs)
        return getattr(self._target(), method)(*args, **kwargs)

    def _target(self) -> Queue:
        queue = self.app_database.borrowed_queue() or _plain_copy(self)
        if self.app_database.carry:
            queue.settings = replace(queue.settings, carry=self.app_database.carry)
        return queue

    send = partialmethod(_send, "send")
    send_all = partialmethod(_send, "send_all")
    receive = partialmethod(_send, "receive")
    receive_all = partialmethod(_send, "receive_all")
    emit = partialmethod(_send, "emit")
    continue_task = partialmethod(_send, "continue_task")
    cancel = partialmethod(_follow_sends, "cancel")
    retry = partialmethod(_follow_sends, "retry")
    answer = partialmethod(_follow_sends, "answer")


@cache
def _shared_class(base: type) -> type:
    """The base is `Queue`, a user's subclass of it, or the class that calls a service."""
    return type(base.__name__, (_SharedQueue, base), {})


def _plain_copy(queue: object) -> Queue:
    """A worker or a test may have been given the result of `get_queue`."""
    return _copy_as(type(queue).__bases__[1] if isinstance(queue, _SharedQueue) else type(queue), queue)


def _copy_as(kind: type, queue: object) -> Queue:
    copy: Queue = object.__new__(kind)
    vars(copy).update(vars(queue))
    return copy


def _checked_on(queue: Queue, bind: Any) -> Any:
    if _test_queues:
        check_test_bind(bind, database_runtime(queue).transactions)
    session = task_session.get()
    return queue.on(bind) if session is None else session.on(queue, bind)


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


def _may_be_in_pool() -> bool:
    return threading.current_thread() != threading.main_thread() or is_in_greenlet()


def _needs_this_thread(queue: Queue) -> bool:
    """The connection of a plain `redirect` may refuse other threads."""
    stand_in = None if queue.runtime.is_service else database_runtime(queue).transactions.stand_in
    return stand_in is not None and not stand_in.engine.dialect.is_async
