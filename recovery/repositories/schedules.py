"""Schedules. A task is stored in the transaction that moves its schedule to the next time, under the row's lock."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import astuple, replace
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope, NotFound, PayloadCollision
from recovery.model.inputs.messages import listed_message
from recovery.model.intervals import PREFIX, Interval, Times, is_interval, stored_times
from recovery.model.messages import Ack, GeneratedId, Message
from recovery.model.options import ATTEMPTS_LIMIT, SKIP
from recovery.model.schedules import FUNCTION_PREFIX, LATE_SECONDS, MISSED, OVERLAP, Schedule, Skip
from recovery.model.validation import TIME_MAX, checked_text, safe_text
from recovery.repositories.base import Repository
from recovery.repositories.inbox import MessageRepository
from recovery.repositories.rows import Row
from recovery.repositories.tasks.lookups import LookupRepository
from recovery.repositories.tasks.queries import decoded
from recovery.repositories.workflows.questions import QuestionRepository
from recovery.storage.clock import NOW
from recovery.storage.settings import Settings

SKIPS_MAX: Final = 10
NEVER: Final = float(2**37)
"""The `next_at` of an interval, in the year 6325. Earlier releases could not fire it, and so never try."""
SKIPPING_SECONDS_MIN: Final = 120
KEPT_COLUMNS: Final = ("paused", "last_at", "last_task_id")
"""For a function's schedule, these are also in `schedule_states`."""


class ScheduleTimeRow(Row):
    """When a schedule fires next, and why it could not."""

    name: str
    cron: str
    next_at: float
    error: str | None


class ScheduleRow(ScheduleTimeRow):
    """A whole schedule. `payload`, `options` and `skips` are JSON."""

    zone: str
    missed: str
    overlap: bool
    sender: str
    queue: str
    reply_to: str | None
    payload: str
    options: str
    paused: str | None
    last_at: float | None
    last_task_id: str | None
    skipped: int
    skips: str
    title: str | None
    declared_at: float | None
    keep: float | None


class ScheduleRepository(Repository):
    """Adds, changes and fires schedules."""

    def add(self, definition: dict[str, Any], *, replaces: bool) -> Schedule:
        """Store a schedule. A replaced one keeps its pause, its history and, with the same times, its next one."""
        table = self.tables.schedules
        name = definition["name"]
        next_at = stored_times(definition["cron"], definition["zone"]).next_after(self.now())
        next_time = time_columns(definition["cron"], next_at)
        insert = self.backend.insert_new(table, "name").values(**definition, **next_time, skipped=0, skips="[]")
        row = self.lock(name) or self.fetch_first(ScheduleRow, insert.returning(*_columns(table))) or self.lock(name)
        if row is None:  # Another transaction has added it, and a third one has removed it.
            return self.add(definition, replaces=replaces)
        if changed := {column for column, value in definition.items() if getattr(row, column) != value}:
            if not replaces:
                raise PayloadCollision(name, "To change the schedule, use --replace (in Python, replace=True).")
            self.set(name, definition | {"error": None} | (next_time if changed & {"cron", "zone"} else {}))
        stored = self.lock(name)
        assert stored is not None  # It is locked already.
        return _schedule(stored, self._question(stored))

    def all(self) -> list[Schedule]:
        """Return all schedules, by name."""
        table = self.tables.schedules
        rows = self.fetch(ScheduleRow, select_schedules(table).order_by(table.c.name))
        return [_schedule(row, self._question(row)) for row in rows]

    def held_up(self, skips_min: int) -> list[Schedule]:
        """Return the schedules that have skipped at least so many times for their last task, which is still open."""
        table = self.tables.schedules
        may_be = (
            select_schedules(table).where(table.c.paused.is_(None), table.c.skipped >= skips_min).order_by(table.c.name)
        )
        held_up = []
        for row in self.fetch(ScheduleRow, may_be):
            since = [skip for skip in _skips(row) if skip.reason == OVERLAP and skip.last_at > (row.last_at or 0)]
            is_many = sum(skip.count for skip in since) >= skips_min
            has_lasted = is_many and since[-1].last_at - since[0].first_at >= SKIPPING_SECONDS_MIN
            if not row.overlap and has_lasted and self._is_open(row.last_task_id):
                held_up.append(_schedule(row, self._question(row)))
        return held_up

    def ahead(self, now: float) -> list[ScheduleRow]:
        """Return the schedules that would leave out times, because the clock was set back."""
        table = self.tables.schedules
        later = select_schedules(table).where(_next_at(table) > now, table.c.paused.is_(None)).order_by(table.c.name)
        return [row for row in self.fetch(ScheduleRow, later) if _is_ahead(row, now)]

    def pause(self, name: str, by: str | None, why: str | None) -> bool:
        """Pause a schedule. Return False if there is none."""
        text = "paused" + (f" by {by}" if by else "") + (f": {safe_text(why)}" if why else "")
        return self.set(name, {"paused": text})

    def unpause(self, name: str) -> bool:
        """Let a schedule go on with its first time after now. Return False if there is none."""
        row = self.lock(name)
        now = self.now()
        if row is not None and (row.paused is not None or _is_ahead(row, now)):
            next_time = time_columns(row.cron, stored_times(row.cron, row.zone).next_after(now))
            self.set(name, {"paused": None, "error": None} | next_time | _history_until(row, now))
        elif row is not None:  # An earlier release may have added it again, without its pause.
            self.set(name, {"paused": None})
        return row is not None

    def remove(self, name: str) -> bool:
        """Delete a schedule. Return False if there is none."""
        existed = bool(self.execute(sa.delete(self.tables.schedules).where(self._is_named(name))).rowcount)
        states = self.tables.schedule_states
        self.execute(sa.delete(states).where(states.c.name == str(name)))
        return existed

    def now(self) -> float:
        """Return the time by the database's clock."""
        return float(self.execute(sa.select(NOW)).scalar_one())

    def due(self, now: float) -> list[ScheduleTimeRow]:
        """Return the schedules whose time has come."""
        return [row for row in self.upcoming(now) if row.next_at <= now]

    def upcoming(self, now: float) -> list[ScheduleTimeRow]:
        """Return the schedules whose time has come, and the intervals, whose time can come within the minute."""
        table = self.tables.schedules
        rows = sa.select(table.c.name, table.c.cron, _next_at(table), table.c.error).order_by(table.c.name)
        is_upcoming = (table.c.next_at <= now) | (table.c.next_at == NEVER)
        return self.fetch(ScheduleTimeRow, rows.where(is_upcoming, table.c.paused.is_(None)))

    def fire(self, name: str) -> Ack | None:
        """Send or skip the latest time that has come, and skip those before it. Another process may have done so."""
        row = self.lock(name)
        now = self.now()
        if row is None or row.paused is not None or row.next_at > now:
            return None
        cron = stored_times(row.cron, row.zone)
        at, previous, earlier = cron.elapsed(row.next_at, now)
        skips = [Skip(row.next_at, previous, earlier, MISSED)] if earlier else []
        values: dict[str, Any] = time_columns(row.cron, cron.next_after(now)) | {"error": None}
        ack = None
        if row.missed == SKIP and now - at >= LATE_SECONDS:
            skips.append(Skip(at, at, 1, MISSED))
        elif not row.overlap and self._is_open(row.last_task_id):
            skips.append(Skip(at, at, 1, OVERLAP))
        else:
            ack = self._send(row, time.strftime(f"%Y-%m-%dT{cron.time_format}Z", time.gmtime(at)))
            values |= {"last_at": at, "last_task_id": ack.task_id}
        self.set(name, values | _with_skips(row, skips, cron))
        return ack

    def record_error(self, name: str, next_at: float, error: str) -> None:
        """Store why a time could not be fired, unless another process has fired it since."""
        table = self.tables.schedules
        self.execute(sa.update(table).where(self._is_named(name), _next_at(table) == next_at).values(error=error))

    def _send(self, row: ScheduleRow, time_text: str) -> Ack:
        message_id = GeneratedId(f"{row.name}@{time_text}")
        options = json.loads(row.options) | {"title": row.title, "keep": row.keep}
        message = Message(row.queue, decoded(row.payload), message_id=message_id, reply_to=row.reply_to, **options)
        # It was checked when it was added. The limits of whichever worker fires it do not count.
        sender = Settings(
            principal=row.sender,
            json_bytes_max=len(row.payload.encode()),
            attempts_max=ATTEMPTS_LIMIT,
            retention_seconds=TIME_MAX,
        )
        return MessageRepository(self.unit).receive([listed_message(message, "message", sender)])[0]

    def _question(self, row: ScheduleRow) -> str | None:
        if row.overlap or row.paused is not None or row.last_task_id is None:
            return None
        return QuestionRepository(self.unit).awaited_by(row.last_task_id)

    def _is_open(self, task_id: str | None) -> bool:
        try:
            return task_id is not None and LookupRepository(self.unit).ended(task_id) is None
        except NotFound:  # It was purged.
            return False

    def lock(self, name: str) -> ScheduleRow | None:
        """Lock a schedule, and return its row."""
        return self.fetch_first(
            ScheduleRow, select_schedules(self.tables.schedules).where(self._is_named(name)).with_for_update()
        )

    def set(self, name: str, values: dict[str, Any]) -> bool:
        """Change columns of a schedule. Return False if there is none."""
        if not self.execute(sa.update(self.tables.schedules).where(self._is_named(name)).values(values)).rowcount:
            return False
        kept: dict[str, Any] = {column: values[column] for column in KEPT_COLUMNS if column in values}
        if kept and name.startswith(FUNCTION_PREFIX):
            self.replace_row(self.tables.schedule_states, "name", {"name": str(name), **kept})
        return True

    def _is_named(self, name: str) -> sa.ColumnElement[bool]:
        return self.tables.schedules.c.name == checked_text(name, "name")


def time_columns(expression: str, next_at: float) -> dict[str, Any]:
    """Return the columns that store the next time of a schedule with this expression."""
    return {"next_at": NEVER, "interval_next_at": next_at} if is_interval(expression) else {"next_at": next_at}


def select_schedules(table: sa.Table) -> sa.Select[Any]:
    """Select the columns of a `ScheduleRow`."""
    return sa.select(*_columns(table))


def _columns(table: sa.Table) -> list[sa.ColumnElement[Any]]:
    return [_next_at(table), *(column for column in table.c if column.name not in ("next_at", "interval_next_at"))]


def _next_at(table: sa.Table) -> sa.Label[float]:
    return sa.case((table.c.next_at == NEVER, table.c.interval_next_at), else_=table.c.next_at).label("next_at")


def is_declarable(table: sa.Table) -> sa.ColumnElement[bool]:
    """Whether a schedule has a name that `cron=` makes."""
    return sa.func.substr(table.c.name, 1, len(FUNCTION_PREFIX)) == FUNCTION_PREFIX


def skipped_until(row: ScheduleRow) -> float | None:
    """Return the latest time that a schedule has skipped."""
    return next((skip.last_at for skip in reversed(_skips(row))), None)


def _is_ahead(row: ScheduleRow, now: float) -> bool:
    try:
        return row.next_at > stored_times(row.cron, row.zone).next_after(now + LATE_SECONDS)
    except InvalidEnvelope:  # A damaged schedule is reported when its time comes.
        return False


def _history_until(row: ScheduleRow, now: float) -> dict[str, Any]:
    """Return the history's columns without future times. A worker that starts would continue after those."""
    columns: dict[str, Any] = {"skips": json.dumps([astuple(skip) for skip in _skips(row) if skip.last_at <= now])}
    if row.last_at is not None and row.last_at > now:
        columns["last_at"] = now
    return columns


def _with_skips(row: ScheduleRow, new: Sequence[Skip], cron: Times) -> dict[str, Any]:
    """Return the columns that record skipped times. Times in a row with the same reason share an entry."""
    skips = _skips(row)
    for skip in new:
        if skips and skips[-1].reason == skip.reason and cron.next_after(skips[-1].last_at) == skip.first_at:
            skips[-1] = replace(skips[-1], last_at=skip.last_at, count=skips[-1].count + skip.count)
        else:
            skips.append(skip)
    kept = json.dumps([astuple(skip) for skip in skips[-SKIPS_MAX:]])
    return {"skips": kept, "skipped": row.skipped + sum(skip.count for skip in new)}


def _skips(row: ScheduleRow) -> list[Skip]:
    try:
        return [Skip(*entry) for entry in decoded(row.skips)]
    except TypeError:  # A damaged history is no reason to stop.
        return []


def _schedule(row: ScheduleRow, question: str | None) -> Schedule:
    """Return the record of a row. What cannot be read is left empty, so that the others can still be listed."""
    objects = {name: decoded(getattr(row, name)) for name in ("payload", "options")}
    values = row._asdict() | {name: value if isinstance(value, dict) else {} for name, value in objects.items()}
    del values["declared_at"], values["keep"]
    if row.keep is not None:
        values["options"]["keep"] = row.keep
    if is_interval(row.cron):
        with suppress(InvalidEnvelope):
            values["every"] = float(Interval(row.cron.removeprefix(PREFIX)).seconds)
    return Schedule(
        **values | {"skips": tuple(_skips(row)), "next_at": None if row.paused else row.next_at}, question=question
    )
