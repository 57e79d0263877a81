"""Stores the schedules that task functions declare with `cron=` (clause 13.9).

During a rolling deploy, old and new workers may declare different schedules. They cannot tell whose code is newer, so
they keep overwriting, deleting and recreating each other's schedules.

No run is lost, because a schedule that is due sends its task before it is changed. A paused schedule stays paused,
because its state is backed up in `schedule_states`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery.model.intervals import Times, stored_times
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.rows import Row
from recovery.repositories.sql.schedules.stored_schedules import (
    KEPT_COLUMNS,
    ScheduleRow,
    ScheduleSql,
    is_declarable,
    select_schedules,
    skipped_until,
    time_columns,
)
from recovery.repositories.sql.unit import Unit

RENEW_SECONDS: Final = 30.0
LIVE_SECONDS: Final = 150.0
"""How long a schedule counts as live after a worker last declared it. The worker may miss one periodic check."""


class Declaration(NamedTuple):
    """A schedule that a task function declares with `cron=`, and any names that it had before a rename."""

    definition: dict[str, Any]
    former_names: Sequence[str]


class StateRow(Row):
    """The saved state of a schedule, such as whether it is paused. It is kept even if the schedule is deleted."""

    name: str
    paused: str | None
    last_at: float | None
    last_task_id: str | None
    renamed_to: str | None


class DeclarationSnapshot(NamedTuple):
    """A snapshot of the stored `cron=` schedules, for comparison with those in a worker's code."""

    now: float
    rows: Mapping[str, ScheduleRow]
    states: Mapping[str, StateRow]

    def is_stored(self, declaration: Declaration) -> bool:
        """Return whether the database already has a schedule exactly as the task function declares it."""
        name = declaration.definition["name"]
        row = self.rows.get(name)
        state = self.states.get(name)
        # The sender is not compared, because workers with the same code may have different principals.
        return (
            row is not None
            and row.declared_at is not None
            and not any(former in self.rows for former in declaration.former_names)
            and all(getattr(row, key) == value for key, value in declaration.definition.items() if key != "sender")
            and state is not None
            and all(getattr(row, column) == getattr(state, column) for column in KEPT_COLUMNS)
        )


def is_live(row: ScheduleRow | None, now: float) -> bool:
    """Return whether a `cron=` schedule is still in use: a recently active worker has it in its code."""
    return row is not None and row.declared_at is not None and now - row.declared_at < LIVE_SECONDS


class DeclarationSql(Sql):
    """Stores, renames and removes the schedules that task functions declare."""

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        self._schedules = ScheduleSql(unit)

    def all(self) -> DeclarationSnapshot:
        """Return all schedules that task functions declared with `cron=`, together with their saved states."""
        table = self.tables.schedules
        rows = {row.name: row for row in self.fetch(ScheduleRow, select_schedules(table).where(is_declarable(table)))}
        states = self.fetch(StateRow, sa.select(self.tables.schedule_states)) if rows else []
        return DeclarationSnapshot(self._schedules.now(), rows, {state.name: state for state in states})

    def renew(self, names: Sequence[str]) -> None:
        """Mark these `cron=` schedules as still in use by a running worker."""
        table = self.tables.schedules
        declared = sa.select(table.c.name).where(table.c.name.in_(names), table.c.declared_at.is_not(None))
        # Skip locked schedules, because another transaction is declaring or firing them.
        locked = self.execute(declared.with_for_update(skip_locked=True)).scalars().all()
        self.execute(sa.update(table).where(table.c.name.in_(locked)).values(declared_at=self._schedules.now()))

    def declare(self, declaration: Declaration, own_names: Collection[str], since: float | None) -> None:
        """Store a schedule that a task function declares with `cron=`.

        A recreated or renamed schedule keeps its state: for example, it stays paused. Renaming deletes the old
        schedule.
        """
        definition, former_names = declaration
        name = definition["name"]
        cron = stored_times(definition["cron"], definition["zone"])
        self._fire_if_live(name)
        successor = None if (state := self._saved_state(name)) is None else state.renamed_to
        # `own_names` lists all schedule names that could belong to this worker's functions.
        if successor is None or successor in own_names or (renamed := self._schedules.lock(successor)) is None:
            successor = None
        elif is_live(renamed, self._schedules.now()):
            return  # A live worker declares this schedule under the function's new name.
        before = self._schedules.lock(name)
        self._schedules.add(definition, replaces=True)
        row = self._schedules.lock(name)
        now = self._schedules.now()
        assert row is not None  # The row is already locked.
        kept = self._current_state(name, row)
        # `since` is the time at which the worker last checked its schedules. A run that became due after that time
        # still fires, even if other workers changed the schedule in the meantime.
        begin = now if since is None else since
        for former in (*former_names, *([successor] if successor else [])):
            if (removed := self.retire(former)) is not None and _has_same_times(removed, cron):
                begin = min(begin, removed.next_at - 1)
            moved = self._current_state(former, None)
            # After a rollback, the last task's function may be unknown to all workers, so it would never end.
            kept = _merge_states(kept, moved | {"last_task_id": None} if former == successor else moved)
            self._store_state(former, dict.fromkeys(KEPT_COLUMNS), renamed_to=name)
        if before is not None and _has_same_times(before, cron):
            begin = before.next_at - 1 if before.declared_at is not None else min(begin, before.next_at - 1)
        next_at = cron.next_after(max(begin, kept["last_at"] or begin, skipped_until(row) or begin))
        self._schedules.set(name, kept | time_columns(cron.expression, next_at) | {"declared_at": now})
        self._store_state(name, kept, renamed_to=None)
        if since is not None and row.error is None:  # Fire now, before another worker can revert it.
            self._schedules.fire(name)

    def retire(self, name: str) -> ScheduleRow | None:
        """Delete a `cron=` schedule, and return its row, or None if it does not exist.

        Its state, such as whether it is paused, is saved in case a worker recreates the schedule.
        """
        self._fire_if_live(name)
        if (row := self._schedules.lock(name)) is not None:
            self._store_state(name, self._current_state(name, row))
            self.execute(sa.delete(self.tables.schedules).where(self.tables.schedules.c.name == name))
        return row

    def retire_unless_live(self, name: str) -> None:
        """Delete a task function's schedule, unless a recently active worker still has it in its code."""
        if not is_live(self._schedules.lock(name), self._schedules.now()):
            self.retire(name)

    def _fire_if_live(self, name: str) -> None:
        row = self._schedules.lock(name)
        if row is not None and row.error is None and is_live(row, self._schedules.now()):
            self._schedules.fire(name)

    def _current_state(self, name: str, row: ScheduleRow | None) -> dict[str, Any]:
        """Return whether a schedule is paused, when it last ran, and which task it last sent."""
        was_declared = row is not None and row.declared_at is not None
        # A row that was never declared may have replaced a deleted schedule, so merge in the saved state.
        sources = (row, None if was_declared else self._saved_state(name))
        return _merge_states(
            *({column: getattr(source, column, None) for column in KEPT_COLUMNS} for source in sources)
        )

    def _saved_state(self, name: str) -> StateRow | None:
        table = self.tables.schedule_states
        return self.fetch_first(StateRow, sa.select(table).where(table.c.name == name))

    def _store_state(self, name: str, kept: Mapping[str, Any], **others: str | None) -> None:
        self.replace_row(self.tables.schedule_states, "name", {"name": name, **kept, **others})


def _merge_states(first: Mapping[str, Any], second: Mapping[str, Any]) -> dict[str, Any]:
    """Merge two saved states of a schedule, for example from before and after a rename.

    The result keeps the most recent run, and is paused if either state is paused.
    """
    later = max(first, second, key=lambda kept: (kept["last_at"] is not None, kept["last_at"] or 0))
    return {**later, "paused": first["paused"] or second["paused"]}


def _has_same_times(row: ScheduleRow, cron: Times) -> bool:
    return (row.cron, row.zone) == (cron.expression, cron.zone)
