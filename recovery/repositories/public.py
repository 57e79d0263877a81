"""What the five public repositories have in common: each call works in a unit of its own."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, TypeAlias, TypeVar
from weakref import WeakKeyDictionary

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.repositories.unit import Unit
from recovery.storage.database import check_schema, stored_revision
from recovery.storage.group_commit import GroupCommit
from recovery.storage.sessions import Bind, current_savepoints, is_session
from recovery.storage.settings import Settings
from recovery.storage.transactions import Savepoints, Transactions, checked_backend

T = TypeVar("T")
R = TypeVar("R")
_Public = TypeVar("_Public", bound="PublicRepository")
BatchWork: TypeAlias = Callable[[Unit, Sequence[T]], Sequence[R]]
"""Does the same for each item, and returns their answers in order. It must be harmless to repeat."""
Groups: TypeAlias = dict[BatchWork[Any, Any], GroupCommit[Any, Any]]
_Call: TypeAlias = tuple["Units", BatchWork[T, R], T]
ROW_LOCK_SECONDS: Final = 0.1
"""How long calls that share a transaction wait for a row that one of them needs."""
_checked_locations: Final[WeakKeyDictionary[sa.Dialect, set[tuple[str, str]]]] = WeakKeyDictionary()


class Units:
    """Runs work in a transaction of the library, or in a savepoint of the caller. The options are the runner's."""

    def __init__(self, runner: Savepoints | Transactions, settings: Settings, groups: Groups | None = None) -> None:
        self.runner = runner
        self.settings = settings
        self._groups = groups

    def read(self, work: Callable[[Unit], R], *, by_index: bool = False) -> R:
        """Run work that only reads."""
        return self.runner.read(lambda connection: work(self._unit(connection)), by_index=by_index)

    def write(self, work: Callable[[Unit], R], **options: Any) -> R:
        """Run work. If it raises, all of it is undone."""
        return self.runner.write(lambda connection: work(self._unit(connection)), **options)

    def _unit(self, connection: sa.Connection) -> Unit:
        return Unit(connection, self.settings)

    def write_item(self, work: BatchWork[T, R], item: T, *, searches: bool = True) -> R:
        """Run work for one item. With `groups`, concurrent calls of the same work share a transaction.

        Unless the work `searches`, a caller's transaction saves the two statements that set up the planner.
        """
        if self._groups is None:
            return self.write(lambda unit: work(unit, [item]), by_index=searches)[0]
        if work not in self._groups:
            self._groups.setdefault(work, GroupCommit(_write_one, _write_many))
        group: GroupCommit[_Call[T, R], R] = self._groups[work]
        return group((self, work, item))


class _CheckedUnits(Units):
    """Checks the revision of the tables, once for each engine and search path.

    The check is a part of the work: on SQLite, a transaction that has read before it writes cannot wait for the lock.
    """

    runner: Savepoints

    def _unit(self, connection: sa.Connection) -> Unit:
        tables = self.settings.tables
        location = (tables.prefix, connection.schema_for_object(tables.version) or self.runner.caller.search_path)
        checked = _checked_locations.setdefault(connection.dialect, set())
        # If the tables are missing, the work fails, and the runner explains why.
        if location not in checked and stored_revision(connection, tables) is not None:
            check_schema(connection, tables)
            checked.add(location)
        return super()._unit(connection)


def _write_one(call: _Call[T, R]) -> R:
    units, work, item = call
    return units.runner.write(lambda connection: work(Unit(connection, units.settings), [item]), repeatable=True)[0]


def _write_many(calls: Sequence[_Call[T, R]]) -> Sequence[R]:
    """The settings of the calls differ only in their principal, which was used when the items were checked."""
    (units, work, _) = calls[0]
    items = [item for _, _, item in calls]
    return units.write(lambda unit: work(unit, items), repeatable=True, row_lock_seconds=ROW_LOCK_SECONDS)


class PublicRepository:
    """Works in your transaction, under the rules of `Queue.on`: each call has a savepoint, and none commits."""

    _queue_units: Units | None = None

    def __init__(self, connection: Bind, settings: Settings | None = None) -> None:
        """Use a Connection, Session or scoped_session. Each call joins its current transaction, or begins one.

        To share a queue's settings, pass `queue.settings`.
        """
        if not isinstance(settings, Settings | None):
            raise Misconfigured("settings must be a Settings, such as Settings(principal=...) or queue.settings.")
        self.connection = connection
        self.settings = Settings() if settings is None else settings
        if not is_session(connection):  # A session may not be usable yet, and would keep a connection.
            self.settings = self.settings.for_backend(checked_backend(connection))

    @property
    def _units(self) -> Units:
        if self._queue_units is not None:
            return self._queue_units
        savepoints = current_savepoints(self.connection, self.settings)
        return _CheckedUnits(savepoints, savepoints.settings)


def repository_in(units: Units, kind: type[_Public]) -> _Public:
    """Return a repository that has no connection of its own, and works in the units of a queue or a receiver."""
    repository = kind.__new__(kind)
    repository.settings = units.settings
    repository._queue_units = units
    return repository
