"""Sweep up after cancellations and crashes, delete what is old, and copy or replace a SQLite database."""

from __future__ import annotations

import math
import os
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from os import PathLike
from pathlib import Path
from typing import Any, Final, TypeVar

import sqlalchemy as sa

from recovery.errors import Busy, Misconfigured, SchemaMismatch, StatementFailed
from recovery.repositories import (
    CallerRepository,
    ClaimRepository,
    EndingRepository,
    KeyRepository,
    RetentionRepository,
    Unit,
    WorkerRepository,
)
from recovery.repositories.deleted_runs import DeletedRunRepository
from recovery.repositories.early_deletion import EarlyDeletionRepository, Position
from recovery.repositories.keys import IN_LINE_MS
from recovery.repositories.leases import OVERDUE_MAX
from recovery.repositories.public import Units
from recovery.repositories.tasks.cancellations import CALLERS_MAX, cancel_calls
from recovery.storage import backends
from recovery.storage.backends.sqlite import copies as sqlite_copies
from recovery.storage.migrate import log, migrate
from recovery.storage.schema import tables
from recovery.storage.settings import Settings, data_folder, make_data_folder, url_or_default
from recovery.storage.transactions import Transactions, Work

R = TypeVar("R")
REST: Final = 15.0
"""After each transaction, `purge` leaves the database to others for this many times as long."""
REST_WHEN_BEHIND: Final = 1.0
"""With less, SQLite's other writers get too little of its one lock, and tasks wait for seconds."""
REST_FOR_RECEIPTS: Final = 1.0
BEHIND_SECONDS: Final = 120.0
"""`purge` is behind while it deletes tasks that it could have deleted this long ago."""
T = TypeVar("T")


def purge(transactions: Transactions, settings: Settings, report: Callable[[int], object]) -> int:
    """Delete old tasks, receipts and workers. Return how many tasks were deleted."""
    deleted = purge_tasks(transactions, settings, report)
    purge_receipts_and_workers(transactions, settings)
    return deleted


def purge_briefly(transactions: Transactions, settings: Settings, seconds: float) -> bool:
    """Purge for about this long at most. Return False if that was not enough."""
    until = time.monotonic() + seconds
    purge_tasks(transactions, settings, lambda _: None, yields=True, until=until)
    purge_receipts_and_workers(transactions, settings, until=until)
    return time.monotonic() < until


def purge_tasks(
    transactions: Transactions,
    settings: Settings,
    report: Callable[[int], object],
    *,
    yields: bool = False,
    until: float = math.inf,
) -> int:
    """Delete old tasks, and return their number. If it `yields`, it stops when another process is doing the same.

    `until` is when to stop in any case, by the monotonic clock.
    """
    deleted = delete_early(transactions, settings, until=until)
    after: int | None = 0
    while after is not None and time.monotonic() < until:
        purged, seconds = _timed(transactions, settings, RetentionRepository.delete_after, after)
        deleted += purged.deleted
        report(deleted)
        after = None if yields and purged.has_rival else purged.after
        if after is not None:
            time.sleep(seconds * (REST_WHEN_BEHIND if purged.late_seconds > BEHIND_SECONDS else REST))
    return deleted


def delete_early(transactions: Transactions, settings: Settings, *, until: float = math.inf) -> int:
    """Delete the tasks whose `keep` has ended, and return their number. If none is due, this only reads."""
    if not Units(transactions, settings).read(lambda unit: EarlyDeletionRepository(unit).has_due()):
        return 0
    deleted = 0
    after: Position | None = Position()
    while after is not None and time.monotonic() < until:
        (count, after), seconds = _timed(transactions, settings, RetentionRepository.delete_early, after)
        deleted += count
        if after is not None:
            time.sleep(seconds * REST_WHEN_BEHIND)
    if deleted:
        Units(transactions, settings).write(lambda unit: DeletedRunRepository(unit).forget_old())
    return deleted


def purge_receipts_and_workers(transactions: Transactions, settings: Settings, *, until: float = math.inf) -> None:
    """Delete old receipts, which reads all of them, and forget old workers."""
    last: str | None = ""
    while last is not None and time.monotonic() < until:
        last, seconds = _timed(transactions, settings, RetentionRepository.delete_receipts_after, last)
        if last is not None:
            time.sleep(seconds * REST_FOR_RECEIPTS)
    transactions.write(lambda connection: WorkerRepository(Unit(connection, settings)).forget_old())


def _timed(
    transactions: Transactions, settings: Settings, method: Callable[[RetentionRepository, Any], R], after: Any
) -> tuple[R, float]:
    """Run a method in a transaction. Return its answer, and for how many seconds others may have waited for it."""
    began_at = time.monotonic()
    answer = transactions.write(lambda connection: method(RetentionRepository(Unit(connection, settings)), after))
    return answer, time.monotonic() - began_at if settings.clock is None else 0.0


def restored(connection: sa.Connection, settings: Settings) -> None:
    """Make every claim from before the restore invalid."""
    RetentionRepository(Unit(connection, settings)).end_claims()


def backup(engine: sa.Engine, file: str | PathLike[str]) -> None:
    """Write a copy of a SQLite database to a new file."""
    if engine.dialect.name != "sqlite":
        raise Misconfigured("Only a SQLite database can be backed up this way. For PostgreSQL, use pg_dump.")
    _translated(engine, lambda: sqlite_copies.write_copy(engine, Path(file)))


def backup_any_release(url: str, file: str | PathLike[str], table_prefix: str) -> None:
    """The same without a `Queue`, which cannot be opened before the upgrade that the backup is for."""
    engine = backends.open_engine(url)
    try:
        if not _has_tables(engine, table_prefix):
            raise SchemaMismatch("This database has no recovery tables. Check --url and --table-prefix.")
        backup(engine, file)
    finally:
        engine.dispose()


def _has_tables(engine: sa.Engine, table_prefix: str) -> bool:
    return bool(_translated(engine, lambda: sa.inspect(engine).has_table(tables(table_prefix).version.name)))


def restore(
    url: str | sa.URL | None,
    file: str | PathLike[str],
    *,
    table_prefix: str = "",
    report: Callable[[str], object] = log.info,
) -> None:
    """Replace a SQLite database by a copy that `Queue.backup` has made.

    Running tasks can then be claimed again, and every claim from before is invalid for ever. Without a URL, this is the
    database that `Queue.open()` uses. Raises Busy while any process has the database open. The copy of an earlier
    release is upgraded, with progress to `report`.
    """
    target = backends.parse_url(url_or_default(url))
    if target.get_backend_name() != "sqlite":
        raise Misconfigured("Only a SQLite database can be restored this way. For PostgreSQL, see: recovery restored")
    if not Path(file).is_file():
        raise Misconfigured("There is no such file to restore.")
    path = Path(target.database or "").absolute()
    if path.parent == data_folder():
        make_data_folder()
    if not os.access(path.parent, os.W_OK | os.X_OK):
        raise Misconfigured(f"The folder {path.parent} does not exist, or cannot be written to.")
    with tempfile.TemporaryDirectory(prefix=".recovery-", dir=path.parent) as folder:
        # Everything is prepared in a copy of the copy, so that the database changes at once or not at all.
        prepared = target.set(database=str(Path(folder) / "prepared.db"), query={})
        sqlite_copies.copy_file(target, Path(file), Path(folder) / "prepared.db")
        _prepare(prepared, table_prefix, report)
        sqlite_copies.replace(target, Path(folder) / "prepared.db", path)


def _prepare(url: sa.URL, table_prefix: str, report: Callable[[str], object]) -> None:
    """Upgrade a copy to this release, and end all claims in it."""
    engine = backends.open_engine(url)
    try:
        has_tables = _has_tables(engine, table_prefix)
    finally:
        engine.dispose()
    if not has_tables:
        raise Misconfigured("The file has no recovery tables. Choose a file written by recovery backup.")
    migrate(url, table_prefix=table_prefix, report=report)
    engine = backends.open_engine(url)
    try:
        settings = Settings(table_prefix=table_prefix)
        Transactions(engine, settings.busy_seconds).write(lambda connection: restored(connection, settings))
    finally:
        engine.dispose()


def _translated(engine: sa.Engine, work: Callable[[], Any]) -> Any:
    """Raise errors of the database as errors of the contract."""
    try:
        return work()
    except Exception as error:
        if not backends.is_database_error(error):
            raise
        raise backends.translate(backends.backend_of(engine), error, "work") from error


def sweep(transactions: Transactions, settings: Settings) -> None:
    """Cancel open calls whose caller has ended, wake suspended tasks that have no open call, and pass on keys."""

    def callers(connection: sa.Connection) -> CallerRepository:
        return CallerRepository(Unit(connection, settings))

    def in_batches(find: Work[Sequence[T]], mend: Callable[[Sequence[T], sa.Connection], None]) -> None:
        overlooked = transactions.read(find, by_index=True)
        for first in range(0, len(overlooked), CALLERS_MAX):
            transactions.write(partial(mend, overlooked[first : first + CALLERS_MAX]), repeatable=True)

    ended = transactions.read(lambda connection: callers(connection).ended_with_open_calls(), by_index=True)
    cancel_calls(Units(transactions, settings), ended, None)
    in_batches(
        lambda connection: callers(connection).suspended_without_calls(),
        lambda numbers, connection: callers(connection).wake(numbers),
    )
    in_batches(
        lambda connection: KeyRepository(Unit(connection, settings)).abandoned(),
        lambda names, connection: EndingRepository(Unit(connection, settings)).pass_keys(names),
    )


def expire_late_holders(transactions: Transactions, settings: Settings) -> None:
    """End the late tasks that claims have passed over, by waiting in line with the senders of their keys.

    An expired lease is left to claims, because its worker may be about to resume the task after an outage.
    """
    units = Units(transactions, settings)

    def end(task_id: str, unit: Unit) -> None:
        ClaimRepository(unit).update_if_overdue(task_id)

    with suppress(Busy, StatementFailed):  # One long transaction may have locked them all. Claims also try them.
        for task_id in units.read(lambda unit: KeyRepository(unit).late_holders(OVERDUE_MAX), by_index=True):
            units.write(partial(end, task_id), repeatable=True, row_lock_seconds=IN_LINE_MS / 1000)
