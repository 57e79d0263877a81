"""Decide which facts about a database need attention, and in which order."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from itertools import starmap
from typing import Final

import sqlalchemy as sa

from recovery.model import overview as kinds
from recovery.model import states
from recovery.model.exchange import Declined
from recovery.model.messages import QueueStatus, WorkerStatus
from recovery.model.overview import Concern, Overview
from recovery.model.validation import checked_text
from recovery.operations.attention import wording
from recovery.operations.attention.backlogs import BEHIND_TASKS_MIN, Backlogs
from recovery.operations.attention.concern_queries import ConcernSql, Subject
from recovery.operations.attention.obstacles import obstacle
from recovery.operations.busiest_tenants import TENANTS_MAX, busiest_tenants
from recovery.operations.jobs import JOBS_MAX, oldest_jobs
from recovery.operations.listing import queues_of
from recovery.operations.long_runs import LongRuns
from recovery.repositories.sql.access.webhook_deliveries import WebhookSql
from recovery.repositories.sql.schedules.stored_schedules import ScheduleSql
from recovery.repositories.sql.tasks.rerun_entries import RerunSql
from recovery.repositories.sql.tasks.workers import WorkerSql
from recovery.repositories.sql.unit import Unit
from recovery.storage.moves import marks
from recovery.storage.settings import Settings

STALLED_MINUTES: Final = 5
SCHEDULE_LATE_SECONDS: Final = 120
"""How late a delivery and a schedule must be before they are reported. A restart or a deploy takes less."""
SKIPS_MIN: Final = 3
"""How many consecutive runs a schedule must skip, because its last task is still open, before it is reported."""
NEARLY_FULL: Final = 0.9
"""The share of its backlog limit from which a queue is reported."""
LARGE_TASKS: Final = 50_000
CUT_OFFS_MIN: Final = 5
"""How many shutdowns must have interrupted a task before it is reported."""
HELD_KEYS_MAX: Final = 5
RERUNS_MIN: Final = 3
"""How many of a function's tasks must have run again after a conflict before it is reported."""
SUCCESS_SECONDS: Final = 600
OUTAGE_FAILURES: Final = 5
SUCCESSES_PER_RETRY: Final = 10
"""The ratio of successes to retrying tasks at or above which a function's retries are not reported.

Successes are counted over the last `SUCCESS_SECONDS`.
"""
URGENCY: Final = (
    (kinds.QUEUE_PAUSED, kinds.WORKERS_PAUSED, kinds.NO_WORKER),
    (kinds.RUNNING_LONG, kinds.NOT_STOPPING, kinds.CUT_OFF),
    (kinds.OUTCOME_UNKNOWN,),
    (kinds.TENANT_PAUSED, Declined.PAUSED, Declined.UNKNOWN, states.FAILED, states.RETRYING),
    (kinds.KEY_HELD,),
    (kinds.QUEUE_FULL, kinds.WILL_EXPIRE, kinds.FALLING_BEHIND),
    (kinds.QUESTIONS,),
)
"""The kinds of concern in groups of equal urgency, most urgent first, so that causes precede their consequences.

Within a group, the concern with the highest count comes first. Kinds that are not listed come last.
"""


def overview(
    connection: sa.Connection, settings: Settings, sender: str | None = None, *, with_tenants: bool = False
) -> Overview:
    """Return the queues, the live workers and the problems that need attention.

    With `sender`, return nothing but the failures of that sender's tasks. `with_tenants` reads the open tasks again.
    """
    unit = Unit(connection, settings)
    if sender is not None:
        facts = ConcernSql(unit, checked_text(sender, "sender"))
        return Overview(facts.now, tuple(_failures(facts)))
    facts = ConcernSql(unit)
    workload = facts.workload
    queues = queues_of(workload.open, with_ended=False)
    if (departure := marks.read(connection, settings.tables).departure) is not None:
        return Overview(facts.now, (wording.moved(departure),), tuple(queues))
    workers = [worker for worker in WorkerSql(unit).seen(workload.open.may_be_running) if worker.is_alive]
    to_deliver, reply_concerns = _replies(facts)
    backlogs = Backlogs(workload)
    served = [status for status in queues if obstacle(status, workers) is None]
    has_pending = any(status.waiting or status.later for status in queues)
    has_running = any(status.running for status in queues)
    people = [status.queue for status in queues if status.asked]
    held = facts.held_functions() if has_pending else {}
    with_pause = {queue for queue, _ in held}
    cut_off = facts.cut_off(CUT_OFFS_MIN) if has_pending or has_running else None
    unknown = facts.unknown_outcomes()
    not_stopping = facts.not_stopping()
    concerns = (
        *(starmap(wording.questions, facts.question_counts()) if people else ()),
        *_blocked(queues, workers, backlogs),
        *(concern for status in queues for concern in _paused_tenants(backlogs, status)),
        *(LongRuns(workload).concerns() if has_running else ()),
        not_stopping and wording.not_stopping(not_stopping),
        cut_off and wording.cut_off(cut_off, CUT_OFFS_MIN),
        *starmap(wording.held_function, held.items()),
        *(_unknown_code(facts) if has_pending else ()),
        *_full_queues(queues),
        *(
            concern
            for status in served
            for concern in backlogs.concerns(status, workers, has_pause=status.queue in with_pause)
        ),
        *_failures(facts, held),
        *(map(wording.held_key, facts.held_keys(HELD_KEYS_MAX)) if any(status.blocked for status in queues) else ()),
        unknown and wording.unknown_outcomes(unknown),
        *starmap(wording.step_warning, facts.step_warnings()),
        *_frequent_reruns(unit, facts),
        *reply_concerns,
        *(_notices(facts, people) if people else ()),
        *(wording.refused(name, len(rows), rows[0].reason) for name, rows in WebhookSql(unit).refusals().items()),
        *_schedules(ScheduleSql(unit), facts.now, has_questions=bool(people)),
    )
    attention = tuple(sorted(filter(None, concerns), key=_urgency))
    is_large = workload.last_number - workload.first_number >= LARGE_TASKS
    large = filter(None, (backlogs.summary(status, is_served=status in served) for status in queues))
    jobs = oldest_jobs(unit) if has_pending or has_running else ()
    return Overview(
        facts.now,
        attention,
        tuple(queues),
        tuple(workers),
        to_deliver,
        is_large,
        tuple(large),
        jobs[:JOBS_MAX],
        has_more_jobs=len(jobs) > JOBS_MAX,
        tenants=busiest_tenants(workload.open, queues, facts.now) if with_tenants else (),
    )


def _urgency(concern: Concern) -> tuple[int, int]:
    ranks = [rank for rank, peers in enumerate(URGENCY) if concern.kind in peers]
    return (ranks[0], -concern.count) if ranks else (len(URGENCY), 0)


def _blocked(queues: Sequence[QueueStatus], workers: Sequence[WorkerStatus], backlogs: Backlogs) -> Iterator[Concern]:
    for status in queues:
        if status.waiting and (why := obstacle(status, workers)):
            backlog, *keys = backlogs.facts.of_queue(status)
            main_key = keys[0].key if keys and 2 * keys[0].size > backlog.size else None
            command = why.command or backlogs.worker_command(status.queue)
            count = backlog.size + backlog.paused_count
            yield wording.blocked(status.queue, count, main_key, why._replace(command=command))


def _paused_tenants(backlogs: Backlogs, status: QueueStatus) -> Iterator[Concern]:
    """Report the waiting tasks of the tenants that an operator has paused. Those with the fewest share one entry."""
    pauses = status.limit.operators_pauses() if status.limit and status.waiting else {}
    counts = backlogs.facts.of_paused_tenants(status) if pauses else Counter()
    tenants = sorted(counts, key=lambda tenant: -counts[tenant])
    for tenant in tenants[:TENANTS_MAX]:
        yield wording.tenant_paused(status.queue, counts[tenant], pauses[tenant], backlogs.now)
    if others := tenants[TENANTS_MAX:]:
        yield wording.more_tenants_paused(status.queue, sum(counts[tenant] for tenant in others), len(others))


def _full_queues(queues: Sequence[QueueStatus]) -> Iterator[Concern]:
    for status in queues:
        if status.limit is None:
            continue
        count = status.waiting + status.later + status.blocked
        if status.limit.backlog and count >= NEARLY_FULL * status.limit.backlog:
            yield wording.full(status.queue, count, status.limit.backlog)


def _unknown_code(facts: ConcernSql) -> Iterator[Concern]:
    if tasks := facts.unknown_code():
        yield wording.unknown_code(tasks)
        yield from starmap(wording.orphaned_schedule, facts.orphaned_schedules())


def _failures(facts: ConcernSql, held: Collection[Subject] = ()) -> Iterator[Concern]:
    """Report the failed tasks that nobody has dealt with, and the tasks that are waiting for an automatic retry."""
    for state in wording.BAD_ENDS:
        if tasks := facts.recent_failures(state):
            yield wording.failures(state, tasks)
    # Omit the retries of the paused functions in `held`, because the pause is reported separately.
    rarely_failing = set(_with_few_retries(facts))
    if tasks := facts.retries(held, rarely_failing):
        behind = facts.behind_retries(left_out={*held, *rarely_failing})
        yield wording.failures(states.RETRYING, tasks, behind if behind >= BEHIND_TASKS_MIN else 0)
    if any((counts := facts.old_failure_counts()).values()):
        yield wording.unsettled(counts)


def _with_few_retries(facts: ConcernSql) -> Iterator[Subject]:
    """Yield the task functions that fail so rarely that their automatic retries are not worth reporting."""
    counts = facts.retry_counts()
    done = facts.workload.done_counts(SUCCESS_SECONDS) if counts else {}
    for subject, count in counts.items():
        if SUCCESSES_PER_RETRY * count > done.get(subject, 0) or facts.behind_retries(only=subject) >= BEHIND_TASKS_MIN:
            continue
        if not facts.only_fails(subject, OUTAGE_FAILURES):
            yield subject


def _frequent_reruns(unit: Unit, facts: ConcernSql) -> Iterator[Concern]:
    """Report the task functions that often run again because of a conflict in their session."""
    for count in RerunSql(unit).recent_counts(facts.now):
        if count.total >= RERUNS_MIN:
            done = facts.workload.done_counts(facts.now - count.since + 1).get((count.queue, count.function), 0)
            if SUCCESSES_PER_RETRY * count.total >= done:
                yield wording.frequent_reruns(count, facts.now)


def _replies(facts: ConcernSql) -> tuple[int, list[Concern]]:
    """Return the number of replies that await delivery, and the problems with their delivery."""
    concerns = []
    to_deliver = facts.sending_count()
    if replies := facts.dead_replies():
        concerns.append(wording.undelivered(kinds.REPLIES_DEAD, replies))
    if replies := facts.failing_replies():
        to_deliver += replies.total
        concerns.append(wording.undelivered(kinds.REPLIES_RETRYING, replies))
    for recipient, count, stalled in facts.untried_replies(60 * STALLED_MINUTES):
        to_deliver += count
        if stalled:
            concerns.append(wording.stalled_replies(recipient, stalled, STALLED_MINUTES))
    return to_deliver, concerns


def _notices(facts: ConcernSql, people: Sequence[str]) -> Iterator[Concern]:
    """Report problems with delivering the notifications that tell people about their open questions."""
    if questions := facts.dead_notices():
        yield wording.undelivered(kinds.NOTICES_DEAD, questions)
    if questions := facts.failing_notices():
        yield wording.undelivered(kinds.NOTICES_RETRYING, questions)
    for person in people:
        if questions := facts.stalled_notices(person, 60 * STALLED_MINUTES):
            yield wording.stalled_notices(person, questions, STALLED_MINUTES)


def _schedules(schedules: ScheduleSql, now: float, *, has_questions: bool) -> Iterator[Concern]:
    """Report the schedules that are broken, overdue, delayed because the clock was set back, or skipping runs."""
    due = schedules.due(now)
    if broken := [row for row in due if row.error]:
        yield wording.broken_schedules(broken)
    if late := [row for row in due if not row.error and row.next_at <= now - SCHEDULE_LATE_SECONDS]:
        yield wording.late_schedules(late)
    if ahead := schedules.ahead(now):
        yield wording.schedules_ahead(ahead, now)
    if has_questions and (asking := [schedule for schedule in schedules.all() if schedule.skips_for_question]):
        yield wording.skipped_runs(kinds.SCHEDULES_ASKING, asking)
    if skipping := [schedule for schedule in schedules.blocked_by_overlap(SKIPS_MIN) if schedule.question is None]:
        yield wording.skipped_runs(kinds.SCHEDULES_SKIPPING, skipping)
