"""Find the tasks that an `on_abandoned` hook has not seen, and send a hook task for each (clause 4.40).

The journal records when a hook was first deployed, and marks each task that it has seen. Every release deletes a task's
entries together with the task, so a mark lasts exactly as long as it is needed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.carrying import decoded_values
from recovery.model.encoding import canonical
from recovery.model.inputs.new_messages import HOOK_PREFIX, NewMessage, message_from
from recovery.model.messages import FUNCTION_KEY, QUESTION_ATTEMPTS, ExtendableAttempts, function_of
from recovery.repositories.sql.common import Sql, by_number
from recovery.repositories.sql.entries import CANCEL, HOOK, RESOLVE, RETRY, JournalEntrySql
from recovery.repositories.sql.large_values import or_excerpt
from recovery.repositories.sql.locking import TaskLeases
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.messages.storing import MessageSql
from recovery.repositories.sql.queries import decoded
from recovery.repositories.sql.rows import StoredTaskRow
from recovery.repositories.sql.stopping import is_stopping
from recovery.repositories.sql.tasks.lists import may_have_function
from recovery.repositories.sql.tasks.time_ranges import UNSUCCESSFUL
from recovery.short_ids import short_id
from recovery.storage.backends.sql import unindexed_number, unindexed_text
from recovery.storage.clock import NOW
from recovery.storage.log import warn_once
from recovery.storage.schema import UNUSUAL_END, in_state, last_event_at

DEPTH_MAX: Final = 3
LOOPING: Final = (
    "{function} was skipped, because three runs of the App's on_abandoned hook have led to that task, as in a loop. If "
    "that is intended, register the hook on the task function instead."
)
hook_depth: Final[ContextVar[str]] = ContextVar("recovery_hook_depth")
"""Carried by what an App's hook sends. Without a limit, an alert that fails would cause another alert, forever."""


def depth_in(carried: Mapping[str, str] | None) -> int:
    """Return how many runs of an App's hook have led to a task."""
    return next((depth for depth in range(DEPTH_MAX + 1) if (carried or {}).get(hook_depth.name) == str(depth)), 0)


@dataclass(frozen=True, eq=False)
class HookSubscription:
    """The tasks of one queue that one hook wants to hear of."""

    name: str
    queue: str
    hook_queue: str
    hook_functions: Mapping[str | None, str]
    """The function of the hook task, by the function of the ended task. The key None stands for a handler's tasks."""
    max_attempts: int
    is_of_app: bool

    @property
    def subject(self) -> str:
        """The subject of the hook's journal entries."""
        return f"{HOOK}{self.queue}:{self.name}"


def hook_message_id(task_id: str, hook_function: str) -> str:
    """Return the message id of the task that calls a hook for an ended task."""
    return HOOK_PREFIX + canonical.task_id(hook_function, task_id)


class AbandonedSql(Sql):
    """Sends the tasks of `on_abandoned` hooks."""

    def deploy(self, hook: HookSubscription, seconds_ago: float) -> float:
        """Record a hook unless it is known, and return the time at which it was first deployed."""
        journal = self.tables.journal
        entry = {"number": 0, "subject": hook.subject, "fence": 0, "attempt": 0, "owner": "", "reason": ""}
        insert = self.backend.insert_new(journal, "number", "subject", "fence")
        self.execute(insert.values(entry | {"claimed_at": NOW, "ended_at": NOW - seconds_ago}))
        deployed_at = sa.select(journal.c.ended_at).where(journal.c.number == 0, journal.c.subject == hook.subject)
        return float(self.execute(deployed_at).scalar_one())

    def unseen(
        self, deployed_at: Mapping[HookSubscription, float], seconds: float
    ) -> dict[HookSubscription, list[str]]:
        """Return, for each hook, the ids of tasks that ended in the last `seconds` and may still need it."""
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        since = max(self.execute(sa.select(NOW)).scalar_one() - seconds, min(deployed_at.values()))
        is_recent = (sa.text(UNUSUAL_END), in_state(tasks, *UNSUCCESSFUL), last_event_at(tasks) >= since)
        queues = set(self.execute(sa.select(tasks.c.queue).where(*is_recent).distinct()).scalars())
        task_ids = sa.select(by_number(inbox.c.task_id, inbox, tasks)).select_from(tasks).where(*is_recent)
        return {
            hook: list(
                self.execute(task_ids.where(unindexed_number(tasks.c.ended_at) >= at, *self._needs(hook))).scalars()
            )
            for hook, at in deployed_at.items()
            if hook.queue in queues
        }

    def send(self, hook: HookSubscription, task_ids: Sequence[str]) -> int:
        """Send the hook task for each of these tasks that still needs it. Return how many were sent."""
        tasks = self.tables.tasks
        locked = {row.number: row.task_id for row in TaskLeases(self.unit).lock(task_ids).values()}
        numbers = self.execute(sa.select(tasks.c.number).where(tasks.c.number.in_(locked), *self._needs(hook)))
        rows = LookupSql(self.unit).stored_batch([locked[number] for number in numbers.scalars()], excerpts=True)
        messages = {task_id: message for task_id, row in rows.items() if (message := self._message(hook, row))}
        JournalEntrySql(self.unit).add_actions(hook.subject, [rows[task_id] for task_id in messages], None, None)
        return len(MessageSql(self.unit).receive(list(messages.values())))

    def _needs(self, hook: HookSubscription) -> list[sa.ColumnElement[Any]]:
        """Return the conditions for an ended task that needs a hook. `_message` checks its function exactly."""
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        conditions = [
            unindexed_text(tasks.c.queue) == hook.queue,
            tasks.c.max_attempts != QUESTION_ATTEMPTS,
            ~is_stopping(self.tables, tasks.c.number),
            ~self._has_entry(hook.subject, RETRY, RESOLVE),
            # In every release, only `if_open` cancels a task without this entry.
            (tasks.c.state != states.CANCELLED) | tasks.c.key.is_(None) | self._has_entry(CANCEL),
        ]
        function, *others = hook.hook_functions
        if function is not None and not others:
            conditions.append(
                by_number(may_have_function(or_excerpt(self.tables, inbox.c.payload), function), inbox, tasks)
            )
        return conditions

    def _has_entry(self, *subjects: str) -> sa.ColumnElement[bool]:
        journal = self.tables.journal
        entries = sa.select(journal.c.fence).where(journal.c.number == self.tables.tasks.c.number)
        return entries.where(journal.c.subject.in_(subjects)).limit(1).scalar_subquery().is_not(None)

    def _message(self, hook: HookSubscription, row: StoredTaskRow) -> NewMessage | None:
        function = hook.hook_functions.get(None) or hook.hook_functions.get(function_of(decoded(row.payload)))
        if function is None:
            return None
        if hook.is_of_app and depth_in(decoded_values(row.carried)) == DEPTH_MAX:
            warn_once(LOOPING.format(function=function))
            return None
        payload = {FUNCTION_KEY: function, "task_id": row.task_id}
        message = message_from(row.sender, hook.hook_queue, payload, self.settings, message_id="hook", reply_to=None)
        message_id = hook_message_id(row.task_id, function)
        inherited = {name: getattr(row, name) for name in ("carried", "traceparent", "priority", "tenant")}
        inherited["title"] = row.title or f"Hook for task {short_id(row.task_id)}"
        task_id = canonical.task_id(row.sender, message_id)
        message = replace(message, message_id=message_id, task_id=task_id, **inherited)
        message = replace(message, max_attempts=int(hook.max_attempts), has_default_attempts=False)
        if type(hook.max_attempts) is ExtendableAttempts:
            message.extend_attempts(self.settings.attempts_max)
        return message
