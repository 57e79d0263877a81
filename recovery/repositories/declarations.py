"""The schedules that task functions declare with `cron=`, while workers with different code run (clause 13.9).

Nobody can tell which code is newer. So each worker brings back what it declares, and a schedule is only ever changed
after its due time was fired. Its pause and its last task are copied to a table that earlier releases do not know.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery.model.intervals import Times, stored_times
from recovery.repositories.base import Repository
from recovery.repositories.rows import Row
from recovery.repositories.schedules import (
    KEPT_COLUMNS,
    ScheduleRepository,
    ScheduleRow,
    is_declarable,
    select_schedules,
    skipped_until,
    time_columns,
)
from recovery.repositories.unit import Unit

RENEW_SECONDS: Final = 30.0
LIVE_SECONDS: Final = 150.0
"""For how long a schedule counts as declared by a live worker, which may miss one of its looks."""


class Declaration(NamedTuple):
    """The columns that define a function's schedule, and the names that the schedule had under its aliases."""

    definition: dict[str, Any]
    former_names: Sequence[str]


class StateRow(Row):
    """What outlasts the row of a schedule."""

    name: str
    paused: str | None
    last_at: float | None
    last_task_id: str | None
    renamed_to: str | None


class Declared(NamedTuple):
    """All schedules of functions, and their states, at the time `now`."""

    now: float
    rows: Mapping[str, ScheduleRow]
    states: Mapping[str, StateRow]

    def is_stored(self, declaration: Declaration) -> bool:
        """Whether there is nothing to restore. Workers with the same code may have different principals."""
        name = declaration.definition["name"]
        row = self.rows.get(name)
        state = self.states.get(name)
        return (
            row is not None
            and row.declared_at is not None
            and not any(former in self.rows for former in declaration.former_names)
            and all(getattr(row, key) == value for key, value in declaration.definition.items() if key != "sender")
            and state is not None
            and all(getattr(row, column) == getattr(state, column) for column in KEPT_COLUMNS)
        )


def is_live(row: ScheduleRow | None, now: float) -> bool:
    """Whether a worker has declared a schedule lately."""
    return row is not None and row.declared_at is not None and now - row.declared_at < LIVE_SECONDS


class DeclarationRepository(Repository):
    """Stores, renames and removes the schedules of functions."""

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        self._schedules = ScheduleRepository(unit)

    def all(self) -> Declared:
        """Return what is stored."""
        table = self.tables.schedules
        rows = {row.name: row for row in self.fetch(ScheduleRow, select_schedules(table).where(is_declarable(table)))}
        states = self.fetch(StateRow, sa.select(self.tables.schedule_states)) if rows else []
        return Declared(self._schedules.now(), rows, {state.name: state for state in states})

    def renew(self, names: Sequence[str]) -> None:
        """Record that a live worker declares these schedules. One that is locked is being declared or fired."""
        table = self.tables.schedules
        free = sa.select(table.c.name).where(table.c.name.in_(names), table.c.declared_at.is_not(None))
        locked = self.execute(free.with_for_update(skip_locked=True)).scalars().all()
        self.execute(sa.update(table).where(table.c.name.in_(locked)).values(declared_at=self._schedules.now()))

    def declare(self, declaration: Declaration, own_names: Collection[str], since: float | None) -> None:
        """Store a schedule with its pause, in place of those of its former names.

        `own_names` are the schedules that the worker's functions could have. `since` is when the worker last checked
        its schedules. A run that fell due after that is not lost, even if other workers have changed the schedule.
        """
        definition, former_names = declaration
        name = definition["name"]
        cron = stored_times(definition["cron"], definition["zone"])
        self._fire_if_live(name)
        successor = None if (state := self._state(name)) is None else state.renamed_to
        if successor is None or successor in own_names or (renamed := self._schedules.lock(successor)) is None:
            successor = None
        elif is_live(renamed, self._schedules.now()):
            return  # Other workers know the function under both names.
        before = self._schedules.lock(name)
        self._schedules.add(definition, replaces=True)
        row = self._schedules.lock(name)
        now = self._schedules.now()
        assert row is not None  # It is locked already.
        kept = self._kept(name, row)
        begin = now if since is None else since
        for former in (*former_names, *([successor] if successor else [])):
            if (removed := self.retire(former)) is not None and _has_times(removed, cron):
                begin = min(begin, removed.next_at - 1)
            moved = self._kept(former, None)
            # After a rollback, no worker may know the function of the last task, which would then stay open.
            kept = _merged(kept, moved | {"last_task_id": None} if former == successor else moved)
            self._store_state(former, dict.fromkeys(KEPT_COLUMNS), renamed_to=name)
        if before is not None and _has_times(before, cron):
            begin = before.next_at - 1 if before.declared_at is not None else min(begin, before.next_at - 1)
        next_at = cron.next_after(max(begin, kept["last_at"] or begin, skipped_until(row) or begin))
        self._schedules.set(name, kept | time_columns(cron.expression, next_at) | {"declared_at": now})
        self._store_state(name, kept, renamed_to=None)
        if since is not None and row.error is None:  # Before another worker can change it back.
            self._schedules.fire(name)

    def retire(self, name: str) -> ScheduleRow | None:
        """Delete a schedule, but keep its state for a worker that still declares it. Return its last row."""
        self._fire_if_live(name)
        if (row := self._schedules.lock(name)) is not None:
            self._store_state(name, self._kept(name, row))
            self.execute(sa.delete(self.tables.schedules).where(self.tables.schedules.c.name == name))
        return row

    def retire_unless_live(self, name: str) -> None:
        """Do that unless a worker has declared it lately."""
        if not is_live(self._schedules.lock(name), self._schedules.now()):
            self.retire(name)

    def _fire_if_live(self, name: str) -> None:
        row = self._schedules.lock(name)
        if row is not None and row.error is None and is_live(row, self._schedules.now()):
            self._schedules.fire(name)

    def _kept(self, name: str, row: ScheduleRow | None) -> dict[str, Any]:
        """Return the state of a schedule. A row that was never declared may stand in place of a removed one."""
        is_whole = row is not None and row.declared_at is not None
        sources = (row, None if is_whole else self._state(name))
        return _merged(*({column: getattr(source, column, None) for column in KEPT_COLUMNS} for source in sources))

    def _state(self, name: str) -> StateRow | None:
        table = self.tables.schedule_states
        return self.fetch_first(StateRow, sa.select(table).where(table.c.name == name))

    def _store_state(self, name: str, kept: Mapping[str, Any], **others: str | None) -> None:
        self.replace_row(self.tables.schedule_states, "name", {"name": name, **kept, **others})


def _merged(first: Mapping[str, Any], second: Mapping[str, Any]) -> dict[str, Any]:
    """Return the later of two last tasks, and a pause if either has one."""
    later = max(first, second, key=lambda kept: (kept["last_at"] is not None, kept["last_at"] or 0))
    return {**later, "paused": first["paused"] or second["paused"]}


def _has_times(row: ScheduleRow, cron: Times) -> bool:
    return (row.cron, row.zone) == (cron.expression, cron.zone)
