"""Diagnose problems with a database, and suggest how to repair them."""

from __future__ import annotations

import shutil
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import sqlalchemy as sa

from recovery import system
from recovery.model import states
from recovery.model.encoding.encrypted import CIPHERTEXT, SECRET_KEY, EncryptionMark
from recovery.model.overview import EVENT_LATE, QUESTIONS, UNSETTLED
from recovery.model.suggestions import suggested
from recovery.repositories.sql.common import joined_by_number
from recovery.repositories.sql.large_values import or_excerpt
from recovery.repositories.sql.queries import UNREADABLE, decoded
from recovery.repositories.sql.retention.early_deletion import EarlyDeletionSql
from recovery.repositories.sql.unit import Unit
from recovery.repositories.sql.workflows.callers import CallerSql
from recovery.short_ids import short_id
from recovery.storage.backends.postgresql import ownership
from recovery.storage.backends.postgresql.migrations import SPLIT, sql_to_move_misplaced_tables
from recovery.storage.backends.sqlite import mounts as sqlite_mounts
from recovery.storage.backends.sqlite.checkpoints import can_lose_commits
from recovery.storage.backends.sqlite.gaps import has_other_tables
from recovery.storage.clock import NOW
from recovery.storage.database import missing_columns
from recovery.storage.moves import marks
from recovery.storage.schema import Tables, in_state
from recovery.storage.settings import Settings
from recovery.storage.upgrades import stored_functions

FREE_BYTES: Final = {"error": 50 * 1024**2, "warning": 1024**3}
CLOCK_SECONDS: Final = 5.0
TRANSACTION_SECONDS: Final = 600.0
ROWS_MAX: Final = 10_000
IN_SCHEMA: Final = "coalesce(relnamespace = to_regnamespace(:schema), pg_table_is_visible(pg_class.oid))"
"""A SQL condition that is true for the `pg_class` rows in the queue's schema.

If no schema is configured, it is true for the rows that are visible on the search path.
"""


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem that `recovery doctor` found, with the command that repairs it. `severity` is `warning` or `error`."""

    severity: str
    sentence: str
    command: str


def examine(connection: sa.Connection, settings: Settings) -> Iterator[Finding]:
    """Run all diagnostic checks, and yield a finding for each problem. The database is not modified."""
    from recovery.operations.attention import overview  # Few programs need the reports, so load them late.

    moves = marks.read(connection, settings.tables)
    if moves.departure is not None:
        yield _moved_away(moves.departure)
        return  # The other findings would be about tasks that are elsewhere now.
    if moves.awaited_source is not None:
        yield _not_arrived(moves.awaited_source)
    missing = missing_columns(connection, settings.tables)
    if repair := sql_to_move_misplaced_tables(connection, settings.tables):
        yield Finding("error" if missing else "warning", SPLIT, repair)
        if missing:
            return
    if missing:
        for name in missing:
            yield Finding("error", f"The column {name} is missing.", "recovery restore, with a backup")
        return  # The remaining checks would fail without these columns.
    if connection.dialect.name == "postgresql" and (finding := _check_owners(connection, settings.tables)):
        yield finding
        if finding.severity == "error":
            return  # The remaining checks would fail on the table that this role may not read.
    yield from _check_indexes(connection, settings)
    yield from (_check_sqlite if connection.dialect.name == "sqlite" else _check_postgresql)(connection, settings)
    yield from _check_data(connection, settings)
    yield from _check_calls(connection, settings)
    yield from _check_undelivered_replies(connection, settings)
    for concern in overview(connection, settings).attention:
        # These are not faults, and must not affect the exit code that monitoring reads.
        if concern.kind not in (QUESTIONS, UNSETTLED, EVENT_LATE):
            yield Finding("warning", concern.sentence, concern.command)


def count_needing_other_keys(
    connection: sa.Connection, tables: Tables, queues: Collection[str], encryptions: Collection[EncryptionMark]
) -> int:
    """Count the open tasks of these queues that have an encrypted value which no first key decrypts.

    A workflow also needs the keys of its steps, in order to recognize them and to read their results.
    """
    tasks = tables.tasks
    steps = tables.steps
    call = tables.inbox.alias("call")
    with_steps = joined_by_number(tasks, steps)
    with_calls = with_steps.join(call, call.c.task_id == steps.c.called)
    places = [
        (tables.inbox.c.payload, joined_by_number(tasks, tables.inbox)),
        (tables.checkpoints.c.data, joined_by_number(tasks, tables.checkpoints)),
        (steps.c.value, with_steps),
        (call.c.payload, with_calls),
        (tables.outbox.c.result, with_calls.join(tables.outbox, tables.outbox.c.number == call.c.number)),
    ]
    numbers = set()
    for column, source in places:
        query = sa.select(tasks.c.number, column).select_from(source).where(column.contains(SECRET_KEY))
        query = query.where(in_state(tasks, *states.TASK_OPEN), tasks.c.queue.in_(queues))
        for number, text in connection.execute(query):
            for ciphertext in CIPHERTEXT.findall(text):
                if not any(encryption.is_under_first_key(ciphertext) for encryption in encryptions):
                    numbers.add(number)
    return len(numbers)


def missing_indexes(connection: sa.Connection, tables: Tables) -> Iterator[sa.Index]:
    """Yield the indexes that the tables should have, but lack."""
    catalog = {
        "sqlite": "SELECT name FROM sqlite_master WHERE type = 'index'",
        "postgresql": "SELECT relname FROM pg_class WHERE relkind = 'i' AND " + IN_SCHEMA,
    }
    query = sa.text(catalog[connection.dialect.name])
    names = set(connection.execute(query, {"schema": tables.schema}).scalars())
    for table in tables.metadata.sorted_tables:
        yield from (index for index in table.indexes if index.name not in names)


def _check_indexes(connection: sa.Connection, settings: Settings) -> Iterator[Finding]:
    for index in missing_indexes(connection, settings.tables):
        create = " ".join(str(sa.schema.CreateIndex(index).compile(dialect=connection.dialect)).split())
        yield Finding("error", f"The index {index.name} is missing, which slows down queries.", f"{create};")


def _moved_away(departure: marks.Departure) -> Finding:
    remedy = "Change the URL in your programs." if departure.is_done else "The move is unfinished: run it again."
    return Finding(
        "error",
        f"`recovery move` closed this queue for writing on {departure.time} UTC. Its target is {departure.target}. "
        f"{remedy} To use this database again instead, run:",
        suggested("move", undo=True),
    )


def _not_arrived(source: str) -> Finding:
    return Finding(
        "error",
        f"A move to this database is unfinished, and the tasks are still in {source}. Send nothing here yet. To give "
        "up the move, run `recovery move --undo` with the --url of the database that you want to use. Otherwise:",
        "Run the same move again, unless it is still running.",
    )


def _check_sqlite(connection: sa.Connection, _: Settings) -> Iterator[Finding]:
    path = Path(connection.exec_driver_sql("PRAGMA database_list").one()[2])
    if warning := sqlite_mounts.corruption_warning(str(path)):
        yield Finding("warning", warning, sqlite_mounts.REMEDY)
    library = connection.dialect.loaded_dbapi
    # The queue serializes its own writes and checkpoints, but not those of other programs.
    if can_lose_commits(library.sqlite_version_info) and has_other_tables(connection.connection.dbapi_connection):
        yield Finding(
            "warning",
            f"SQLite {library.sqlite_version} can lose a commit in a rare race, if a program that does not use "
            "recovery writes to this file. Upgrade SQLite to 3.51.3 or later. Or use pysqlite3, with "
            "sqlite+pysqlite3:// for the queue and module=pysqlite3.dbapi2 for your engines.",
            "pip install 'pysqlite3>=0.6'",
        )
    if system.others_may_read(path):
        yield Finding("warning", "Other users of this computer can read the database.", f"chmod 600 {path}*")
    free = shutil.disk_usage(path.parent).free
    for severity, least in FREE_BYTES.items():
        if free < least:
            yield Finding(
                severity,
                f"The disk has only {free // 1024**2} MiB left.",
                f"Free up space in {path.parent}, or run: {suggested('purge')}",
            )
            break


def _check_postgresql(connection: sa.Connection, settings: Settings) -> Iterator[Finding]:
    before = time.time()
    server: float = connection.execute(sa.select(NOW), {"now": None}).scalar_one()
    difference = server - (before + time.time()) / 2
    if abs(difference) > CLOCK_SECONDS:
        yield Finding(
            "warning",
            f"This computer's clock differs from the server's by {abs(difference):.0f} s, so deadlines are wrong.",
            "timedatectl set-ntp true, on both",
        )
    oldest = connection.exec_driver_sql(
        "SELECT pid, extract(epoch FROM clock_timestamp() - xact_start) AS seconds FROM pg_stat_activity"
        " WHERE datname = current_database() AND pid <> pg_backend_pid() AND xact_start IS NOT NULL"
        " ORDER BY xact_start LIMIT 1"
    ).first()
    if oldest is not None and oldest.seconds > TRANSACTION_SECONDS:
        yield Finding(
            "warning",
            f"A transaction has been open for {oldest.seconds / 60:.0f} minutes. The tables grow until it ends.",
            f"SELECT pg_terminate_backend({oldest.pid});",
        )
    names = [index.name for table in settings.tables.metadata.sorted_tables for index in table.indexes]
    schema = settings.tables.schema
    invalid = sa.text(
        "SELECT relname FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid"
        " WHERE NOT indisvalid AND relname = ANY(:names) AND " + IN_SCHEMA
    )
    for name in connection.execute(invalid, {"names": names, "schema": schema}).scalars():
        qualified = f"{connection.dialect.identifier_preparer.quote_schema(schema)}.{name}" if schema else name
        yield Finding("error", f"The index {name} is not valid, and is not used.", f"REINDEX INDEX {qualified};")
    yield from _check_sequence(connection, settings.tables.inbox)
    yield from _check_functions(connection, settings.tables)


def _check_owners(connection: sa.Connection, tables: Tables) -> Finding | None:
    if not (strays := ownership.with_other_owner(connection, tables)):
        return None
    names = [stray.name for stray in strays if stray.kind == "TABLE"]
    if len(names) < len(strays):
        names.append("stored functions")
    statements = [f"ALTER {stray.kind} {stray.name} OWNER TO {stray.queue_owner}" for stray in strays]
    statements += [grant for stray in strays for grant in stray.grants]
    return Finding(
        "error" if any(stray.is_unreadable for stray in strays) else "warning",
        f"The queue belongs to {strays[0].queue_owner}, but these have another owner: {', '.join(names)}. "
        "As an administrator, run:",
        " ".join(f"{statement};" for statement in statements),
    )


def _check_functions(connection: sa.Connection, tables: Tables) -> Iterator[Finding]:
    cost = "so calls in your own transactions take more round trips"
    if stored_functions.missing_definitions(connection, tables):
        sentence = f"Stored functions are missing, {cost}. Migrate as the tables' owner, then restart your programs."
        yield Finding("warning", sentence, suggested("migrate"))
    if names := sorted(name for name, is_public in ownership.functions_of(connection, tables).items() if not is_public):
        yield Finding(
            "warning",
            f"PUBLIC may not execute the stored functions, {cost}. They run with their caller's own privileges, so "
            "their owner can safely allow it. Then restart your programs.",
            f"GRANT EXECUTE ON FUNCTION {', '.join(names)} TO PUBLIC;",
        )


def _check_sequence(connection: sa.Connection, inbox: sa.Table) -> Iterator[Finding]:
    table = connection.dialect.identifier_preparer.format_table(inbox)
    sequence = connection.scalar(sa.select(sa.func.pg_get_serial_sequence(table, "number")))
    highest = connection.scalar(sa.select(sa.func.max(inbox.c.number)))
    if sequence is None or highest is None:
        return
    repair = f"SELECT setval('{sequence}', max(number)) FROM {table};"
    if connection.scalar(sa.select(sa.func.has_sequence_privilege(sequence, "SELECT"))):
        last = connection.exec_driver_sql(f"SELECT last_value - CAST(NOT is_called AS int) FROM {sequence}").scalar()
    elif connection.scalar(sa.select(sa.func.has_sequence_privilege(sequence, "USAGE"))):
        last = connection.scalar(sa.select(sa.func.pg_sequence_last_value(sa.func.to_regclass(sequence))))
    else:
        return  # This role cannot send either.
    if last is None:
        yield Finding("warning", f"The sequence {sequence} was reset, and may be behind its table.", repair)
    elif last < highest:
        yield Finding("error", f"The sequence {sequence} is behind its table, which makes sends fail.", repair)


def _check_calls(connection: sa.Connection, settings: Settings) -> Iterator[Finding]:
    callers = CallerSql(Unit(connection, settings))
    remedy = "Run a worker or the service for a minute."
    if count := len(callers.suspended_without_calls()):
        yield Finding("warning", f"Suspended tasks whose calls have all ended: {count}.", remedy)
    if count := len(callers.ended_with_open_calls()):
        yield Finding("warning", f"Ended tasks that still have open calls: {count}.", remedy)


def _check_undelivered_replies(connection: sa.Connection, settings: Settings) -> Iterator[Finding]:
    if held := EarlyDeletionSql(Unit(connection, settings)).held_by_reply():
        queue, recipient = held
        yield Finding(
            "warning",
            f"Tasks in {queue!r} stay longer than their keep, because their replies to {recipient!r} "
            "are not delivered.",
            "If nobody collects these replies, send with reply_to=None, or with --no-reply.",
        )


def _check_data(connection: sa.Connection, settings: Settings) -> Iterator[Finding]:
    tables = settings.tables
    inbox = tables.inbox
    tasks = tables.tasks
    count = sa.func.count()
    messages, all_tasks, results = (
        connection.execute(sa.select(count).select_from(table)).scalar_one() for table in (inbox, tasks, tables.outbox)
    )
    open_tasks = connection.execute(sa.select(count).where(in_state(tasks, *states.TASK_OPEN))).scalar_one()
    restore = "recovery restore, with a backup"
    if messages != all_tasks:
        yield Finding("error", f"There are {messages} messages and {all_tasks} tasks. Some were deleted.", restore)
    if results != all_tasks - open_tasks:
        yield Finding("error", f"{all_tasks - open_tasks} tasks have ended, and {results} have a result.", restore)
    payload = or_excerpt(tables, inbox.c.payload).label("payload")
    payloads = sa.select(inbox.c.task_id, payload).select_from(joined_by_number(tasks, inbox))
    is_open = in_state(tasks, *states.TASK_OPEN)
    for row in connection.execute(payloads.where(is_open).limit(ROWS_MAX)):
        if decoded(row.payload) is UNREADABLE:
            yield Finding(
                "error",
                f"The payload of task {short_id(row.task_id)} cannot be read.",
                f"recovery cancel {short_id(row.task_id)}, then send the message again",
            )
