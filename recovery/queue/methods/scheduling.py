"""Add, list, pause and remove schedules."""

from __future__ import annotations

import sqlalchemy as sa

from recovery.model.messages import Message
from recovery.model.schedules import ONCE, Schedule
from recovery.queue.methods.base import MethodsBase
from recovery.repositories.schedules import ScheduleRepository, checked_schedule


class Scheduling(MethodsBase):
    """The methods for schedules."""

    def add_schedule(
        self,
        name: str,
        cron: str,
        message: Message,
        *,
        zone: str = "UTC",
        missed: str = ONCE,
        overlap: bool = False,
        replace: bool = False,
    ) -> Schedule:
        """Send a message from the principal of this queue at each time of a cron expression, in an IANA time zone.

        Workers and the service send it. After times at which none of them ran, it is sent `"once"`, or not at all with
        `missed="skip"`. Without `overlap`, a time is skipped while the last task is open. Adding the same schedule
        again changes nothing. Another one of that name raises PayloadCollision, unless `replace` is true.
        """
        definition = checked_schedule(name, cron, message, zone, missed, overlap, self.settings)
        return self._runner.write(
            lambda connection: self._schedules(connection).add(definition, replaces=replace is True), repeatable=True
        )

    def schedules(self) -> list[Schedule]:
        """List the schedules by name, each with its next time and the times that it has skipped."""
        return self._runner.read(lambda connection: self._schedules(connection).all())

    def pause_schedule(self, name: str, by: str | None = None, why: str | None = None) -> bool:
        """Let a schedule send nothing until `unpause_schedule`. Return False if there is none of this name."""
        by = self.settings.acting_principal(by)
        return self._runner.write(lambda connection: self._schedules(connection).pause(name, by, why))

    def unpause_schedule(self, name: str) -> bool:
        """Let a schedule go on, without making up for its pause. Return False if there is none of this name."""
        return self._runner.write(lambda connection: self._schedules(connection).unpause(name))

    def remove_schedule(self, name: str) -> bool:
        """Delete a schedule. Its tasks stay. Return False if there is none of this name."""
        return self._runner.write(lambda connection: self._schedules(connection).remove(name))

    def _schedules(self, connection: sa.Connection) -> ScheduleRepository:
        return ScheduleRepository(connection, self.settings)
