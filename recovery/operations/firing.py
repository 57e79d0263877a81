"""Send the tasks of schedules whose time has come.

Each schedule gets its own transaction, so that a broken one cannot block the others.
"""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from typing import Final, NamedTuple

import sqlalchemy as sa

from recovery.errors import Busy, CommitUnknown, InvalidEnvelope, ReadOnly, RecoveryError, StatementFailed, Unavailable
from recovery.model.intervals import is_interval, stored_times
from recovery.model.messages import Ack
from recovery.repositories.sql.schedules.stored_schedules import ScheduleSql, ScheduleTimeRow
from recovery.repositories.sql.unit import Unit
from recovery.storage.log import warn_once
from recovery.storage.settings import Settings
from recovery.storage.transactions import Transactions

ROW_LOCK_SECONDS: Final = 1.0
MINUTE_SECONDS: Final = 60.0
TOO_MANY_SCHEDULES: Final = (
    "Firing the due schedules took longer than an interval, so some runs were missed. Use longer intervals, or one "
    "schedule whose function sends the other tasks."
)

logger = logging.getLogger("recovery")


class FiringResult(NamedTuple):
    """The tasks that schedules have just sent, and how long to wait before checking the schedules again."""

    acks: list[Ack]
    # The time until an interval schedule is next due, or until the next full minute on the database's clock if that
    # comes first. Only an interval schedule that is added or unpaused in the meantime can be due earlier.
    next_seconds: float


def fire_schedules(transactions: Transactions, settings: Settings) -> FiringResult:
    """Send a task for each schedule whose time has come. If there is none, the database is only read.

    Raises Busy if another transaction has locked a schedule, but only after handling all the others.
    """
    now, upcoming = transactions.read(lambda connection: _read_upcoming(ScheduleSql(Unit(connection, settings))))
    began = time.monotonic()
    acks = []
    busy = None
    for row in (row for row in upcoming if row.next_at <= now):
        try:
            acks.append(_fire(transactions, settings, row, now))
        except Busy as error:
            busy = error
    if busy is not None:
        raise busy
    spent_seconds = time.monotonic() - began if settings.clock is None else 0.0
    waits = [MINUTE_SECONDS - now % MINUTE_SECONDS]
    for row in upcoming:
        if is_interval(row.cron) and row.error is None:
            with suppress(InvalidEnvelope):
                times = stored_times(row.cron, "UTC")
                next_at = times.next_after(now)
                waits.append(next_at - now)
                if len(acks) > 1 and spent_seconds > times.next_after(next_at) - next_at:
                    warn_once(TOO_MANY_SCHEDULES)
    return FiringResult([ack for ack in acks if ack], min(waits) - spent_seconds)


def _read_upcoming(schedules: ScheduleSql) -> tuple[float, list[ScheduleTimeRow]]:
    now = schedules.now()
    return now, schedules.upcoming(now)


def _fire(transactions: Transactions, settings: Settings, row: ScheduleTimeRow, noticed_at: float) -> Ack | None:
    try:
        return transactions.write(
            lambda connection: ScheduleSql(Unit(connection, settings)).fire(row.name, noticed_at),
            repeatable=True,
            row_lock_seconds=ROW_LOCK_SECONDS,
        )
    except (Busy, CommitUnknown, ReadOnly, Unavailable):
        raise  # These errors concern the database, not this schedule.
    except Exception as error:  # noqa: BLE001 - the row may be damaged, or come from a newer release
        reason = str(error) if isinstance(error, RecoveryError) else f"It cannot be read ({type(error).__name__})."

    def record_error(connection: sa.Connection) -> None:
        ScheduleSql(Unit(connection, settings)).record_error(row.name, row.next_at, reason)

    if reason != row.error:
        with suppress(StatementFailed):  # If the error cannot be recorded, the schedule is reported as late.
            transactions.write(record_error)
        logger.warning("The schedule %r cannot fire: %s", row.name, reason)
    return None
