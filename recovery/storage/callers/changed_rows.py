"""Lock the rows that a caller's session has changed, together with the keys of a send (clause 9.4).

A running task locks its rows first and its key last, and a request that sends before it flushes does the opposite. So
a send never waits for a row while it holds a key, or for a key while it holds a row that it has locked itself.

A flush would lock the rows too, but it would also reset the objects' history, and may fail for incomplete changes.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

import sqlalchemy as sa

from recovery.storage.backends.base import sqlstate

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

ROWS_MAX: Final = 1_000
"""The most rows in one statement. PostgreSQL cannot plan many more with a composite primary key."""
LOCK_NOT_AVAILABLE: Final = "55P03"
CANNOT_LOCK: Final = ("0A", "42")
"""The SQLSTATE classes for rows that can never be locked, as in some views, or with a role that may only delete."""
_locked: Final[WeakKeyDictionary[object, dict[int, object]]] = WeakKeyDictionary()
"""For each transaction of a session, the changed objects whose rows a send has locked, by their `id()`."""


class RowsLocked(Exception):
    """Raised if another transaction has locked one of the rows."""


class ChangedRows:
    """The rows that a session's next flush will update or delete, except those that an earlier send has locked."""

    def __init__(self, session: Session, connection: sa.Connection) -> None:
        self._connection = connection
        self._busy: sa.Select[Any] | None = None
        self._locked = _locked.setdefault(session.get_nested_transaction() or session.get_transaction(), {})
        dirty = (instance for instance in session.dirty if id(instance) not in self._locked)
        changed = [instance for instance in dirty if session.is_modified(instance, include_collections=False)]
        deleted = [instance for instance in session.deleted if id(instance) not in self._locked]
        self._instances = changed + deleted
        identities = defaultdict(list)
        for state in map(sa.inspect, changed):
            identities[state.mapper, _changes_unique_column(state)].append(state.identity)
        for state in map(sa.inspect, deleted):
            identities[state.mapper, True].append(state.identity)
        self._queries: list[tuple[sa.Select[Any], bool]] = []
        for (mapper, is_exclusive), keys in identities.items():
            rows = sa.select(*mapper.primary_key).select_from(mapper.persist_selectable).order_by(*mapper.primary_key)
            for start in range(0, len(keys), ROWS_MAX) if session.get_bind(mapper).engine is connection.engine else ():
                is_listed = sa.tuple_(*mapper.primary_key).in_(keys[start : start + ROWS_MAX])
                self._queries.append((rows.where(is_listed), is_exclusive))

    def lock(self) -> None:
        """Lock the rows without waiting. Raises RowsLocked, after which the savepoint must be rolled back."""
        # A savepoint of its own would not do: after its release, others wait until the whole transaction ends.
        for query, is_exclusive in list(self._queries):
            try:
                self._connection.execute(query.with_for_update(key_share=not is_exclusive, nowait=True)).all()
            except sa.exc.DBAPIError as error:
                if sqlstate(error) == LOCK_NOT_AVAILABLE:
                    self._busy = query.with_for_update(key_share=not is_exclusive)
                elif (sqlstate(error) or "").startswith(CANNOT_LOCK):
                    self._queries.remove((query, is_exclusive))
                else:
                    raise
                raise RowsLocked from None
        self._locked |= {id(instance): instance for instance in self._instances}

    def wait(self) -> None:
        """Wait for the rows that `lock` could not get, without keeping them locked."""
        if self._busy is not None:
            with self._connection.begin_nested() as savepoint:
                self._connection.execute(self._busy).all()
                savepoint.rollback()


def _changes_unique_column(state: Any) -> bool:
    """Return whether an UPDATE needs the same lock as a DELETE, which also conflicts with foreign keys to the row."""
    columns = _unique_columns(state.mapper)
    attributes = (attribute for attribute in state.mapper.column_attrs if not columns.isdisjoint(attribute.columns))
    return any(state.attrs[attribute.key].history.has_changes() for attribute in attributes)


def _unique_columns(mapper: Any) -> set[object]:
    tables = [table for table in mapper.tables if isinstance(table, sa.Table)]
    columns = [index.columns for table in tables for index in table.indexes if index.unique]
    columns += [each.columns for table in tables for each in table.constraints if isinstance(each, sa.UniqueConstraint)]
    return set().union(*columns)
