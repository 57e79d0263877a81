"""Schedules. A task is stored in the transaction that moves its schedule to the next time, under the row's lock."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from dataclasses import astuple, replace
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope, NotFound, PayloadCollision
from recovery.model.cron import Cron
from recovery.model.inputs.messages import listed_message
from recovery.model.messages import Ack, Message
from recovery.model.options import ATTEMPTS_LIMIT, SKIP
from recovery.model.schedules import FUNCTION_PREFIX, LATE_SECONDS, MISSED, OVERLAP, Schedule, Skip
from recovery.model.validation import checked_text, safe_text
from recovery.repositories.base import Repository
from recovery.repositories.inbox import MessageRepository
from recovery.repositories.rows import Row
from recovery.repositories.tasks.lookups import LookupRepository
from recovery.repositories.tasks.queries import decoded
from recovery.repositories.workflows.questions import QuestionRepository
from recovery.storage.clock import NOW
from recovery.storage.settings import Settings

SKIPS_MAX: Final = 10
KEPT_COLUMNS: Final = ("paused", "last_at", "last_task_id")
"""For a function's schedule, these are also in `schedule_states`."""


class ScheduleTimeRow(Row):
    """When a schedule fires next, and why it could not."""

    name: str
    next_at: float
    error: str | None


class ScheduleRow(ScheduleTimeRow):
    """A whole schedule. `payload`, `options` and `skips` are JSON."""

    cron: str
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


class ScheduleRepository(Repository):
    """Adds, changes and fires schedules."""

    def add(self, definition: dict[str, Any], *, replaces: bool) -> Schedule:
        """Store a schedule. A replaced one keeps its pause, its history and, with the same times, its next one."""
        table, name = self.tables.schedules, definition["name"]
        next_at = Cron(definition["cron"], definition["zone"]).next_after(self.now())
        insert = self.backend.insert_new(table, "name").values(**definition, next_at=next_at, skipped=0, skips="[]")
        row = self.lock(name) or self.fetch_first(ScheduleRow, insert.returning(table)) or self.lock(name)
        if row is None:  # Another transaction has added it, and a third one has removed it.
            return self.add(definition, replaces=replaces)
        if changed := {column for column, value in definition.items() if getattr(row, column) != value}:
            if not replaces:
                raise PayloadCollision(name, "To change the schedule, use --replace (in Python, replace=True).")
            self.set(name, definition | {"error": None} | ({"next_at": next_at} if changed & {"cron", "zone"} else {}))
        stored = self.lock(name)
        assert stored is not None  # It is locked already.
        return _schedule(stored, self._question(stored))

    def all(self) -> list[Schedule]:
        """Return all schedules, by name."""
        table = self.tables.schedules
        rows = self.fetch(ScheduleRow, sa.select(table).order_by(table.c.name))
        return [_schedule(row, self._question(row)) for row in rows]

    def held_up(self, skips_min: int) -> list[Schedule]:
        """Return the schedules that have skipped at least so many times for their last task, which is still open."""
        table = self.tables.schedules
        may_be = sa.select(table).where(table.c.paused.is_(None), table.c.skipped >= skips_min).order_by(table.c.name)
        held_up = []
        for row in self.fetch(ScheduleRow, may_be):
            since = [skip for skip in _skips(row) if skip.reason == OVERLAP and skip.last_at > (row.last_at or 0)]
            if not row.overlap and sum(skip.count for skip in since) >= skips_min and self._is_open(row.last_task_id):
                held_up.append(_schedule(row, self._question(row)))
        return held_up

    def ahead(self, now: float) -> list[ScheduleRow]:
        """Return the schedules that would leave out times, because the clock was set back."""
        table = self.tables.schedules
        later = sa.select(table).where(table.c.next_at > now, table.c.paused.is_(None)).order_by(table.c.name)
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
            next_at = Cron(row.cron, row.zone).next_after(now)
            self.set(name, {"paused": None, "error": None, "next_at": next_at} | _history_until(row, now))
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
        table = self.tables.schedules
        due = sa.select(table.c.name, table.c.next_at, table.c.error).order_by(table.c.name)
        return self.fetch(ScheduleTimeRow, due.where(table.c.next_at <= now, table.c.paused.is_(None)))

    def fire(self, name: str) -> Ack | None:
        """Send or skip the latest time that has come, and skip those before it. Another process may have done so."""
        row, now = self.lock(name), self.now()
        if row is None or row.paused is not None or row.next_at > now:
            return None
        cron = Cron(row.cron, row.zone)
        at, previous, earlier = cron.elapsed(row.next_at, now)
        skips = [Skip(row.next_at, previous, earlier, MISSED)] if earlier else []
        values: dict[str, Any] = {"next_at": cron.next_after(now), "error": None}
        ack = None
        if row.missed == SKIP and now - at >= LATE_SECONDS:
            skips.append(Skip(at, at, 1, MISSED))
        elif not row.overlap and self._is_open(row.last_task_id):
            skips.append(Skip(at, at, 1, OVERLAP))
        else:
            ack = self._send(row, at)
            values |= {"last_at": at, "last_task_id": ack.task_id}
        self.set(name, values | _with_skips(row, skips, cron))
        return ack

    def record_error(self, name: str, next_at: float, error: str) -> None:
        """Store why a time could not be fired, unless another process has fired it since."""
        table = self.tables.schedules
        self.execute(sa.update(table).where(self._is_named(name), table.c.next_at == next_at).values(error=error))

    def _send(self, row: ScheduleRow, at: float) -> Ack:
        message_id = f"{row.name}@{time.strftime('%Y-%m-%dT%H:%MZ', time.gmtime(at))}"
        options = json.loads(row.options) | {"title": row.title}
        message = Message(row.queue, decoded(row.payload), message_id=message_id, reply_to=row.reply_to, **options)
        # It was checked when it was added. The limits of whichever worker fires it do not count.
        sender = Settings(principal=row.sender, json_bytes_max=len(row.payload.encode()), attempts_max=ATTEMPTS_LIMIT)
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
            ScheduleRow, sa.select(self.tables.schedules).where(self._is_named(name)).with_for_update()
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


def is_declarable(table: sa.Table) -> sa.ColumnElement[bool]:
    """Whether a schedule has a name that `cron=` makes."""
    return sa.func.substr(table.c.name, 1, len(FUNCTION_PREFIX)) == FUNCTION_PREFIX


def skipped_until(row: ScheduleRow) -> float | None:
    """Return the latest time that a schedule has skipped."""
    return next((skip.last_at for skip in reversed(_skips(row))), None)


def _is_ahead(row: ScheduleRow, now: float) -> bool:
    try:
        return row.next_at > Cron(row.cron, row.zone).next_after(now + LATE_SECONDS)
    except InvalidEnvelope:  # A damaged schedule is reported when its time comes.
        return False


def _history_until(row: ScheduleRow, now: float) -> dict[str, Any]:
    """Return the history's columns without future times. A worker that starts would continue after those."""
    columns: dict[str, Any] = {"skips": json.dumps([astuple(skip) for skip in _skips(row) if skip.last_at <= now])}
    if row.last_at is not None and row.last_at > now:
        columns["last_at"] = now
    return columns


def _with_skips(row: ScheduleRow, new: Sequence[Skip], cron: Cron) -> dict[str, Any]:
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
    del values["declared_at"]
    return Schedule(
        **values | {"skips": tuple(_skips(row)), "next_at": None if row.paused else row.next_at}, question=question
    )
