"""Runs a function with `session=True`: its changes and the end of its task are one transaction (clause 4.26)."""

from __future__ import annotations

import inspect
import json
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

import sqlalchemy as sa

from recovery import handlers
from recovery.app import FunctionRoutes, Route, SessionFactory, checked_session_factory
from recovery.errors import Fenced, InvalidEnvelope, Misconfigured, PayloadCollision
from recovery.model import states
from recovery.model.messages import Message
from recovery.queue import Queue, database_runtime
from recovery.queue.joining import is_async, is_same_database
from recovery.queue.methods import resume_to_finish
from recovery.storage.backends import backend_of, is_in_memory
from recovery.storage.urls import without_secrets
from recovery.worker.execution.attempt import Attempt, Ending, Interruption
from recovery.worker.execution.callees import Callee

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction

OWN_COMMIT: Final = (
    "a function with session=True must not commit, since the worker commits its changes with its result. Remove "
    "commit() and begin(), or use flush()"
)


def with_sessions(route: Route | FunctionRoutes, default: SessionFactory | None) -> Route | FunctionRoutes:
    """Return a route whose functions with `session=True` have the App's factory. Raises Misconfigured."""
    if isinstance(route, Route):
        return route
    functions = {function: function for function in route.routes.values()}
    for name, function in route.routes.items():
        if function.session is True:
            if default is None:
                raise Misconfigured(
                    f"{name} has session=True, but its App cannot make a session. Pass your sessionmaker: "
                    "App(session=Session)"
                )
            functions[function] = replace(function, session=checked_session_factory(default))
    return replace(route, routes={name: functions[function] for name, function in route.routes.items()})


def check_sessions(queue: Queue, callees: Sequence[Callee]) -> None:
    """Raise Misconfigured if a worker could not finish the tasks of these functions in their sessions."""
    for callee in callees:
        if callee.new_session is not None and queue.runtime.is_service:
            raise Misconfigured(
                f"{callee.name} has session=True, and a worker with a token cannot finish a task in a session. Give "
                "this worker the URL of the database."
            )


class Sessions:
    """Gives each attempt a session, and commits or closes it. Any thread may use this."""

    def __init__(self, queue: Queue, ending_of: Callable[[Attempt, Any], Ending]) -> None:
        """`ending_of` checks and encodes the result of an attempt."""
        self._queue, self._ending_of = queue, ending_of
        self._checked_engines: WeakSet[sa.Engine] = WeakSet()

    def call(self, attempt: Attempt, new_session: SessionFactory, function: Callable[[Any], Any]) -> Any:
        """Call `function(session)`. For an async function, return the coroutine that does so."""
        if attempt.callee.awaits_steps:
            return self._call_async(attempt, new_session, function)
        session = _checked_kind(new_session(), attempt.callee)
        try:
            transaction = self._prepared(session, attempt)
            with transaction.guarded():
                result = function(session)
            transaction.commit(result)
        finally:
            attempt.is_running = False
            getattr(new_session, "remove", session.close)()  # A scoped_session must also forget it.
        return result

    async def _call_async(self, attempt: Attempt, new_session: SessionFactory, function: Callable[[Any], Any]) -> Any:
        session = _checked_kind(new_session(), attempt.callee)
        try:
            transaction = await session.run_sync(self._prepared, attempt)
            with transaction.guarded():
                result = function(session)
                result = await result if inspect.isawaitable(result) else result
            await session.run_sync(lambda _: transaction.commit(result))
        finally:
            attempt.is_running = False
            await getattr(new_session, "remove", session.close)()
        return result

    def _prepared(self, session: Session, attempt: Attempt) -> _Transaction:
        try:
            bind = session.get_bind()
            if bind.engine not in self._checked_engines:
                self._check(bind)
                self._checked_engines.add(bind.engine)
        except sa.exc.UnboundExecutionError:
            raise _unusable(attempt.callee, "It has no default engine: use sessionmaker(engine).") from None
        except Misconfigured as error:
            raise _unusable(attempt.callee, str(error)) from None
        return _Transaction(self._queue, attempt, session, bind.engine, self._ending_of)

    def _check(self, bind: sa.Engine | sa.Connection) -> None:
        """Use another connection, so that the session holds none while its function does slow work."""
        transactions = database_runtime(self._queue).transactions
        if transactions.stand_in is not None:
            _check_redirected(bind.engine, transactions.stand_in.engine)
            return
        with bind.engine.connect() as connection, connection.begin():
            if not is_same_database(connection, transactions):
                theirs, ours = without_secrets(bind.engine.url), without_secrets(transactions.engine.url)
                raise Misconfigured(
                    f"It is on another database ({theirs}) than the queue ({ours}). Give the worker the URL of your "
                    "engine. In a test, use recovery.testing.redirect."
                )
            self._queue.on(connection)  # This refuses AUTOCOMMIT, and other isolation levels.


class _Transaction:
    """The transaction of one attempt. For an async function, `session` is the Session that its AsyncSession wraps."""

    def __init__(
        self,
        queue: Queue,
        attempt: Attempt,
        session: Session,
        engine: sa.Engine,
        ending_of: Callable[[Attempt, Any], Ending],
    ) -> None:
        self._queue, self._attempt, self._session, self._engine = queue, attempt, session, engine
        self._ending_of, self._has_tried_commit = ending_of, False

    @contextmanager
    def guarded(self) -> Iterator[None]:
        """While the function runs, nothing that it does can commit."""
        with ExitStack() as stack:

            def after_begin(_: Session, transaction: SessionTransaction, connection: sa.Connection) -> None:
                # With Python's sqlite3, a savepoint that came before the first write would commit at its release.
                if transaction.parent is None and connection.engine is self._engine:
                    stack.enter_context(backend_of(connection).beginning_before_writes(connection))

            for event, listener in (("after_begin", after_begin), ("before_commit", self._refuse_commit)):
                sa.event.listen(self._session, event, listener)
                stack.callback(sa.event.remove, self._session, event, listener)
            try:
                yield
            except Exception:
                if not self._has_tried_commit:
                    raise
        if self._has_tried_commit:  # Whatever the function has made of that error, another attempt would do the same.
            raise handlers.Failed(OWN_COMMIT, retryable=False)

    def _refuse_commit(self, session: Session) -> None:
        if not session.in_nested_transaction():
            self._has_tried_commit = True
            raise handlers.Failed(OWN_COMMIT, retryable=False)

    def commit(self, result: Any) -> None:
        """Finish the task in the session, and commit. If the attempt was interrupted or is lost, do neither."""
        attempt = self._attempt
        self._session.flush()  # The result may have new rows, which get their ids here.
        attempt.is_running = False
        attempt.notice_timeout()
        if attempt.was_interrupted:
            return
        try:
            ending = self._ending_of(attempt, result)
            if ending.pause is not None:
                raise ending.pause
            assert ending.update is not None
            self._finish(json.loads(ending.update.result), result.then if isinstance(result, handlers.Finish) else ())
        except Fenced as error:
            attempt.interruption, attempt.was_interrupted = Interruption("lost", error.reason), True
            return
        except (InvalidEnvelope, PayloadCollision) as refusal:
            raise handlers.Failed(str(refusal), retryable=False) from refusal
        attempt.has_sent_commit = True
        self._session.commit()

    def _finish(self, result: Any, then: Sequence[Message]) -> None:
        methods, claim = self._queue.on(self._session), self._attempt.claim
        if self._attempt.has_own_finish:
            task = methods.task(claim.task_id)
            if task is not None and (task.state, task.owner, task.fence) == (states.DONE, claim.owner, claim.fence):
                return
        try:
            methods.finish(claim, result, then)
        except Fenced:  # On SQLite, the function's own writes keep the worker from renewing the lease.
            methods.finish(resume_to_finish(methods, claim), result, then)


def _check_redirected(engine: sa.Engine, test_engine: sa.Engine) -> None:
    """Compare the URLs, and do not connect: a session that was not redirected leads to the real database."""
    place, test_place = (
        (url.get_backend_name(), url.host, url.port, url.database) for url in (engine.url, test_engine.url)
    )
    if engine.dialect is not test_engine.dialect and (place != test_place or is_in_memory(engine.url)):
        raise Misconfigured(
            f"It is on another database ({without_secrets(engine.url)}) than the redirected queue "
            f"({without_secrets(test_engine.url)}). In the test, set: app.session = sessionmaker(test_engine)"
        )


def _checked_kind(session: Any, callee: Callee) -> Any:
    """A plain session in a coroutine would block the event loop, while it waits for the locks of another one."""
    if not hasattr(session, "get_bind"):
        raise _unusable(callee, f"Its factory returned a {type(session).__name__}, not a session.")
    if callee.awaits_steps and not is_async(session):
        raise _unusable(callee, "An async function needs an async_sessionmaker. Pass one as its session=.")
    if is_async(session) and not callee.awaits_steps:
        raise _unusable(
            callee, "A plain function needs a sessionmaker. Pass one as its session=, or make the function async."
        )
    return session


def _unusable(callee: Callee, problem: str) -> handlers.Postponed:
    """No task is at fault, so none loses an attempt."""
    return handlers.Postponed(f"The session of {callee.name} cannot be used. {problem}", seconds=math.inf, began=False)
