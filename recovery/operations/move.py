"""Move a queue to another database, in an order that never leaves two copies that accept work (clause 9.26).

The target is marked as unfinished, and the source is closed with a random id. One transaction then gives the target all
rows and that id, and removes its mark. So after a crash, the two databases show how far the move has come, and running
it again finishes it.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import chain
from typing import Final

import sqlalchemy as sa

from recovery.errors import Busy, CommitUnknown, Misconfigured, RecoveryError, SchemaMismatch, StatementFailed
from recovery.model import states
from recovery.model.excerpts import BATCH_BYTES_MAX
from recovery.operations.doctor import missing_indexes
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.tasks.workers import WorkerSql
from recovery.repositories.sql.unit import Unit
from recovery.storage.clock import NOW
from recovery.storage.database import check_schema, stored_revision
from recovery.storage.log import logger
from recovery.storage.migrate import create_for_move
from recovery.storage.moves import marks, streams
from recovery.storage.moves.marks import Departure, Marks
from recovery.storage.moves.queue_tables import QueueTables
from recovery.storage.schema import VERSION, in_state, is_running
from recovery.storage.settings import Settings, url_or_default
from recovery.storage.urls import database_of

Report = Callable[[str], object]
CHUNK_ROWS: Final = 2_000
"""How many rows are sent before waiting for the target. Without the wait, the driver would buffer all of them."""
REPORT_SECONDS: Final = 1.0
IS_OWNER: Final = sa.text("SELECT pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = to_regclass(:version)")


@dataclass(frozen=True, slots=True)
class Moved:
    """The outcome of `move`.

    `rows` has the number of rows that were copied from each table, by its name without a prefix. `was_done` is true if
    an earlier call had already copied them.
    """

    rows: Mapping[str, int]
    was_done: bool


def move(
    source: str | sa.URL | None,
    target: str | sa.URL,
    *,
    schema: str | None = None,
    table_prefix: str = "",
    to_schema: str | None = None,
    to_table_prefix: str | None = None,
    report: Report = logger.info,
) -> Moved:
    """Move the whole queue to another database or schema, and close the source for writing. Your own tables stay.

    Stop all workers first. `schema` and `table_prefix` describe the source, and are the defaults for the target.
    `report` is called with progress messages. After a crash or an error, call this again to finish the move.

    Raises Busy if a worker is alive or a lease is running, and Misconfigured if the target cannot be used.
    """
    settings = Settings(schema=schema, table_prefix=table_prefix)
    to_settings = target_settings(settings, to_schema, to_table_prefix)
    with (
        closing(QueueTables(url_or_default(source), settings)) as old,
        closing(QueueTables(target, to_settings)) as new,
    ):
        return _Move(old, new, report).run()


def target_settings(source: Settings, schema: str | None, table_prefix: str | None) -> Settings:
    """Return the target's settings, in which None stands for the source's value."""
    return Settings(
        schema=source.schema if schema is None else schema,
        table_prefix=source.table_prefix if table_prefix is None else table_prefix,
    )


def departure_of(url: str | sa.URL, table_prefix: str) -> Departure | None:
    """Return the move that has closed the tables at a URL, or None if there is none or they cannot be read."""
    with suppress(RecoveryError), closing(QueueTables(url, Settings(table_prefix=table_prefix))) as place:
        return place.marks().departure
    return None


class _Move:
    def __init__(self, source: QueueTables, target: QueueTables, report: Report) -> None:
        self.source = source
        self.target = target
        self.report = report
        self._report_at = 0.0

    def run(self) -> Moved:
        try:
            return self._earlier_outcome() or self._move()
        except Misconfigured:
            # The same command may have finished meanwhile. Its rows must not be mistaken for obstacles.
            with suppress(RecoveryError):
                if (moved := self._earlier_outcome()) is not None:
                    return moved
            raise

    def _earlier_outcome(self) -> Moved | None:
        """Return the outcome of the source's move if its copy is in the target already."""
        if (departure := self.source.marks().departure) is None or not self.target.exists():
            return None
        with _blaming_target():
            arrival = self.target.marks()
        if arrival.arrival_id != departure.move_id:
            return None
        self._finish(departure)
        return Moved(arrival.arrived_rows or {}, was_done=True)

    def _move(self) -> Moved:
        departure = self.source.marks().departure
        if departure is None:
            self.source.read(self._check_source)
        with _blaming_target():
            identity = repr((database_of(self.target.url), self.target.schema(), self.target.tables.prefix))
        if departure is not None:
            self._check_resumable(departure, identity)
        self._prepare_target()
        if departure is None:
            self.report("Closing the source for writing.")
            departure = self.source.write(lambda connection: self._close_source(connection, identity))
        with self._explaining_closed_source():
            moved = self.target.write(lambda connection: self._copy(connection, departure))
            self._finish(departure)
        return moved

    def _check_source(self, connection: sa.Connection) -> None:
        tables = self.source.tables
        check_schema(connection, tables)
        if (revision := stored_revision(connection, tables)) != VERSION:
            raise SchemaMismatch(f"The source is at revision {revision}, which only a newer release can move.")
        sql = WorkerSql(Unit(connection, self.source.settings))
        if alive := [worker.owner for worker in sql.seen() if worker.is_alive]:
            raise Busy(
                f"Workers are still using the source, such as {alive[0]!r}. Stop them, and try again. A worker that "
                "was killed counts as alive for 30 seconds, or 150 if it runs an early release. Nothing was changed."
            )
        for name, table, is_claimed in (
            ("task", tables.tasks, is_running(tables.tasks)),
            ("reply", tables.outbox, in_state(tables.outbox, states.SENDING)),
            ("notice", tables.notices, in_state(tables.notices, states.SENDING)),
        ):
            longest = sa.select(sa.func.max(table.c.lease_until) - NOW).where(is_claimed)
            if (seconds := sql.execute(longest).scalar() or 0) > 0:
                raise Busy(
                    f"A {name} in the source is claimed for another {seconds + 0.5:,.0f} s. Stop the program that has "
                    "claimed it, and try again once it has finished or its lease has expired. Nothing was changed."
                )

    def _check_resumable(self, departure: Departure, identity: str) -> None:
        undo = self.source.command("move", undo=True)
        if identity != departure.target_identity:
            remedy = "Move it on from there" if departure.is_done else "Finish that move"
            raise Misconfigured(
                f"The source was closed by a move to another target, {departure.target}. Nothing was changed. "
                f"{remedy}, or reopen the source with: {undo}"
            )
        if departure.is_done:
            raise Misconfigured(
                f"The queue was already moved to {departure.target}, but is no longer there. Nothing was changed. To "
                f"go back to its state at the time of the move, run: {undo}"
            )
        self.source.read(lambda connection: check_schema(connection, self.source.tables))

    def _prepare_target(self) -> None:
        source = self.source
        target = self.target
        names = [(place.backend, place.tables.prefix, place.schema()) for place in (source, target)]
        if names[0] == names[1] and source.read(
            lambda connection: source.backend.is_same_database(connection, target.engine, target.read)
        ):
            raise Misconfigured("The target is the source. Choose another database, schema or table prefix.")
        with _blaming_target():
            if target.exists():
                target.read(self._check_target)
            self.report("Preparing the target's tables.")
            create_for_move(target.url, target.tables)
            target.write(self._mark_target, locks_tables=False)

    def _mark_target(self, connection: sa.Connection) -> None:
        self._check_target(connection)
        departure = self.source.marks().departure
        # Another run of the same command may have finished meanwhile.
        if departure is None or departure.move_id != marks.read(connection, self.target.tables).arrival_id:
            marks.write_awaited_source(connection, self.target.tables, self.source.describe())

    def _check_target(self, connection: sa.Connection) -> None:
        tables = self.target.tables
        if (revision := stored_revision(connection, tables)) is None:
            return
        if revision != VERSION:
            remedy = (
                f"Upgrade them with: {self.target.command('migrate')}" if revision < VERSION else "Upgrade recovery."
            )
            raise SchemaMismatch(f"Its tables are at revision {revision}, and the move needs {VERSION}. {remedy}")
        version = {"version": connection.dialect.identifier_preparer.format_table(tables.version)}
        if self.target.backend.has_schemas and not connection.scalar(IS_OWNER, version):
            raise Misconfigured("Another role owns its tables. Use the role that runs your migrations.")
        if marks.read(connection, tables).departure is not None:
            problem = "were closed by an earlier move"
        elif next(missing_indexes(connection, tables), None) is not None:
            problem = "lack their indexes, probably because another tool has copied them"
        elif used := [table.name for table in tables.metadata.sorted_tables if _has_rows(connection, table)]:
            problem = f"are not empty ({', '.join(used)})"
        else:
            return
        drop = self.target.command("migrate", down_to="base", discard=True)
        raise Misconfigured(
            f"Its recovery tables {problem}. Choose another schema or table prefix. Or, if nobody needs what is in "
            f"them, stop the programs that use them, and drop them with: {drop}"
        )

    def _close_source(self, connection: sa.Connection, identity: str) -> Departure:
        if (departure := marks.read(connection, self.source.tables).departure) is not None:
            if departure.target_identity != identity:  # Another move has begun in the meantime.
                self._check_resumable(departure, identity)
            return departure
        self._check_source(connection)
        now = Sql(Unit(connection, self.source.settings)).execute(sa.select(NOW)).scalar_one()
        departure = Departure(uuid.uuid4().hex, now, self.target.describe(), identity)
        marks.close(connection, self.source.tables, departure)
        return departure

    def _copy(self, connection: sa.Connection, departure: Departure) -> Moved:
        arrival = marks.read(connection, self.target.tables)
        if arrival.arrival_id == departure.move_id:  # The same command has run at the same time.
            return Moved(arrival.arrived_rows or {}, was_done=True)
        with _blaming_target():
            self._check_target(connection)
        counts = {}
        pairs = zip(
            self.source.tables.metadata.tables.values(), self.target.tables.metadata.tables.values(), strict=True
        )
        for old, new in pairs:
            counts[old.name.removeprefix(self.source.tables.prefix)] = self._copy_table(connection, old, new)
        self.report("Finishing.")
        streams.prepare_for_use(connection, self.target.tables)
        self._check_closed(self.source.marks(), departure)
        marks.write(connection, self.target.tables, Marks(None, departure.move_id, counts))
        return Moved(counts, was_done=False)

    def _copy_table(self, connection: sa.Connection, old: sa.Table, new: sa.Table) -> int:
        total = self.source.count(old)
        sent = streams.Tally()
        with closing(self.source.stream(old)) as stream:
            for chunk in self._chunks(stream, sent, f"Copying {old.name}", total):
                streams.insert(connection, new, chunk)
        stored = streams.Tally()
        with closing(streams.stream(connection, new)) as stream:
            for chunk in self._chunks(stream, stored, f"Checking {new.name}", total):
                for _ in chunk:
                    pass
        if stored != sent or stored.count != total:
            raise StatementFailed(
                f"The copy of {old.name} differs from the original. Check whether the target has triggers or policies "
                "on that table."
            )
        return total

    def _chunks(
        self, rows: Iterator[streams.Row], tally: streams.Tally, activity: str, total: int
    ) -> Iterator[Iterator[streams.Row]]:
        """Split a stream into chunks, which are streams too. Tally the rows, and report the progress between chunks."""
        stream = tally.adding(rows)
        for first in stream:
            if time.monotonic() >= self._report_at:
                self._report_at = time.monotonic() + REPORT_SECONDS
                self.report(f"{activity}: {tally.count - 1:,} of {total:,} rows.")
            yield _first_chunk(chain([first], stream))

    def _finish(self, departure: Departure) -> None:
        """Record in the source that the copy is complete, so that it is never copied a second time."""

        def finish(connection: sa.Connection) -> None:
            self._check_closed(marks.read(connection, self.source.tables), departure)
            marks.write_departure(connection, self.source.tables, replace(departure, is_done=True))

        if not departure.is_done:
            self.source.write(finish, locks_tables=False)

    def _check_closed(self, source: Marks, departure: Departure) -> None:
        if source.departure is None or source.departure.move_id != departure.move_id:
            raise _Reopened("The source was reopened during the move. Keep using the source, and not the target.")

    @contextmanager
    def _explaining_closed_source(self) -> Iterator[None]:
        try:
            yield
        except RecoveryError as error:
            if not isinstance(error, _Reopened):
                reason = "The connection was lost during COMMIT." if isinstance(error, CommitUnknown) else str(error)
                error.args = (
                    f"{reason.replace(' Nothing was changed.', '')} The move is unfinished, and the source is closed "
                    "for writing. Run the same command again, or reopen the source with: "
                    f"{self.source.command('move', undo=True)}",
                )
            raise


class _Reopened(Misconfigured):
    """`recovery move --undo` has run during the move."""


@contextmanager
def _blaming_target() -> Iterator[None]:
    """Say in the errors of the block that they are about the target, and not the source."""
    try:
        yield
    except RecoveryError as error:
        error.args = (f"The target cannot be used. {error}",)
        raise


def _first_chunk(stream: Iterator[streams.Row]) -> Iterator[streams.Row]:
    """Yield rows until they are enough for a chunk, by their number or by their size."""
    characters = 0
    for count, row in enumerate(stream, start=1):
        yield row
        characters += sum(len(value) for value in row if type(value) is str)
        if count == CHUNK_ROWS or characters >= BATCH_BYTES_MAX:
            return


def _has_rows(connection: sa.Connection, table: sa.Table) -> bool:
    return connection.execute(sa.select(sa.literal(1)).select_from(table).limit(1)).first() is not None
