"""Keeps a process from storing anything through a queue, while `recovery doctor` runs new code (clause 11.27).

Every write passes `Transactions.write`, `Savepoints.write` or, over HTTP, `RemoteService.call`. Each of them asks here.
A write really runs, so that it returns or raises what it would in a worker, and is then rolled back.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, ClassVar, Final, NoReturn, TypeAlias, TypeVar, cast
from weakref import WeakSet

import sqlalchemy as sa

from recovery.errors import NotFound, WrongState
from recovery.model.exchange import Exchanged
from recovery.model.messages import Ack, Claim, Delivery
from recovery.storage.backends.base import is_autocommit
from recovery.storage.callers.write_patterns import CHANGES_ROWS

R = TypeVar("R")
_Work: TypeAlias = Callable[[sa.Connection], R]
COMMITS: Final = "writes to the queue and then commits changes of its own"
CLAIMS: Final = "claims a task or a reply"
USES_SERVICE: Final = "writes to the queue through a service"
REPEATS: Final = "keeps writing to the queue"
START_REMEDY: Final = "Move that code into a task function, or into a command of its own."
"""For code that is stopped during the import, or in an `on_start` hook."""
WRITES_MAX: Final = 1_000
"""How many writes other than sends are withheld. A loop that writes until nothing is left would never end."""
INHERITED_VARIABLE: Final = "_RECOVERY_DRY_RUN"
"""Passes the dry run on to the processes that the code starts."""
_writing_transactions: Final[WeakSet[sa.RootTransaction]] = WeakSet()


class CannotWithhold(BaseException):
    """Stops code that must not go on without its write. `except Exception` does not catch it."""


class _Undo(Exception):
    """Rolls a write back, and carries its result."""

    def __init__(self, result: object) -> None:
        self.result = result


class DryRun:
    """Withholds the writes of one replay, or of the hooks around all of them. Any thread may write."""

    active: ClassVar[DryRun | None] = None
    """It holds for the whole process, because hooks and plain threads have no context."""

    def __init__(self, stop_replay: Callable[[str], object] | None = None) -> None:
        self._stop_replay = stop_replay
        self._write_count = 0
        self._has_joined_write = False
        self.new_task_ids: set[str] = set()
        """The tasks that the withheld writes would have added."""
        self.stop_reason: str | None = None
        """What the code has done that could not be withheld."""
        self.may_have_missed_write = False
        """Whether the code has looked into the queue after a withheld write, and so may have been misled."""

    def withhold_commit(self, connection: sa.Connection) -> None:
        """Stop a commit of the application's changes after a withheld write, because they may note it as done."""
        is_replay = self._stop_replay is not None  # Each start of an application repeats its schedules and limits.
        if self.new_task_ids or self._has_joined_write or (is_replay and self._write_count):
            connection.invalidate()  # Not even a `finally` block may commit these rows.
            self.stop(COMMITS)

    def withhold(self, write: Callable[[_Work[R]], R], work: _Work[R]) -> R:
        """Run a function through `write`, which has a transaction of its own, and roll that back."""
        result = self._undone(write, work)
        if any(map(_is_claimed, _items_of(result))):  # The caller would do work that a worker then does again.
            self.stop(CLAIMS)
        if isinstance(result, list):
            return cast("R", [self._acknowledged(item) for item in result])
        return cast("R", self._acknowledged(result))

    def withhold_joined(self, write: Callable[[_Work[R]], R], work: _Work[R], connection: sa.Connection) -> R:
        """Like `withhold`, but `write` joins the caller's transaction, and rolls back to a savepoint."""
        transaction = connection.get_transaction()
        has_own_changes = transaction in _writing_transactions
        count_before = self._write_count
        try:
            return self.withhold(write, work)
        finally:
            self._has_joined_write |= self._write_count > count_before
            if transaction is not None and not has_own_changes:
                _writing_transactions.discard(transaction)

    def stop(self, reason: str) -> NoReturn:
        """Stop the code that is writing."""
        self.stop_reason = self.stop_reason or reason
        if self._stop_replay is not None:
            self._stop_replay(reason)
        raise CannotWithhold(f"recovery doctor has stopped this code, because it {reason}.")

    def notice_read(self) -> None:
        """Record that the code is reading from a queue."""
        if self.new_task_ids or self._write_count:
            self.may_have_missed_write = True

    @contextmanager
    def reading_for_replay(self) -> Iterator[None]:
        """Mark the reads inside a `with` block as the replay's own, which cannot mislead the handler."""
        before = self.may_have_missed_write
        try:
            yield
        finally:
            self.may_have_missed_write = before

    def _undone(self, write: Callable[[_Work[R]], R], work: _Work[R]) -> R:
        def work_and_undo(connection: sa.Connection) -> NoReturn:
            raise _Undo(work(connection))

        try:
            write(work_and_undo)
        except _Undo as undo:
            result = undo.result
        except (NotFound, WrongState):
            self.notice_read()
            raise
        if not all(isinstance(item, Ack) or _has_no_effect(item) for item in _items_of(result)):
            self._write_count += 1
            if self._write_count > WRITES_MAX:
                self.stop(REPEATS)
        return cast("R", result)

    def _acknowledged(self, item: object) -> object:
        """Call a new message a duplicate, so that its sender does not do what only the first sender may."""
        if not isinstance(item, Ack) or item.duplicate:
            return item
        self.new_task_ids.add(item.task_id)
        return replace(item, duplicate=True)


def activate(dry_run: DryRun | None) -> None:
    """Withhold all writes from now on, or none."""
    DryRun.active = dry_run
    listeners: dict[str, Callable[..., None]] = {
        "before_cursor_execute": _before_statement,
        "after_cursor_execute": _notice_statement,
        "commit": _before_commit,
    }
    for name, listener in listeners.items():
        is_listening = sa.event.contains(sa.Engine, name, listener)
        if dry_run is not None and not is_listening:
            sa.event.listen(sa.Engine, name, listener)
        elif dry_run is None and is_listening:
            sa.event.remove(sa.Engine, name, listener)


@contextmanager
def activated(dry_run: DryRun | None) -> Iterator[None]:
    """Withhold all writes inside a `with` block, or none."""
    outer = DryRun.active
    activate(dry_run)
    try:
        yield
    finally:
        activate(outer)


def withhold_until_exit() -> None:
    """Withhold all further writes of this process, also in its exit handlers, and of the processes that it starts."""
    os.environ[INHERITED_VARIABLE] = "1"
    activate(DryRun())


def _before_statement(connection: sa.Connection, _cursor: object, statement: str, *_: object) -> None:
    if DryRun.active is not None and CHANGES_ROWS.match(statement) and is_autocommit(connection):
        DryRun.active.withhold_commit(connection)


def _notice_statement(connection: sa.Connection, cursor: Any, statement: str, *_: object) -> None:
    has_rows = cursor.rowcount != 0 or cursor.description is not None  # With RETURNING, SQLite counts them later.
    if has_rows and CHANGES_ROWS.match(statement) and (transaction := connection.get_transaction()) is not None:
        _writing_transactions.add(transaction)


def _before_commit(connection: sa.Connection) -> None:
    if DryRun.active is not None and connection.get_transaction() in _writing_transactions:
        DryRun.active.withhold_commit(connection)


def _items_of(result: object) -> list[Any]:
    return list(result) if isinstance(result, list | tuple) else [result]


def _has_no_effect(item: object) -> bool:
    return item is False or (isinstance(item, Ack) and item.duplicate)


def _is_claimed(item: object) -> bool:
    return isinstance(item, Claim | Delivery) or (isinstance(item, Exchanged) and bool(item.claims))


if INHERITED_VARIABLE in os.environ:
    withhold_until_exit()
