"""`keep` and `every` in the torture. Both have rules of their own, and are then hidden from the checker.

The database copies each deleted row to a table of its own. After the run, the rows that were rightly deleted are put
back, so that the checker can judge those tasks too, and finds any other task missing.
"""

from __future__ import annotations

import calendar
import time
from collections.abc import Iterator

import sqlalchemy as sa

from recovery import ManualClock, Message, Queue
from recovery.testing import Violation

from ..harness.databases import Tables

KEEP_SECONDS = 60
AHEAD_SECONDS = 50
"""The deleting clock is so far ahead, so that even a short run deletes tasks."""
TICKS = "ticks"
TICK_SECONDS = 5
COPIED = ("inbox", "tasks", "outbox", "journal")


def prepare(tables: Tables, sender: str) -> None:
    """Start copying deleted rows, and add a schedule whose tasks nobody claims."""
    with tables.begin() as connection:
        for name in COPIED:
            table = tables.prefix + name
            copy = f"{tables.prefix}deleted_{name}"
            columns = [column.name for column in getattr(tables.schema, name).c]
            connection.exec_driver_sql(f"CREATE TABLE {copy} AS SELECT {', '.join(columns)} FROM {table} WHERE 1 = 0")
            insert = f"INSERT INTO {copy} VALUES ({', '.join(f'OLD.{column}' for column in columns)})"
            if tables.folder:
                connection.exec_driver_sql(f"CREATE TRIGGER {copy}_copy AFTER DELETE ON {table} BEGIN {insert}; END")
            else:
                connection.exec_driver_sql(f"CREATE RULE {copy}_copy AS ON DELETE TO {table} DO ALSO {insert}")
    with Queue.open(tables.url, table_prefix=tables.prefix, principal=sender) as queue:
        queue.add_schedule(TICKS, Message(TICKS, {}, expires_in=1, reply_to=None), every=TICK_SECONDS, overlap=True)


def delete_due(url: str, prefix: str, now: float) -> None:
    """Delete the tasks whose `keep` will have ended soon."""
    with Queue.open(url, table_prefix=prefix, clock=ManualClock(now + AHEAD_SECONDS)) as queue:
        queue.purge()


def restore_deleted(tables: Tables) -> int:
    """Put back the tasks that `keep` was allowed to delete, and return their number."""
    prefix = tables.prefix
    allowed = f"""
        SELECT task.number FROM {prefix}deleted_tasks task JOIN {prefix}deleted_outbox reply USING (number)
        WHERE task.keep IS NOT NULL AND reply.state = 'sent'
        AND (task.state = 'done' OR (task.state = 'cancelled' AND reply.result LIKE '"replaced by task %'))
    """
    with tables.begin() as connection:
        for name in COPIED:
            copy = f"{prefix}deleted_{name}"
            columns = ", ".join(column.name for column in getattr(tables.schema, name).c)
            drop = f"DROP TRIGGER {copy}_copy" if tables.folder else f"DROP RULE {copy}_copy ON {prefix}{name}"
            connection.exec_driver_sql(drop)
            rows = f"SELECT DISTINCT * FROM {copy} WHERE number IN ({allowed})"
            connection.execute(sa.text(f"INSERT INTO {prefix}{name} ({columns}) {rows}"))
        return len(connection.execute(sa.text(allowed)).all())


def judge_ticks(tables: Tables) -> Iterator[Violation]:
    """Check that each time of the schedule was sent once or counted as skipped. Then remove it and its tasks."""
    with Queue.open(tables.url, table_prefix=tables.prefix) as queue:
        (schedule,) = queue.schedules()
        queue.remove_schedule(TICKS)
    inbox = tables.schema.inbox
    with tables.begin() as connection:
        ticks = connection.execute(sa.select(inbox.c.number, inbox.c.message_id).where(_is_tick(inbox))).all()
        for name in reversed(COPIED):
            table = getattr(tables.schema, name)
            connection.execute(sa.delete(table).where(table.c.number.in_([tick.number for tick in ticks])))
    times = [calendar.timegm(time.strptime(tick.message_id, f"{TICKS}@%Y-%m-%dT%H:%M:%SZ")) for tick in ticks]
    if not times or schedule.next_at is None:
        return
    skipped_before = sum(skip.count for skip in schedule.skips if skip.last_at < min(times))
    expected = (schedule.next_at - min(times)) / TICK_SECONDS
    accounted = len(times) + schedule.skipped - skipped_before
    has_all_skips = schedule.skipped == sum(skip.count for skip in schedule.skips)
    if any(at % TICK_SECONDS for at in times) or accounted < expected or (has_all_skips and accounted > expected):
        yield Violation("each time once", "schedule", f"{accounted} of {expected:g} times were sent or skipped")


def _is_tick(inbox: sa.Table) -> sa.ColumnElement[bool]:
    return inbox.c.message_id.startswith(f"{TICKS}@")
