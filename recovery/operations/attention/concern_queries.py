"""The queries behind the problems that need attention.

To stay fast on large databases, they use partial indexes, and read only a sample of the successful tasks.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery.model import overview as kinds
from recovery.model import states
from recovery.model.exchange import TRIAL_SECONDS, Declined
from recovery.model.overview import BAD_END_HOURS, EXAMPLES_MAX, FailureGroup
from recovery.model.tenants import FOR_TENANT
from recovery.model.workflows.steps import Note
from recovery.operations.failure_groups import FailureGroups
from recovery.operations.workload_statistics import WorkloadSql
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.delivery.notices import of_notice
from recovery.repositories.sql.delivery.replies import ReplySql
from recovery.repositories.sql.entries import TASK, EntryKind, last_failed_at, of_last_attempt
from recovery.repositories.sql.messages.keys import blocked_tasks
from recovery.repositories.sql.retention.deleted_runs import DeletedRunSql
from recovery.repositories.sql.retries.put_off import is_put_off
from recovery.repositories.sql.retries.unknown_outcomes import awaits_settling
from recovery.repositories.sql.schedules.declarations import DeclarationSql, is_live
from recovery.repositories.sql.stopping import StoppingSql
from recovery.repositories.sql.tasks.lists import function_name, has_state, is_unsettled
from recovery.repositories.sql.unit import Unit
from recovery.repositories.sql.workflows.questions import is_open_question
from recovery.storage.backends.sql import unindexed_number
from recovery.storage.schema import WARNING, in_state, is_running
from recovery.storage.settings import WEEK_SECONDS

KIND_BY_NOTE: Final[dict[str, str]] = {
    Note.SKIPPED_UNCOMMITTED: kinds.STEP_UNCOMMITTED,
    Note.LATE: kinds.ONCE_LATE,
    Note.SAME_EVENT: kinds.EVENT_REPEATED,
    Note.LATE_EVENT: kinds.EVENT_LATE,
}
COLLECTS_SECONDS: Final = WEEK_SECONDS
"""How long after its last delivery a recipient is still expected to collect its replies."""
KEEPS_FAILING_ATTEMPTS: Final = 3
"""After this many failed attempts, a task is reported even if its function's other tasks succeed."""
Subject = tuple[str, str | None]
"""A pair of a queue name and a task function name. The function name is None for tasks without a function."""


class Affected(NamedTuple):
    """The tasks or replies that a problem affects: how many, a few of their task ids, and an example error."""

    total: int
    task_ids: tuple[str, ...]
    error: str = ""
    groups: tuple[FailureGroup, ...] = ()


class Held(NamedTuple):
    """The tasks that a function's pause holds up. `behind` counts those that wait for their keys.

    `tenants` has the tenants of the tasks that were put off. It is empty if one of them has none.
    """

    tasks: Affected
    behind: int
    trial_seconds: float
    tenants: list[str]


class HeldKey(NamedTuple):
    """A key for which tasks wait, because its task, or a call of that task, keeps failing."""

    queue: str
    key: str
    blocked_count: int
    holder_id: str
    failing_id: str
    attempts: int
    error: str


class ConcernSql(Sql):
    """Reads the facts for the status overview. With `sender`, failures are those of that sender's tasks."""

    def __init__(self, unit: Unit, sender: str | None = None) -> None:
        super().__init__(unit)
        self.workload = WorkloadSql(unit)
        self.now = self.workload.now
        self._has_returned = self.workload.open.may_have_returned
        self._is_retrying = has_state(self.tables, states.RETRYING) & self._has_returned
        inbox = self.tables.inbox
        sent_by = sa.select(inbox.c.sender).where(inbox.c.number == self.tables.tasks.c.number).scalar_subquery()
        self._is_wanted = sa.true() if sender is None else sent_by == sender

    def question_counts(self) -> list[tuple[str, int]]:
        """Return each person who has open questions, with their number."""
        tasks = self.tables.tasks
        is_open = in_state(tasks, states.ASKED) & (tasks.c.deadline > self.now)
        counts = sa.select(tasks.c.queue, sa.func.count().label("total")).where(is_open).group_by(tasks.c.queue)
        return sorted((row.queue, row.total) for row in self.execute(counts))

    def held_functions(self) -> dict[Subject, Held]:
        """Return the task functions that workers have paused, as after repeated failures."""
        is_held = is_put_off(self.tables, Declined.PAUSED) & self._has_returned
        tasks = self.tables.tasks
        # After `unpause`, all of these tasks are claimable.
        is_still_held = (unindexed_number(tasks.c.available_at) > self.now) & is_held
        subjects = sa.select(tasks.c.queue, function_name(self.tables)).where(is_still_held).distinct()
        rows: Any = self.execute(subjects).all()
        return {(queue, function): self._held(queue, function, is_held) for queue, function in sorted(rows, key=str)}

    def _held(self, queue: str, function: str | None, is_held: sa.ColumnElement[bool]) -> Held:
        tasks = self.tables.tasks
        is_member = self._has_returned & self._matches_subject((queue, function))
        is_retrying = has_state(self.tables, states.RETRYING) & is_member
        was_given_back = in_state(tasks, states.PENDING) & is_member & (is_retrying | is_held)
        rows = self._rows(tasks, was_given_back, tasks.c.claimed_at.desc()) or Affected(0, ())
        groups = FailureGroups(self.unit).largest(states.RETRYING, is_retrying, self._count(is_retrying))
        trial_seconds = self._next_trial_at(is_member, is_held) - self.now
        paused_tenant = sa.case((of_last_attempt(self.tables, "reason").contains(f"'{FOR_TENANT}"), tasks.c.tenant))
        tenants = set(self.execute(sa.select(paused_tenant).where(is_member, is_held).distinct()).scalars())
        names = [] if None in tenants else sorted(tenants)
        return Held(rows._replace(groups=groups), self._blocked_behind(was_given_back), trial_seconds, names)

    def _blocked_behind(self, is_holder: sa.ColumnElement[bool]) -> int:
        """Count the blocked tasks whose key is held by a task that matches `is_holder`."""
        tasks = self.tables.tasks
        line = blocked_tasks(tasks.alias("line"), tasks.c.queue, tasks.c.key).order_by(None)
        size = line.with_only_columns(sa.func.count(), maintain_column_froms=True).correlate(tasks).scalar_subquery()
        return int(self.execute(sa.select(sa.func.sum(size)).where(is_holder, tasks.c.key.is_not(None))).scalar() or 0)

    def _next_trial_at(self, is_member: sa.ColumnElement[bool], is_held: sa.ColumnElement[bool]) -> float:
        """Return when a worker will next try a paused function, to see whether it works again."""
        tasks = self.tables.tasks
        failed_at = last_failed_at(self.tables)
        was_retried = in_state(tasks, states.PENDING) & (tasks.c.attempts > 1) & is_member
        retried_at = self.execute(sa.select(sa.func.max(failed_at)).where(was_retried)).scalar() or 0.0
        returns_at = self.execute(sa.select(sa.func.min(tasks.c.available_at)).where(is_held, is_member)).scalar()
        return float(max(returns_at or self.now, retried_at + TRIAL_SECONDS))

    def _matches_subject(self, subject: Subject) -> sa.ColumnElement[bool]:
        queue, function = subject
        return (self.tables.tasks.c.queue == queue) & function_name(self.tables).is_not_distinct_from(function)

    def unknown_code(self) -> Affected | None:
        """Return the tasks that went back in the queue because the worker lacks their function or a parameter."""
        tasks = self.tables.tasks
        is_unknown = is_put_off(self.tables, Declined.UNKNOWN) & self._has_returned
        return self._rows(tasks, is_unknown, tasks.c.claimed_at.desc(), of_last_attempt(self.tables, "reason"))

    def orphaned_schedules(self) -> Iterator[tuple[str, str]]:
        """Yield the name and last task of each schedule that no live worker declares, and whose code is unknown."""
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        is_unknown = is_put_off(self.tables, Declined.UNKNOWN) & self._has_returned
        for name, row in sorted(DeclarationSql(self.unit).all().rows.items()):
            if row.last_task_id is None or row.paused is not None or is_live(row, self.now):
                continue
            number = sa.select(inbox.c.number).where(inbox.c.task_id == row.last_task_id).scalar_subquery()
            if self.execute(sa.select(is_unknown).where(tasks.c.number == number)).scalar():
                yield name, row.last_task_id

    def cut_off(self, times: int) -> Affected | None:
        """Return the open tasks that shutdowns have interrupted at least this often since their last stored chunk."""
        tasks = self.tables.tasks
        journal = self.tables.journal
        is_release = (journal.c.subject == TASK) & (journal.c.kind == EntryKind.RELEASED.value)
        is_shutdown = is_release & (journal.c.reason == states.WORKER_STOPPED)
        later = journal.alias("later")
        is_later = (later.c.number == journal.c.number, later.c.subject == TASK, later.c.fence > journal.c.fence)
        chunk = sa.select(later.c.fence).where(*is_later, later.c.kind == EntryKind.CHUNK.value).limit(1)
        is_shutdown &= chunk.scalar_subquery().is_(None)
        count = sa.select(sa.func.count()).where(journal.c.number == tasks.c.number, is_shutdown).scalar_subquery()
        is_frequent = sa.case((tasks.c.fence >= times, count >= times), else_=sa.false())
        open_tasks = (
            is_running(tasks) & self.workload.open.may_be_running,
            in_state(tasks, states.PENDING) & self._has_returned,
        )
        parts = [part for each in open_tasks if (part := self._rows(tasks, each & is_frequent, tasks.c.fence.desc()))]
        task_ids = [task_id for part in parts for task_id in part.task_ids]
        return Affected(sum(part.total for part in parts), tuple(task_ids[:EXAMPLES_MAX])) if parts else None

    def not_stopping(self) -> Affected | None:
        """Return the cancelled tasks whose handler has not stopped within a lease."""
        task_ids = StoppingSql(self.unit).hanging()
        return Affected(len(task_ids), tuple(task_ids[:EXAMPLES_MAX])) if task_ids else None

    def unknown_outcomes(self) -> Affected | None:
        """Return the calls that were interrupted in their only attempt within the last week, and are not settled."""
        tasks = self.tables.tasks
        return self._rows(tasks, awaits_settling(self.tables), unindexed_number(tasks.c.ended_at).desc())

    def recent_failures(self, state: str) -> Affected | None:
        """Return the tasks that ended in this state in the last day, and that nobody has dealt with."""
        return self._grouped(state, self._is_unsettled() & self._is_recent())

    def old_failure_counts(self) -> dict[str, int]:
        """Count, by state, the tasks that failed earlier and have still not been dealt with."""
        is_old = self._is_unsettled() & ~self._is_recent()
        return {state: self._count(has_state(self.tables, state) & is_old) for state in states.TASK_BAD_ENDS}

    def _is_recent(self) -> sa.ColumnElement[bool]:
        return self.tables.tasks.c.ended_at >= self.now - 3_600 * BAD_END_HOURS

    def _is_unsettled(self) -> sa.ColumnElement[bool]:
        tasks = self.tables.tasks
        # SQLite uses a partial index only if the query repeats its full condition.
        is_indexed = in_state(tasks, *states.TASK_BAD_ENDS)
        return is_indexed & self._is_wanted & is_unsettled(self.tables)

    def retry_counts(self) -> dict[Subject, int]:
        """Count the tasks that are waiting for an automatic retry, by function."""
        retries = sa.select(self.tables.tasks.c.queue, function_name(self.tables))
        subjects = retries.where(self._is_retrying, self._is_wanted).subquery().c
        counts: Any = self.execute(sa.select(*subjects, sa.func.count()).group_by(*subjects)).all()
        return {(queue, function): count for queue, function, count in counts}

    def retries(self, held: Collection[Subject], rarely_failing: Collection[Subject]) -> Affected | None:
        """Return the tasks that are waiting for an automatic retry, except those of the `held` functions.

        Of the `rarely_failing` functions, return only the tasks that keep failing.
        """
        is_notable = self._is_not_among(rarely_failing) | (self.tables.tasks.c.attempts >= KEEPS_FAILING_ATTEMPTS)
        is_wanted = self._has_returned & self._is_wanted & self._is_not_among(held)
        return self._grouped(states.RETRYING, is_wanted & is_notable)

    def behind_retries(self, *, only: Subject | None = None, left_out: Collection[Subject] = ()) -> int:
        """Count the tasks that are blocked because an earlier task with the same key keeps failing."""
        is_member = self._is_not_among(left_out) if only is None else self._matches_subject(only)
        return self._blocked_behind(
            self._is_retrying & (self.tables.tasks.c.attempts > 1) & self._is_wanted & is_member
        )

    def held_keys(self, limit: int) -> list[HeldKey]:
        """Return the keys with the most tasks behind one that has failed more than once."""
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        above = tasks.alias("above")
        may_hold_key = tasks.c.key.is_not(None) | tasks.c.caller.is_not(None)
        place = ("number", "caller", "queue", "key")
        failures = sa.select(tasks.c.number.label("failing"), tasks.c.attempts, tasks.c.last_error, *tasks.c[place])
        chain = failures.where(self._is_retrying, tasks.c.attempts > 1, may_hold_key).cte(recursive=True)
        callers = sa.select(chain.c.failing, chain.c.attempts, chain.c.last_error, *above.c[place])
        chain = chain.union_all(callers.where(above.c.number == chain.c.caller))
        line = blocked_tasks(tasks.alias("line"), chain.c.queue, chain.c.key).order_by(None)
        size = line.with_only_columns(sa.func.count(), maintain_column_froms=True).correlate(chain).scalar_subquery()
        by_holder: dict[int, Any] = {}
        for row in self.execute(sa.select(chain, size.label("size")).where(chain.c.key.is_not(None), size > 0)):
            by_holder.setdefault(row.number, row)

        def task_id(number: int) -> str:
            return self.execute(sa.select(inbox.c.task_id).where(inbox.c.number == number)).scalar() or ""

        return [
            HeldKey(
                row.queue, row.key, row.size, task_id(row.number), task_id(row.failing), row.attempts, row.last_error
            )
            for row in sorted(by_holder.values(), key=lambda row: (-row.size, row.number))[:limit]
        ]

    def _is_not_among(self, subjects: Collection[Subject]) -> sa.ColumnElement[bool]:
        return sa.and_(sa.true(), *(~self._matches_subject(subject) for subject in subjects))

    def only_fails(self, subject: Subject, failure_count: int) -> bool:
        """Return whether this many tasks have failed since a function's last success, as in an outage."""
        failed_at = last_failed_at(self.tables).label("failed_at")
        starts = sa.select(failed_at).where(self._is_retrying, self._is_wanted, self._matches_subject(subject))
        since = self.execute(starts.order_by(failed_at.desc()).offset(failure_count - 1).limit(1)).scalar()
        return since is not None and not self.workload.done_counts(self.now - since + 1).get(subject)

    def _grouped(self, state: str, is_wanted: sa.ColumnElement[bool]) -> Affected | None:
        tasks = self.tables.tasks
        condition = has_state(self.tables, state) & is_wanted
        at = tasks.c.claimed_at if state == states.RETRYING else tasks.c.ended_at
        rows = self._rows(tasks, condition, at.desc())
        return rows and rows._replace(groups=FailureGroups(self.unit).largest(state, condition, rows.total))

    def step_warnings(self) -> Iterator[tuple[str, Affected]]:
        """Yield the last day's warnings about workflows by kind, such as a replay that differed from its steps."""
        journal = self.tables.journal
        inbox = self.tables.inbox
        is_warning = journal.c.kind == sa.literal_column(f"'{WARNING}'")
        is_recent = is_warning & (journal.c.ended_at >= self.now - 3_600 * BAD_END_HOURS)
        warnings = sa.select(journal.c.number, journal.c.subject).where(is_recent)
        rows = self.execute(warnings.order_by(journal.c.ended_at.desc(), journal.c.number)).all()
        for kind in (kinds.STEPS_DIFFER, *KIND_BY_NOTE.values()):
            numbers = list(
                dict.fromkeys(row.number for row in rows if KIND_BY_NOTE.get(row.subject, kinds.STEPS_DIFFER) == kind)
            )
            if numbers:
                ids = (sa.select(inbox.c.task_id).where(inbox.c.number == number) for number in numbers[:EXAMPLES_MAX])
                yield kind, Affected(len(numbers), tuple(self.execute(query).scalar() or "" for query in ids))

    def dead_replies(self) -> Affected | None:
        """Return the replies that could not be delivered."""
        outbox = self.tables.outbox
        is_dead = in_state(outbox, states.DEAD) & outbox.c.ended_at.is_not(None)
        return self._rows(outbox, is_dead, outbox.c.ended_at.desc())

    def failing_replies(self) -> Affected | None:
        """Return the replies that are pending after a failed delivery."""
        outbox = self.tables.outbox
        is_failing = in_state(outbox, states.PENDING) & outbox.c.last_error.is_not(None)
        # The last condition always holds. It makes SQLite choose the index of failing replies.
        return self._rows(outbox, is_failing & (outbox.c.attempts >= 0), outbox.c.attempts.desc())

    def sending_count(self) -> int:
        """Count the replies that are being delivered."""
        return self._count(in_state(self.tables.outbox, states.SENDING))

    def untried_replies(self, stalled_seconds: float) -> Iterator[tuple[str, int, Affected | None]]:
        """Yield each recipient who collects replies, how many nobody has tried to deliver, and those that are old."""
        outbox = self.tables.outbox
        recipients = ReplySql(self.unit).recipients()
        delivered_at = DeletedRunSql(self.unit).delivered_at() if recipients else {}
        for name in recipients:
            had_deleted_reply = name in delivered_at and delivered_at[name] > self.now - COLLECTS_SECONDS
            if not had_deleted_reply and not self._has_recent_delivery(outbox, name):
                continue
            # Hide the name from PostgreSQL's planner, which would overestimate the matches and scan all pending
            # replies.
            unseen = sa.select(sa.literal(name)).scalar_subquery()
            is_untried = in_state(outbox, states.PENDING) & outbox.c.last_error.is_(None)
            is_untried &= outbox.c.recipient.between(unseen, unseen)
            is_old = outbox.c.available_at <= self.now - stalled_seconds
            yield name, self._count(is_untried), self._rows(outbox, is_untried & is_old, outbox.c.recipient)

    def dead_notices(self) -> Affected | None:
        """Return the open questions whose notification could not be delivered."""
        return self._notices(of_notice(self.tables, "state") == states.DEAD)

    def failing_notices(self) -> Affected | None:
        """Return the open questions whose notification is pending after a failed delivery."""
        has_failed = of_notice(self.tables, "last_error").is_not(None)
        return self._notices(of_notice(self.tables, "ended_at").is_(None) & has_failed)

    def stalled_notices(self, person: str, seconds: float) -> Affected | None:
        """Return a person's old questions that nobody has tried to deliver, if the person usually gets them."""
        if not self._has_recent_delivery(self.tables.notices, person):
            return None
        tasks = self.tables.tasks
        is_untried = of_notice(self.tables, "ended_at").is_(None) & of_notice(self.tables, "last_error").is_(None)
        return self._notices(is_untried & (tasks.c.received_at <= self.now - seconds) & (tasks.c.queue == person))

    def _notices(self, condition: sa.ColumnElement[bool]) -> Affected | None:
        tasks = self.tables.tasks
        error = of_notice(self.tables, "last_error")
        return self._rows(tasks, is_open_question(self.tables) & condition, tasks.c.received_at, error)

    def _has_recent_delivery(self, outbox: sa.Table, recipient: str) -> bool:
        """Return whether anything in the given table was delivered to this recipient in the last week."""
        # A sender that only uses `wait` never collects its replies, so its undelivered replies are not a problem.
        lately = (outbox.c.recipient == recipient, outbox.c.ended_at > self.now - COLLECTS_SECONDS)
        last = sa.select(outbox.c.ended_at).where(in_state(outbox, states.SENT), *lately)
        return self.execute(last.order_by(outbox.c.ended_at.desc()).limit(1)).first() is not None

    def _count(self, condition: sa.ColumnElement[bool]) -> int:
        return int(self.execute(sa.select(sa.func.count()).where(condition)).scalar_one())

    def _rows(
        self,
        table: sa.Table,
        condition: sa.ColumnElement[bool],
        order: sa.ColumnElement[Any],
        last_error: sa.ColumnElement[Any] | None = None,
    ) -> Affected | None:
        inbox = self.tables.inbox
        outbox = self.tables.outbox
        task_id = sa.select(inbox.c.task_id).where(inbox.c.number == table.c.number).label("task_id")
        last_error = table.c.last_error if last_error is None else last_error.label("last_error")
        examples = sa.select(task_id, table.c.number, table.c.state, last_error).where(condition)
        rows = self.execute(examples.order_by(order, table.c.number).limit(EXAMPLES_MAX)).all()
        if not rows:
            return None
        error = rows[0].last_error
        if rows[0].state in states.TASK_BAD_ENDS:
            reason = sa.select(outbox.c.result).where(outbox.c.number == rows[0].number)
            error = json.loads(self.execute(reason).scalar() or "null")
        return Affected(self._count(condition), tuple(row.task_id or "" for row in rows), error or "")
