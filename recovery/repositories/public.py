"""What the five public repositories have in common: each call works in a unit of its own."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeAlias, TypeVar

from recovery.errors import Misconfigured
from recovery.repositories.unit import Unit
from recovery.storage.sessions import Bind, current_savepoints, is_session
from recovery.storage.settings import Settings
from recovery.storage.transactions import Savepoints, Transactions

T = TypeVar("T")
R = TypeVar("R")
_Public = TypeVar("_Public", bound="PublicRepository")
BatchWork: TypeAlias = Callable[[Unit, Sequence[T]], Sequence[R]]
"""Does the same for each item, and returns their answers in order. It must be harmless to repeat."""
WriteTogether: TypeAlias = Callable[[BatchWork[Any, R], Any], R]
"""Runs work for an item in one transaction with the items of other threads that pass the same function."""


class Units:
    """Runs work in a new unit, which the runner makes a savepoint of the caller or a transaction of the library."""

    def __init__(
        self, runner: Savepoints | Transactions, settings: Settings, together: WriteTogether[Any] | None = None
    ) -> None:
        self._runner = runner
        self.settings = settings
        self._together = together

    def read(self, work: Callable[[Unit], R], *, by_index: bool = False) -> R:
        """Run work that only reads. The option is that of `Transactions.read`."""
        return self._runner.read(lambda connection: work(Unit(connection, self.settings)), by_index=by_index)

    def write(
        self,
        work: Callable[[Unit], R],
        *,
        repeatable: bool = False,
        by_index: bool = True,
        row_lock_seconds: float | None = None,
    ) -> R:
        """Run work. If it raises, nothing of it stays. The options are those of `Transactions.write`."""
        return self._runner.write(
            lambda connection: work(Unit(connection, self.settings)),
            repeatable=repeatable,
            by_index=by_index,
            row_lock_seconds=row_lock_seconds,
        )

    def write_item(self, work: BatchWork[T, R], item: T, *, searches: bool = True) -> R:
        """Run work for one item. A queue may add the items of other threads.

        Unless the work `searches`, a caller's transaction saves the two statements that set up the planner.
        """
        together: WriteTogether[R] | None = self._together
        if together is not None:
            return together(work, item)
        return self.write(lambda unit: work(unit, [item]), by_index=searches)[0]


class PublicRepository:
    """Works in your transaction, under the rules of `Queue.on`: each call has a savepoint, and none commits."""

    _queue_units: Units | None = None
    _savepoints: Savepoints | None = None

    def __init__(self, connection: Bind, settings: Settings | None = None) -> None:
        """Use a Connection, Session or scoped_session. Each call joins its current transaction, or begins one.

        To share a queue's settings, pass `queue.settings`.
        """
        if not isinstance(settings, Settings | None):
            raise Misconfigured("settings must be a Settings, such as Settings(principal=...) or queue.settings.")
        self.connection = connection
        self.settings = Settings() if settings is None else settings
        if not is_session(connection):  # A session may not be usable yet, and would keep a connection.
            self.settings = self._units.settings

    @property
    def _units(self) -> Units:
        if self._queue_units is not None:
            return self._queue_units
        self._savepoints = savepoints = current_savepoints(self.connection, self.settings, self._savepoints)
        return Units(savepoints, savepoints.settings)


def repository_in(units: Units, kind: type[_Public]) -> _Public:
    """Return a repository that has no connection of its own, and works in the units of a queue or a receiver."""
    repository = kind.__new__(kind)
    repository.settings, repository._queue_units = units.settings, units
    return repository
