"""Keeps `order.points += 10` in a task's session from overwriting what another transaction has committed meanwhile.

Before the ORM replaces a number, a JSON value or an array that it has loaded, the row is locked and read again. If the
value has changed, the function is rolled back. It then runs again, and locks its rows before it reads them. See clause
4.49.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary, WeakSet

import sqlalchemy as sa

from recovery import handlers
from recovery.app.session_sends import TaskSession
from recovery.errors import RecoveryError
from recovery.repositories.sql.messages.noted_messages import next_moment
from recovery.storage.log import warn_once

if TYPE_CHECKING:
    from sqlalchemy.orm import InstanceState, Mapper

REMEDY: Final = (
    "To add to a number, write row.{name} = {kind}.{name} + 1. To overwrite a value on purpose, also one from your "
    "own second session, use update(). Otherwise, call session.refresh(row, with_for_update=True) before the change"
)
OVERWRITE: Final = (
    "another transaction changed {kind}.{name} after the function had read it, so nothing was committed. " + REMEDY
)
RUNS_AGAIN: Final = (
    "{function!r} is running again, because another transaction changed {kind}.{name} after it had read it. Whatever "
    f"else the function does is repeated too. {REMEDY}."
)
RERUN_SECONDS_MAX: Final = 1.0
"""A function that has taken longer is not run again in the same attempt, because it would hold its locks that long."""
RUNS_MAX: Final = 10
"""Only a function that changes other rows in each run gets this far."""
KEYS_MAX: Final = 30_000
COMPOSITE_KEYS_MAX: Final = 2_000
"""How many rows one statement can name. The drivers limit the parameters, and PostgreSQL its nesting of tuples."""
NUMBERS: Final = (sa.Integer, sa.Numeric, sa.Float)
CONTAINERS: Final = (sa.JSON, sa.ARRAY)

Key = tuple[Any, ...]
Values = dict[sa.Column[Any], object]
_columns: Final[WeakKeyDictionary[Mapper[Any], dict[str, sa.Column[Any]]]] = WeakKeyDictionary()


@dataclass
class _Rows:
    """Rows of one table, by primary key."""

    mapper: Mapper[Any]
    keys: set[Key] = field(default_factory=set)


class Overwrites:
    """Checks the flushes of one run of a function. `earlier` is the run before, in the same attempt."""

    def __init__(self, sends: TaskSession, earlier: Overwrites | None, may_run_twice: Callable[[], bool]) -> None:
        self._sends = sends
        self._may_run_twice = may_run_twice
        self._run_count: int = 1 if earlier is None else earlier._run_count + 1
        self._updated: dict[sa.FromClause, _Rows] = {} if earlier is None else earlier._updated
        """The rows that this run and the earlier ones have set out to update, with the tables in that order."""
        self._other_writes: set[str] = set()
        # A function that changes the same table on another connection might wait for its own lock.
        self._is_last_run: bool = earlier is not None and any(map(self._names_updated_table, earlier._other_writes))
        self.must_lock = earlier is not None and not self._is_last_run
        if earlier is not None:
            warn_once(RUNS_AGAIN.format(function=sends.name, **earlier._contested))
        self._began_at = time.monotonic()
        self._waited_seconds = 0.0
        self.flushing: list[InstanceState[Any]] = []
        """The objects whose UPDATE the ORM is about to send."""
        self._inserted: WeakSet[InstanceState[Any]] = WeakSet()
        self._loaded_in_rerun: WeakSet[InstanceState[Any]] = WeakSet()
        """The objects that the session has loaded itself since it locked the rows of the earlier runs."""
        self._containers: WeakKeyDictionary[InstanceState[Any], Values] = WeakKeyDictionary()
        """A hash of each JSON value and array as it was loaded, because the function can change those in place."""
        self._safe: dict[tuple[sa.FromClause, Key, str | None], int] = {}
        """When each attribute was locked and found unchanged. The name is None for a row that was locked unread."""
        self.conflict: handlers.Failed | None = None
        self._contested: dict[str, str] = {}
        """The names of the class and the attribute that have had the conflict."""
        self._was_quick = False

    def needs_rerun(self) -> bool:
        """Return whether the run has had a conflict, and the function is to run again at once."""
        return self.conflict is not None and self._was_quick and self._may_rerun()

    def notice_wait(self, seconds: float) -> None:
        """Record a wait for SQLite's write lock, which does not count as the function's time."""
        self._waited_seconds += seconds

    @contextmanager
    def _waiting(self) -> Iterator[None]:
        """Do not count the time of this block as the function's."""
        waited_seconds = self._waited_seconds
        began_at = time.monotonic()
        yield
        self._waited_seconds = waited_seconds + time.monotonic() - began_at

    def notice_load(self, state: InstanceState[Any], names: Collection[str] | None = None) -> None:
        """Record that the ORM has loaded an object, or these of its attributes."""
        if names is None and (state.mapper.persist_selectable, _key(state), None) in self._safe:
            self._loaded_in_rerun.add(state)
        for name, column in _checked_columns(state.mapper).items():
            if _is_container(column) and name in state.dict and (names is None or name in names):
                self._containers.setdefault(state, {})[column] = _comparable(column, state.dict[name])

    def notice_other_write(self, statement: str) -> None:
        """Record a statement by which the function changes rows on another connection."""
        if self._is_quick():  # Otherwise there is no rerun.
            self._other_writes.add(statement)

    def notice_insert(self, state: InstanceState[Any]) -> None:
        """Record that a row is new, so that no other transaction can change it."""
        self._inserted.add(state)

    def notice_update(self, state: InstanceState[Any]) -> None:
        """Record that the ORM is about to update a row."""
        if state not in self._inserted:
            self.flushing.append(state)

    def roll_back(self, savepoint: int = 0) -> None:
        """Record that the locks which were taken since a savepoint's moment, or all, are gone."""
        self._safe = {value: moment for value, moment in self._safe.items() if moment < savepoint}

    def lock_before(self, connection: sa.Connection, statement: str) -> None:
        """In a rerun, lock the rows of the earlier runs before the first statement that uses one of their tables."""
        # Any earlier, the function might not yet have chosen its tenant's search path or role.
        if not self._names_updated_table(statement):
            return
        self.must_lock = False
        for table, rows in self._updated.items():
            with self._waiting():
                _read(connection, rows, (), lock={"key_share": True})
            self._safe |= dict.fromkeys(((table, key, None) for key in rows.keys), next_moment())

    def check_flush(self, connection: sa.Connection, *, has_written: bool) -> None:
        """Before a flush writes to a table, raise Failed if it would overwrite another transaction's change."""
        by_table: dict[sa.FromClause, list[InstanceState[Any]]] = {}
        for state in self.flushing:
            by_table.setdefault(state.mapper.persist_selectable, []).append(state)
        self._add_to_updated(self.flushing)
        self.flushing = []
        for states in by_table.values():
            if loaded := {state: values for state in states if (values := self._values_to_check(state))}:
                # Lock all rows that the flush updates, and so keep to its order.
                rows = _Rows(states[0].mapper, {_key(state) for state in states if _is_modified(state)})
                self._check(connection, rows, loaded, has_written=has_written)

    def _check(
        self, connection: sa.Connection, rows: _Rows, loaded: dict[InstanceState[Any], Values], *, has_written: bool
    ) -> None:
        columns = list(dict.fromkeys(column for values in loaded.values() for column in values))
        # Waiting for one row while holding another can deadlock. A rerun takes all of its locks in one order instead.
        gives_way = (has_written or bool(self._safe)) and self._is_quick() and self._may_rerun()
        with self._waiting():
            current = _read(connection, rows, columns, lock={"key_share": True, "skip_locked": gives_way})
        if gives_way and len(current) < len(rows.keys):
            state, values = next(iter(loaded.items()))
            self._fail(state, next(iter(values)), was_quick=True)
        changed = _changed(loaded, current)
        if changed and has_written:  # The function's own SQL or a trigger may have changed them.
            changed = self._changed_by_others(connection, rows.mapper, changed, columns)
        for state, values in changed.items():
            self._fail(state, next(iter(values)), was_quick=self._is_quick())
        moment = next_moment()
        for state, values in loaded.items():
            table = state.mapper.persist_selectable
            self._safe |= {(table, _key(state), _name(state, column)): moment for column in values}

    def _changed_by_others(
        self,
        connection: sa.Connection,
        mapper: Mapper[Any],
        loaded: dict[InstanceState[Any], Values],
        columns: list[sa.Column[Any]],
    ) -> dict[InstanceState[Any], Values]:
        """Compare loaded values with the committed ones, which only another connection can see."""
        schemas = connection.get_execution_options().get("schema_translate_map")

        def read(other: sa.Connection) -> dict[Key, Values]:
            return _read(other, _Rows(mapper, set(map(_key, loaded))), columns, schema_translate_map=schemas)

        try:
            with self._waiting():
                committed = self._sends.outside_loop(lambda: self._sends.transactions.read(read))
        except RecoveryError:  # The queue's role or search path may not reach the table.
            return loaded
        # For the same reason, a row that is missing there proves nothing.
        return _changed(loaded, committed) | {state: loaded[state] for state in loaded if _key(state) not in committed}

    def _fail(self, state: InstanceState[Any], column: sa.Column[Any], *, was_quick: bool) -> None:
        if state.session is not None:  # The rest of this flush.
            self._add_to_updated(sorted(map(sa.inspect, state.session.dirty), key=lambda each: each.class_.__name__))
        self._was_quick = was_quick
        self._contested = {"kind": state.class_.__name__, "name": _name(state, column)}
        self.conflict = handlers.Failed(OVERWRITE.format(**self._contested))
        self.conflict.may_pause = False
        raise self.conflict

    def _add_to_updated(self, states: Iterable[InstanceState[Any]]) -> None:
        for state in states:
            if state.session is not None and state.session.get_bind(state.mapper).engine is self._sends.guard.engine:
                self._updated.setdefault(state.mapper.persist_selectable, _Rows(state.mapper)).keys.add(_key(state))

    def _values_to_check(self, state: InstanceState[Any]) -> Values:
        """Return the loaded values that an object is about to replace with values from Python."""
        table = state.mapper.persist_selectable
        key = _key(state)
        if (table, key, None) in self._safe and state in self._loaded_in_rerun:
            return {}
        containers = self._containers.get(state, {})
        values: Values = {}
        for name, column in _checked_columns(state.mapper).items():
            history = state.attrs[name].history
            if not history.added or _is_sql(history.added[0]) or (table, key, name) in self._safe:
                continue
            if column in containers:
                values[column] = containers[column]
            elif history.deleted:
                values[column] = _comparable(column, history.deleted[0])
        return values

    def _names_updated_table(self, statement: str) -> bool:
        tables = (table for rows in self._updated.values() for table in rows.mapper.tables)
        return any(re.search(rf"(?<!\w){re.escape(table.name)}(?!\w)", statement) for table in tables)

    def _is_quick(self) -> bool:
        return time.monotonic() - self._began_at - self._waited_seconds <= RERUN_SECONDS_MAX

    def _may_rerun(self) -> bool:
        has_runs_left = self._run_count < RUNS_MAX and not self._is_last_run
        return has_runs_left and not self._sends.has_sent_apart and self._may_run_twice()


def _checked_columns(mapper: Mapper[Any]) -> dict[str, sa.Column[Any]]:
    """Return, by attribute, the columns whose new value is often computed from the old one."""
    if (columns := _columns.get(mapper)) is None:
        attributes = mapper.column_attrs if mapper.version_id_col is None else ()  # The ORM checks a version itself.
        columns = _columns[mapper] = {
            attribute.key: column
            for attribute in attributes
            if isinstance(column := attribute.columns[0], sa.Column)
            and isinstance(_plain_type(column), NUMBERS + CONTAINERS)
            and not (column.primary_key or column.foreign_keys)
        }
    return columns


def _plain_type(column: sa.Column[Any]) -> object:
    kind: object = column.type
    while isinstance(kind, sa.TypeDecorator):
        kind = kind.impl_instance
    return kind


def _is_container(column: sa.Column[Any]) -> bool:
    return isinstance(_plain_type(column), CONTAINERS)


def _comparable(column: sa.Column[Any], value: object) -> object:
    """Return a form of a value that no later change alters, and that equals that of the same value, read again."""
    if _is_container(column):
        return hash(json.dumps(value, skipkeys=True, default=_content))
    return value if value == value else "NaN"


def _content(value: object) -> object:
    """Describe an object that a column's type has made from JSON, without its address."""
    return getattr(value, "__dict__", None) if type(value).__repr__ is object.__repr__ else repr(value)


def _key(state: InstanceState[Any]) -> Key:
    return state.identity or ()


def _name(state: InstanceState[Any], column: sa.Column[Any]) -> str:
    return state.mapper.get_property_by_column(column).key


def _is_sql(value: object) -> bool:
    return isinstance(value, sa.ClauseElement) or hasattr(type(value), "__clause_element__")


def _is_modified(state: InstanceState[Any]) -> bool:
    return state.session is not None and state.session.is_modified(state.obj(), include_collections=False)


def _changed(loaded: dict[InstanceState[Any], Values], rows: dict[Key, Values]) -> dict[InstanceState[Any], Values]:
    """Return those of the loaded values that differ in these rows. The ORM itself notices a deleted row."""
    changed: dict[InstanceState[Any], Values] = {}
    for state, values in loaded.items():
        for column, value in values.items() if _key(state) in rows else ():
            if rows[_key(state)][column] != value:
                changed.setdefault(state, {})[column] = value
    return changed


def _read(
    connection: sa.Connection,
    rows: _Rows,
    columns: Collection[sa.Column[Any]],
    *,
    lock: dict[str, Any] | None = None,
    schema_translate_map: Any = None,
) -> dict[Key, Values]:
    """Read columns of these rows, in the order of their keys. `lock` has the arguments of `with_for_update`."""
    key_columns = rows.mapper.primary_key
    width = len(key_columns)
    query = sa.select(*key_columns, *columns).select_from(rows.mapper.persist_selectable).order_by(*key_columns)
    if lock is not None:
        query = query.with_for_update(**lock)
    if schema_translate_map is not None:
        query = query.execution_options(schema_translate_map=schema_translate_map)
    keys = list(rows.keys)
    size = KEYS_MAX if width == 1 else COMPOSITE_KEYS_MAX
    values: dict[Key, Values] = {}
    for start in range(0, len(keys), size):
        part = keys[start : start + size]
        is_wanted = key_columns[0].in_([key[0] for key in part]) if width == 1 else sa.tuple_(*key_columns).in_(part)
        for row in connection.execute(query.where(is_wanted)):
            pairs = zip(columns, row[width:], strict=True)
            values[tuple(row[:width])] = {column: _comparable(column, value) for column, value in pairs}
    return values
