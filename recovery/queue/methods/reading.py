"""Find, list, count and explain. Nothing is changed."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from recovery.errors import InvalidEnvelope
from recovery.model.filters import CRITERIA, TaskFilter
from recovery.model.logs import Log
from recovery.model.messages import DEFAULT_QUEUES, QueueStatus, Task, WorkerStatus
from recovery.model.overview import Overview
from recovery.model.validation import checked_int
from recovery.operations.attention import overview
from recovery.operations.doctor import Finding, examine
from recovery.operations.explain import Counts, Explanation, count, explain
from recovery.operations.listing import PAGE_MAX, list_queues, list_tasks
from recovery.queue.methods.base import MethodsBase
from recovery.repositories.logs import LogRepository


class Reading(MethodsBase):
    """The methods for readers."""

    def task(self, task_id: str) -> Task | None:
        """Return a task, or None for an unknown id."""
        return self._runner.read(lambda connection: self._tasks(connection).task(task_id), by_index=True)

    def tasks(
        self,
        *,
        state: str | None = None,
        queue: str | None = None,
        sender: str | None = None,
        key: str | None = None,
        root: str | None = None,
        message_id: str | None = None,
        since: float | datetime | None = None,
        until: float | datetime | None = None,
        ended_since: float | datetime | None = None,
        ended_until: float | datetime | None = None,
        newest: bool = True,
        limit: int = 100,
        after: Task | None = None,
    ) -> list[Task]:
        """List up to 1,000 tasks, the newest first.

        `root` is the id of a task: then its whole chain is listed. `message_id` is a part of the sender's id. `since`
        and `until` are times of receipt. For the next page, set `after` to the last task of this one.
        The state `retrying` lists the tasks that are pending after a failed attempt.
        """
        arguments = locals()
        wanted = TaskFilter(**{name: arguments[name] for name in CRITERIA})
        if after is not None and not hasattr(after, "task_id"):
            raise InvalidEnvelope("after must be the last Task of the page before.", field="after")
        return self._list(wanted, newest=bool(newest), limit=checked_int(limit, "limit", 1, PAGE_MAX), after=after)

    def _list(self, wanted: TaskFilter, *, newest: bool, limit: int, after: Task | None) -> list[Task]:
        return self._runner.read(
            lambda connection: list_tasks(connection, self.settings, wanted, newest=newest, limit=limit, after=after)
        )

    def has_open(self, queues: Sequence[str] = DEFAULT_QUEUES) -> bool:
        """Whether any task of these queues is open."""
        return self._runner.read(lambda connection: self._tasks(connection).has_open(queues), by_index=True)

    def workers(self) -> list[WorkerStatus]:
        """List the workers of the last hour."""
        return self._runner.read(lambda connection: self._workers(connection).seen())

    def queues(self, *, with_ended: bool = True) -> list[QueueStatus]:
        """List all queues that have tasks or are paused, and count their tasks.

        Without `with_ended`, only open tasks count. With millions of tasks that is much faster.
        """
        return self._runner.read(lambda connection: list_queues(connection, self.settings, with_ended=with_ended))

    def explain(self, task_id: str) -> Explanation:
        """Return the story of a task. Print it to read it.

        `task_id` may also be 8 or more first characters of the id, or the message id. Raises NotFound unless exactly
        one task matches.
        """
        return self._runner.read(lambda connection: explain(connection, self.settings, task_id), by_index=True)

    def logs(self, task_id: str) -> Log | None:
        """Return the progress and the last output of a task, or None if it is unknown or has reported nothing."""
        return self._runner.read(
            lambda connection: LogRepository(connection, self.settings).find(task_id), by_index=True
        )

    def overview(self, *, sender: str | None = None) -> Overview:
        """Return what needs attention, the open tasks of each queue, and the workers that are alive.

        This does not get slower with the number of tasks that are done. With `sender`, it has only the failures among
        that sender's tasks.
        """
        return self._runner.read(lambda connection: overview(connection, self.settings, sender))

    def doctor(self) -> list[Finding]:
        """Look for what is wrong with the database, and say how to repair it. Nothing is changed."""
        return self._runner.read(lambda connection: list(examine(connection, self.settings)))

    def counts(self) -> Counts:
        """Return the numbers of messages, tasks and replies by state."""
        return self._runner.read(lambda connection: count(connection, self.settings))
