"""Work in a transaction of the caller that an ORM session has begun. The ORM is imported only if there is one."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar
from weakref import WeakKeyDictionary

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.storage import topics
from recovery.storage.backends import backend_of
from recovery.storage.settings import Settings
from recovery.storage.transactions import Savepoints, Work

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, scoped_session

R = TypeVar("R")
Bind: TypeAlias = "sa.Connection | Session | scoped_session[Any]"


after_write: Final[ContextVar[Callable[[Session], None] | None]] = ContextVar("recovery.after_write", default=None)
"""Called with each session in which the queue has written. A worker sets it for its handlers."""
finishing: Final[WeakKeyDictionary[sa.Connection, str]] = WeakKeyDictionary()
"""For the connection of a function with `session=True`: the id of the task that its transaction will finish."""


def is_session(bind: object) -> bool:
    """Whether this is a Session or a scoped_session."""
    return is_instance(bind, "sqlalchemy.orm", "Session", "scoped_session")


def savepoints_of(bind: Any, settings: Settings) -> Savepoints:
    """Return what runs work in the transaction of a connection or a session. Raises Misconfigured."""
    return (SessionSavepoints if is_session(bind) else Savepoints)(bind, settings)


def current_savepoints(bind: Any, settings: Settings) -> Savepoints:
    """The same, but begin a transaction if there is none."""
    if isinstance(bind, sa.Connection):
        if bind.closed:
            raise Misconfigured("The connection of this repository is closed. Make a new one with an open connection.")
        if bind.get_transaction() is None:
            bind.begin()
    return savepoints_of(bind, settings)


def _connection_of(session: Session | scoped_session[Any]) -> sa.Connection:
    try:
        return session.connection()
    except sa.exc.UnboundExecutionError as error:
        raise Misconfigured(
            "The session has no default engine. Pass its connection to the queue's database: "
            'session.connection(bind_arguments={"bind": engine})'
        ) from error


def session_of(bind: Any) -> Any:
    """Return the session that a scoped session stands for right now, or else `bind` itself."""
    is_async_scoped = is_instance(bind, "sqlalchemy.ext.asyncio", "async_scoped_session")
    return bind() if is_async_scoped or is_instance(bind, "sqlalchemy.orm", "scoped_session") else bind


def check_same_session(bind: Any, session: object) -> None:
    """Raise Misconfigured if the current scope has another session, whose commit would not store our work.

    A scope without a session is a helper, as with `asyncio.to_thread`, and works for the one that it was given.
    """
    with suppress(RuntimeError):  # Flask has no scope outside a context.
        if bind is not session and bind.registry.has() and bind() is not session:
            raise Misconfigured(
                "queue.on() was called for the session of another thread or request. Call it again for each use."
            )


class SessionSavepoints(Savepoints):
    """Runs work on the connection of a session. Like a query, this begins the session's transaction if need be."""

    def __init__(self, session: Session | scoped_session[Any], settings: Settings) -> None:
        self._bind = session
        self._session: Session = session_of(session)
        super().__init__(_connection_of(self._session), settings)

    def write(self, work: Work[R], **options: Any) -> R:
        def announced(connection: sa.Connection) -> R:
            _announce_write(self._session, self.settings.tables.tasks)
            answer = work(connection)
            if (report := after_write.get()) is not None:
                report(self._session)
            return answer

        return super().write(announced, **options)

    def _guarded(self, work: Callable[[], R]) -> R:
        def in_session() -> R:
            check_same_session(self._bind, self._session)
            self._session.connection()  # Only now does a session send the SAVEPOINT of its own `begin_nested`.
            return work()

        return super()._guarded(in_session)

    def _announce_changes(self) -> None:
        """Wait for the session's commit: on PostgreSQL, transactions with a NOTIFY commit one at a time."""
        if self.backend.has_one_writer or isinstance(self._session.get_bind(), sa.Connection):
            super()._announce_changes()  # The owner of that connection decides when it commits.
        elif changed := topics.pop_changed(self.connection):
            if self._session not in _unannounced:
                _unannounced[self._session] = WeakKeyDictionary()
                sa.event.listen(self._session, "after_commit", _announce_committed)
            _unannounced[self._session].setdefault(self.connection, set()).update(changed)


_unannounced: Final[WeakKeyDictionary[Session, WeakKeyDictionary[sa.Connection, set[str]]]] = WeakKeyDictionary()
"""The topics that each session has changed on each of its connections."""


def _announce_committed(session: Session) -> None:
    """The session still has its connections. Those of transactions that were rolled back are closed."""
    by_connection = _unannounced[session]
    try:
        for connection in list(by_connection):
            if not connection.in_transaction():  # Otherwise, only a savepoint has ended.
                changed = by_connection.pop(connection)
                if not (connection.closed or connection.invalidated):
                    backend_of(connection).notify(connection, changed)
    except BaseException as interruption:  # noqa: BLE001 - raised here, it would leave the session unusable
        sa.event.listen(session, "after_transaction_end", partial(_raise_once, [interruption]))


def _raise_once(interruptions: list[BaseException], *_: object) -> None:
    """SQLAlchemy's `once=True` would call a listener again if it has raised."""
    if interruptions:
        raise interruptions.pop()


def _announce_write(session: Session, table: sa.Table) -> None:
    """Show the session's listeners an ORM UPDATE of no rows. It is not sent to the database.

    A transaction manager such as zope.sqlalchemy rolls a session back unless it has seen an ORM write.
    """
    if not session.dispatch.do_orm_execute:
        return
    from sqlalchemy.engine.result import null_result

    def answer(_: object) -> sa.Result[Any]:
        return null_result()

    sa.event.listen(session, "do_orm_execute", answer)  # The last listener: its result ends the execution.
    try:
        session.execute(sa.update(_mapped_class(table)).where(sa.false()).values(number=table.c.number))
    finally:
        sa.event.remove(session, "do_orm_execute", answer)


_mapped_classes: Final[dict[sa.Table, type]] = {}


def _mapped_class(table: sa.Table) -> type:
    """Return a class for a table, in a registry of its own. The application's `clear_mappers` may have undone it."""
    from sqlalchemy.orm import registry

    mapped = _mapped_classes.get(table)
    if mapped is None or sa.inspect(mapped, raiseerr=False) is None:
        mapped = type("RecoveryTask", (), {})
        registry().map_imperatively(mapped, table)
        _mapped_classes[table] = mapped
    return mapped


def is_instance(bind: object, module: str, *classes: str) -> bool:
    """`isinstance` without an import: the ORM is slow to load, and asyncio needs greenlet."""
    return any(isinstance(bind, getattr(sys.modules.get(module), name, ())) for name in classes)
