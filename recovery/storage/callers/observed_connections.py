"""Observe one connection, without any cost for the others.

A single event listener makes SQLAlchemy build and call its lists of listeners for every statement. So an observed
connection gets a subclass that overrides private methods instead. `CONTRIBUTING.md` lists them.
"""

from __future__ import annotations

import sys
from functools import cache, partial
from typing import Any, Final
from weakref import ref

import sqlalchemy as sa

from recovery.storage.backends.base import ROLLED_BACK

_OBSERVER: Final = "_recovery_observer"


class Observer:
    """Learns what happens on a connection. A method that raises before an action prevents it."""

    def before_statement(self, connection: sa.Connection, context: Any) -> bool:
        """Return whether to call `after_statement`. SQLAlchemy's `context` has the `statement` and its `parameters`."""
        return False

    def after_statement(self, connection: sa.Connection, context: Any) -> None:
        """The statement has succeeded, and nothing has been fetched from `context.cursor` yet."""

    def before_commit(self, connection: sa.Connection) -> None:
        """The transaction is about to be committed."""

    def before_rollback(self, connection: sa.Connection) -> None:
        """The transaction is about to be rolled back, perhaps by `close`."""

    def after_savepoint(self, connection: sa.Connection) -> None:
        """`begin_nested` has begun a savepoint."""

    def before_savepoint_ends(self, connection: sa.Connection, *, is_released: bool) -> None:
        """The innermost savepoint is about to be released or rolled back."""

    def before_close(self, connection: sa.Connection) -> None:
        """`close` was called. For an `AsyncConnection`, see `report_async_close`."""


NO_OBSERVER: Final = Observer()


def observe(connection: sa.Connection, observer: Observer) -> Observer:
    """Give a connection its one observer, and return the previous one."""
    previous: Observer | None = getattr(connection, _OBSERVER, None)
    setattr(connection, _OBSERVER, observer)
    if previous is None:
        base: Any = type(connection)
        connection.__class__ = _observed_class(base)
    return previous or NO_OBSERVER


def observer_of(connection: sa.Connection) -> Observer:
    """Return a connection's observer."""
    return getattr(connection, _OBSERVER, NO_OBSERVER)


def report_async_close(connection: sa.Connection) -> None:
    """Also call `before_close` when an observed connection's `AsyncConnection` is asked to close.

    The connection itself closes in another asyncio task or greenlet, which cannot see a propagating exception.
    """
    extension = sys.modules.get("sqlalchemy.ext.asyncio")
    reference = None if extension is None else extension.AsyncConnection._proxy_objects.get(ref(connection))
    if reference is not None and (proxy := reference()) is not None and not hasattr(proxy, "_recovery_reports"):
        proxy.__class__ = _reporting_class(proxy.__class__)


def _post_exec(reference: ref[Any]) -> None:
    context: Any = reference()
    context.root_connection._recovery_observer.after_statement(context.root_connection, context)
    type(context).post_exec(context)


@cache
def _observed_class(base: Any) -> Any:
    class Connection(base):  # type: ignore[misc]
        _recovery_observer: Observer

        def _exec_single_context(self: Any, dialect: object, context: Any, *arguments: object) -> Any:
            if self._recovery_observer.before_statement(self, context):
                context.post_exec = partial(_post_exec, ref(context))
            return base._exec_single_context(self, dialect, context, *arguments)

        def _exec_insertmany_context(self: Any, dialect: object, context: Any) -> Any:
            if self._recovery_observer.before_statement(self, context):
                context.post_exec = partial(_post_exec, ref(context))
            return base._exec_insertmany_context(self, dialect, context)

        def _commit_impl(self: Any) -> None:
            self._recovery_observer.before_commit(self)
            base._commit_impl(self)

        def _rollback_impl(self: Any) -> None:
            self._recovery_observer.before_rollback(self)
            if not (self.closed or self.invalidated):
                self.info[ROLLED_BACK] = True
            base._rollback_impl(self)

        def _savepoint_impl(self: Any, *arguments: object) -> Any:
            name = base._savepoint_impl(self, *arguments)
            self._recovery_observer.after_savepoint(self)
            return name

        def _release_savepoint_impl(self: Any, name: str) -> None:
            self._recovery_observer.before_savepoint_ends(self, is_released=True)
            base._release_savepoint_impl(self, name)

        def _rollback_to_savepoint_impl(self: Any, name: str) -> None:
            self._recovery_observer.before_savepoint_ends(self, is_released=False)
            base._rollback_to_savepoint_impl(self, name)

        def close(self: Any) -> None:
            self._recovery_observer.before_close(self)
            base.close(self)

    return Connection


@cache
def _reporting_class(base: Any) -> Any:
    class AsyncConnection(base):  # type: ignore[misc]
        __slots__ = ()
        _recovery_reports = True

        def close(self: Any) -> Any:
            observer_of(self.sync_connection).before_close(self.sync_connection)
            return base.close(self)

    return AsyncConnection
