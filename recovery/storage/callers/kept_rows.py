"""End a session's transaction so that its objects keep their values, and stay in the session.

`Session.rollback` would expire them, and `Session.close` would detach them. Here they only become *stale*: the next
query that finds one reads it afresh. This relies on private parts of the ORM, which `CONTRIBUTING.md` lists.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import ref

import sqlalchemy as sa

if TYPE_CHECKING:
    from sqlalchemy.orm import InstanceState, Session, SessionTransaction

BeforeReload = Callable[["InstanceState[Any]"], None]


def end_reading(session: Session, *, invalidate: bool = False, before_reload: BeforeReload | None = None) -> None:
    """End a transaction without touching any object, and return its connections to their pools.

    `before_reload` gets each object whose values a later query is about to replace.
    """
    while (transaction := _innermost(session)) is not None:
        transaction.close(invalidate)
    mark_stale(session, before_reload)


def roll_back_changes(session: Session) -> None:
    """Roll back a session, but expire only the objects that its transaction has changed."""
    transaction: Any = session.get_transaction()
    if transaction is not None:
        restore = transaction._restore_snapshot
        transaction._restore_snapshot = lambda dirty_only=True: restore(dirty_only=True)  # noqa: ARG005
        try:
            session.rollback()
        finally:
            del transaction._restore_snapshot
    mark_stale(session)


def discard_unflushed(session: Session) -> None:
    """Drop the changes that a session has not flushed. This does not use the database."""
    for row in list(session.new):
        if row in session:  # It may have gone with its parent.
            session.expunge(row)
    session.add_all(session.deleted)
    for row in session.dirty:
        session.expire(row)


def mark_stale(session: Session, before_reload: BeforeReload | None = None) -> None:
    """Let the next query that finds one of a session's present objects read it afresh."""
    if keys := set(session.identity_map.keys()):
        _StaleRows(session, keys, before_reload)


def _innermost(session: Session) -> SessionTransaction | None:
    return session.get_nested_transaction() or session.get_transaction()


class _StaleRows:
    """Expires each stale object at the moment when the ORM looks it up in order to load it."""

    def __init__(self, session: Any, keys: set[Any], before_reload: BeforeReload | None) -> None:
        self._before_reload = before_reload
        self._session = ref(session)  # With a cycle, only the garbage collector could free the session.
        self._keys = keys
        self._may_load = True
        session.identity_map.get = partial(self._get, ref(session.identity_map))
        session._identity_lookup = self._look_up
        session._merge = partial(self._keep, "_merge")
        session.add = partial(self._keep, "add")

    def _get(self, reference: ref[Any], key: object, default: object = None) -> Any:
        identity_map: Any = reference()
        row = type(identity_map).get(identity_map, key, default)
        if self._may_load and key in self._keys:
            state: Any = None if row is default else sa.inspect(row)
            if state is None or not state.modified:
                self._keys.discard(key)
                if state is not None:
                    if self._before_reload is not None:
                        self._before_reload(state)
                    state._expire(state.dict, identity_map._modified)
        return row

    def _look_up(self, *arguments: object, **options: Any) -> Any:
        """Leave an object as it is if the ORM may not send a query, as when it maintains a backref."""
        from sqlalchemy.orm import PassiveFlag

        session: Any = self._session()
        self._may_load = bool(options.get("passive", PassiveFlag.SQL_OK) & PassiveFlag.SQL_OK)
        try:
            return type(session)._identity_lookup(session, *arguments, **options)
        finally:
            self._may_load = True

    def _keep(self, method: str, instance: object, *arguments: object, **options: object) -> Any:
        """Stop treating an object as stale if it is added or merged again, because its caller relies on its values."""
        session: Any = self._session()
        state: Any = sa.inspect(instance, raiseerr=False)
        if getattr(state, "session", None) is session:
            self._keys.discard(state.key)
        return getattr(type(session), method)(session, instance, *arguments, **options)
