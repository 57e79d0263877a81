"""The sentences and the suggested commands for the problems that need attention. No other code reads these texts."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from recovery import system
from recovery.model import overview as kinds
from recovery.model import states
from recovery.model.durations import ago
from recovery.model.exchange import HOOK_QUEUE_SUFFIX, Declined
from recovery.model.failures import short_error
from recovery.model.labels import subject_of
from recovery.model.messages import PauseKind, QueueStatus, WorkerPause, WorkerSlots
from recovery.model.overview import BAD_END_HOURS, EXAMPLES_MAX, Concern
from recovery.model.queue_limits import TenantPause
from recovery.model.schedules import FUNCTION_PREFIX, Schedule
from recovery.model.suggestions import app_queues, is_app_known, suggested
from recovery.model.tenants import named_tenants
from recovery.model.workload import busy_text
from recovery.operations.attention.backlog_queries import Backlog
from recovery.operations.attention.concern_queries import Affected, Held, HeldKey, Subject
from recovery.operations.growth import Growth
from recovery.operations.workload_statistics import MINUTE
from recovery.repositories.sql.access.webhook_deliveries import REFUSALS_MAX
from recovery.repositories.sql.schedules.stored_schedules import ScheduleTimeRow
from recovery.repositories.sql.tasks.rerun_entries import OUTSIDE_WORK_REMEDY, RerunCount
from recovery.short_ids import short_id
from recovery.storage.moves.marks import Departure

BAD_ENDS: Final = {
    states.FAILED: "failed",
    states.EXPIRED: "expired",
    states.HOP_LIMIT: "reached the hop or chain limit",
}
HOP_LIMIT_ADVICE: Final = "See max_hops and chain_tasks_max. To continue a long job, return NextChunk."
STEP_WARNINGS: Final = {
    kinds.STEPS_DIFFER: "differed from stored steps, and may have skipped or repeated an effect,",
    kinds.STEP_UNCOMMITTED: "skipped a step that had not committed its changes, which may be lost,",
    kinds.ONCE_LATE: "had a `once` function that returned too late, and may have run twice,",
    kinds.EVENT_REPEATED: "got the same event twice, because a loop waits for the same name again,",
    kinds.EVENT_LATE: "may have missed an event, because it arrived after the wait had expired,",
}
NEEDS_OTHER_CODE: Final = (
    "Once a worker has the new code, it runs them within ten minutes. If the code is already the newest, add a removed "
    "parameter again with a default, or give a renamed function its old name as an alias. If the function has moved to "
    "another queue, add the old one to its other_queues. If a field was removed or is not needed, give its type the "
    'pydantic setting extra="ignore"'
)
RESUMES: Final = "Fix the cause, and they resume by themselves"


class Obstacle(NamedTuple):
    """The reason why no worker is claiming a queue's tasks, such as "no worker serves the queue"."""

    kind: str
    # Phrased to follow the word "but".
    reason: str
    command: str | None = None
    """The command that fixes the problem, or None if a worker must be started.

    The command for starting a worker depends on the waiting tasks, so the caller builds it.
    """
    can_unpause: bool = False


NO_WORKER: Final = Obstacle(kinds.NO_WORKER, "no worker serves the queue")


def queue_paused(status: QueueStatus) -> Obstacle:
    """Describe an operator's pause."""
    command = suggested("unpause", status.queue)
    return Obstacle(kinds.QUEUE_PAUSED, f"the queue is {status.paused}", command, can_unpause=True)


def workers_paused(pause: WorkerPause, kind: str, worker_count: int) -> Obstacle:
    """Describe the pause that all workers of a queue have taken, with the remedy for its kind."""
    who = "its worker is" if worker_count == 1 else f"its {worker_count} workers are"
    reason = f"{who} {pause_text(pause)}"
    match kind:
        case PauseKind.STOPPING:
            return Obstacle(kinds.WORKERS_PAUSED, reason)
        case PauseKind.FAILURES:
            command = suggested("list", queue=pause.queue)
            return Obstacle(kinds.WORKERS_PAUSED, f"{reason.rstrip('.')}. {RESUMES}", command, can_unpause=True)
        case PauseKind.POSTPONED:
            return Obstacle(kinds.WORKERS_PAUSED, reason, suggested("unpause", pause.queue), can_unpause=True)
        case PauseKind.BUSY:
            reason += ". This pause ends by itself"
    return Obstacle(kinds.WORKERS_PAUSED, reason, suggested("watch"))


def pause_text(pause: WorkerPause) -> str:
    """Describe for display why a worker has stopped claiming from a queue, and until when."""
    until = "" if pause.until is None else time.strftime(" until %Y-%m-%d %H:%M:%S", system.local_time(pause.until))
    return f"paused{until}: {short_error(pause.reason)}"


def blocked(queue: str, count: int, main_key: str | None, why: Obstacle) -> Concern:
    """Describe a backlog that no worker is claiming from."""
    about_key = "" if main_key is None else f", most of them for the key {main_key!r}"
    sentence = f"{count} waiting in {queue!r}{about_key}, but {why.reason}"
    if why.kind == kinds.NO_WORKER and _app_lacks(queue):
        sentence += f", and the App does not have it. If a function has moved, add {queue!r} to its other_queues"
        sentence += ". If another program serves it, start that"
    return Concern(why.kind, count, sentence, why.command or "", queue, can_unpause=why.can_unpause)


def tenant_paused(queue: str, count: int, pause: TenantPause, now: float) -> Concern:
    """Describe an operator's pause of a tenant."""
    sentence = f"{count} waiting in {queue!r}, but their tenant {pause.tenant!r} is {pause.describe(now)}"
    command = suggested("unpause", queue, tenant=pause.tenant)
    return Concern(kinds.TENANT_PAUSED, count, sentence, command, queue, tenant=pause.tenant, can_unpause=True)


def more_tenants_paused(queue: str, count: int, tenant_count: int) -> Concern:
    """Sum up the paused tenants that have no entry of their own."""
    tenants = "1 more paused tenant" if tenant_count == 1 else f"{tenant_count} more paused tenants"
    sentence = f"{count} waiting in {queue!r} for {tenants}"
    return Concern(kinds.TENANT_PAUSED, count, sentence, suggested("limit", queue), queue)


def worker_command(queue: str, slots: int | None, *, names_function: bool) -> str:
    """Return a suggested command for starting a worker on the queue. If the App lacks it, list its tasks instead."""
    if _app_lacks(queue):
        return suggested("list", state=states.OPEN, queue=queue)
    code = {"app": "MODULE:APP"} if names_function else {"handler": "MODULE:FUNCTION"}
    return suggested(
        "work", queue=queue, slots=None if slots is None else str(slots), **({} if is_app_known() else code)
    )


def _app_lacks(queue: str) -> bool:
    queues = app_queues()
    return queues is not None and queue not in queues and queue.removesuffix(HOOK_QUEUE_SUFFIX) not in queues


def will_expire(queue: str, backlog: Backlog, count: int, rate: float) -> str:
    """Say how many tasks of a backlog will expire."""
    return f"About {count} of the {_waiting(queue, backlog)} will expire at {_per_minute(rate)} a minute"


def falling_behind(queue: str, backlog: Backlog, waited: float, growth: Growth, *, is_estimate: bool) -> str:
    """Say that a backlog keeps growing."""
    about = "about " if is_estimate else ""
    flows = f"{about}{_per_minute(growth.arrival_rate)} arrive and {_per_minute(growth.start_rate)} start a minute"
    return f"{_waiting(queue, backlog)}, for up to {ago(waited)}, and it keeps falling behind: {flows}"


def key_cause(key: Backlog, *, is_whole_backlog: bool) -> str:
    """Name a key as the cause of a backlog."""
    most = "" if is_whole_backlog else f", and {key.key!r} has the most: {key.size}"
    return f"Tasks with the same key run one at a time{most}"


def limit_cause(reason: str, full_slots: WorkerSlots | None) -> str:
    """Name a queue's limit as the cause of a backlog."""
    return reason if full_slots is None else f"{reason}, and {busy_text(full_slots)}"


def idle_slots_cause(slots: WorkerSlots) -> str:
    """Say that a backlog is not for lack of slots."""
    return f"{busy_text(slots)}, so a limit or a pause may hold it back"


def busy_slots_cause(slots: WorkerSlots | None, running: int) -> str:
    """Name the lack of slots as the cause of a backlog."""
    return f"{f'{running} are running' if slots is None else busy_text(slots)}; add slots or workers"


def with_causes(sentence: str, causes: Sequence[str]) -> str:
    """Append the causes of a backlog to its description."""
    return ". ".join([sentence, *(cause[0].upper() + cause[1:] for cause in causes)])


def full(queue: str, count: int, limit: int) -> Concern:
    """Describe a queue that is at or near its backlog limit."""
    state = "full, and refuses new tasks" if count >= limit else "nearly full"
    sentence = f"The queue {queue!r} is {state}: {count:,} wait, and its backlog limit is {limit:,}"
    return Concern(kinds.QUEUE_FULL, count, sentence, suggested("limit", queue), queue)


def questions(person: str, count: int) -> Concern:
    """Describe a person's open questions."""
    sentence = f"{'1 question waits' if count == 1 else f'{count} questions wait'} for {person!r}"
    return Concern(kinds.QUESTIONS, count, sentence, suggested("questions", to=person), person)


def held_function(subject: Subject, held: Held) -> Concern:
    """Describe a function that workers have paused."""
    queue, function = subject
    groups = held.tasks.groups
    # A task that has not run has no error of its own, only the worker's reason for the pause.
    error = groups[0].error if groups else held.tasks.error
    trial = f"in {ago(held.trial_seconds)}" if held.trial_seconds >= 1 else "due"
    behind = f", and {held.behind} more wait for their keys" if held.behind else ""
    share = f" ({'about ' * groups[0].is_estimate}{groups[0].count} tasks)" if groups[1:] else ""
    example = ", for example" if groups and groups[0].texts else ""
    cause = f"{subject_of(function, queue)}{example}: {short_error(error).rstrip('.')}{share}"
    of_tenants = f" for {named_tenants(held.tenants)}" if held.tenants else ""
    example_id = groups[0].task_id if groups else next(iter(held.tasks.task_ids), "")
    return Concern(
        Declined.PAUSED.value,
        held.tasks.total + held.behind,
        f"{cause}. {held.tasks.total} held by a pause{of_tenants}{behind}, next trial {trial}. {RESUMES}",
        suggested("show", short_id(example_id)),
        queue,
        held.tasks.task_ids,
        can_unpause=True,
        function=function,
        tenant=held.tenants[0] if len(held.tenants) == 1 else None,
    )


def unknown_code(tasks: Affected) -> Concern:
    """Describe the tasks whose function or parameter the workers lack."""
    concern = _with_error(Declined.UNKNOWN.value, tasks, f"{tasks.total} put off by workers")
    return replace(concern, sentence=f"{concern.sentence}. {NEEDS_OTHER_CODE}")


def orphaned_schedule(name: str, last_task_id: str) -> Concern:
    """Describe a schedule whose function is gone."""
    sentence = f"The schedule {name!r} calls a function that the workers do not have"
    command = suggested("schedule remove", name)
    return Concern(kinds.SCHEDULE_LEFT_BEHIND, 1, sentence, command, task_ids=(last_task_id,))


def cut_off(tasks: Affected, times: int) -> Concern:
    """Describe the tasks that shutdowns keep interrupting."""
    sentence = (
        f"{tasks.total} cut off by a shutdown {times} times or more. A task may need longer than its process lives, as "
        "under gunicorn's --max-requests. Restart less often, split it up, or run it with `recovery work`"
    )
    return _with_error(kinds.CUT_OFF, tasks, sentence)


def not_stopping(tasks: Affected) -> Concern:
    """Describe the cancelled tasks whose handler keeps running."""
    sentence = (
        f"{tasks.total} cancelled or expired, but still running. Such a task keeps its key, and its on_abandoned "
        "hooks wait. If it hangs, restart its worker"
    )
    return _with_error(kinds.NOT_STOPPING, tasks, sentence)


def unknown_outcomes(calls: Affected) -> Concern:
    """Describe the calls that may have taken effect, although they did not succeed."""
    what = "1 call" if calls.total == 1 else f"{calls.total} calls"
    sentence = (
        f"{what} with max_attempts=1 did not succeed, but may have taken effect. Check that before you retry, or use "
        '`recovery resolve`. A function declares that nothing happened with `raise Permanent("declined") from None`'
    )
    command = suggested("list", state=states.OUTCOME_UNKNOWN) if calls.total > 1 else None
    return _with_error(kinds.OUTCOME_UNKNOWN, calls._replace(error=""), sentence, command)


def moved(departure: Departure) -> Concern:
    """Describe a queue that a move has closed."""
    status = "Its tasks here are an old copy" if departure.is_done else "The move is unfinished"
    sentence = f"`recovery move` closed this queue on {departure.time} UTC. {status}"
    return Concern(kinds.MOVED, 1, sentence, suggested("doctor"))


def failures(state: str, tasks: Affected, behind: int = 0) -> Concern:
    """Describe the tasks that have failed or will be retried, and quote their most common error."""
    if state == states.RETRYING:
        headline = f"{tasks.total} will be tried again after an error"
        headline += f" ({behind} more wait for their keys)" if behind else ""
        command = suggested("list", state=state)
    else:
        headline = f"{tasks.total} {BAD_ENDS[state]} in the last {BAD_END_HOURS} hours"
        command = suggested("list", state=state, since=f"{BAD_END_HOURS}h")
    groups = tasks.groups
    concern = _with_error(state, tasks._replace(error=groups[0].error) if groups else tasks, headline, command)
    if groups[1:]:
        share = f"{'about ' if groups[0].is_estimate else ''}{groups[0].count} of them"
        errors = " errors such as" if groups[0].texts else ""
        concern = replace(concern, sentence=f"{headline}, {share} with{errors}: {short_error(groups[0].error)}")
    if state == states.HOP_LIMIT:
        concern = replace(concern, sentence=f"{concern.sentence}. {HOP_LIMIT_ADVICE}")
    # The groups may not cover all retries, and `status` prints only the first few.
    others = (suggested("retry", state=state, now=True),) if state == states.RETRYING and groups[1:] else ()
    return replace(concern, groups=groups, headline=headline if groups else None, other_commands=others)


def held_key(key: HeldKey) -> Concern:
    """Describe the tasks that wait for a key whose task keeps failing."""
    sentence = (
        f"{key.blocked_count} waiting in {key.queue!r} for the key {key.key!r}, whose task has failed "
        f"{key.attempts} times: {short_error(key.error).rstrip('.')}. "
        "Retry it now, cancel it to let them pass, or list them"
    )
    retry = suggested("retry", short_id(key.failing_id), now=True)
    others = (
        suggested("cancel", short_id(key.holder_id)),
        suggested("list", state=states.BLOCKED, queue=key.queue, key=key.key),
    )
    return Concern(
        kinds.KEY_HELD, key.blocked_count, sentence, retry, key.queue, (key.failing_id,), other_commands=others
    )


def unsettled(counts: Mapping[str, int]) -> Concern:
    """Describe the old failures that nobody has dealt with, given their number in each state."""
    total = sum(counts.values())
    ends = ", ".join(f"{counts[state]} {verb}" for state, verb in BAD_ENDS.items() if counts[state])
    sentence = f"{ends} more than {BAD_END_HOURS} hours ago, and nobody has retried or resolved"
    command = suggested("list", state=max(BAD_ENDS, key=counts.__getitem__))
    return Concern(kinds.UNSETTLED, total, f"{sentence} {'it' if total == 1 else 'them'}", command)


def step_warning(kind: str, tasks: Affected) -> Concern:
    """Describe the workflows that got one kind of warning."""
    return _with_error(kind, tasks, f"{tasks.total} {STEP_WARNINGS[kind]} in the last {BAD_END_HOURS} hours")


def frequent_reruns(count: RerunCount, now: float) -> Concern:
    """Describe a task function that often runs again because of a conflict in its session."""
    minutes = int(now - count.since) // MINUTE + 1
    sentence = (
        f"{count.total} tasks of {subject_of(count.function, count.queue)} ran twice or more in the last {minutes} "
        f"min, because other transactions changed the same rows. {OUTSIDE_WORK_REMEDY}. Their histories name the "
        "column, and say how to avoid the conflict"
    )
    return _with_error(kinds.RERUNS, Affected(count.total, (count.task_id,)), sentence)


def undelivered(kind: str, rows: Affected) -> Concern:
    """Describe the replies or questions whose delivery has failed."""
    what = (_replies if kind in (kinds.REPLIES_DEAD, kinds.REPLIES_RETRYING) else _questions)(rows.total)
    if kind in (kinds.REPLIES_DEAD, kinds.NOTICES_DEAD):
        return _with_error(kind, rows, f"{what} could not be delivered", suggested("replay", all=True))
    return _with_error(kind, rows, f"{what} will be delivered again after an error")


def stalled_replies(recipient: str, rows: Affected, minutes: int) -> Concern:
    """Describe the replies that nobody is delivering."""
    sentence = f"{_replies(rows.total)} to {recipient!r} waiting for more than {minutes} minutes"
    return _with_error(kinds.REPLIES_STALLED, rows, sentence, suggested("deliver", **{"as": recipient, "to": "URL"}))


def stalled_notices(person: str, rows: Affected, minutes: int) -> Concern:
    """Describe the questions that nobody is delivering."""
    sentence = f"{_questions(rows.total)} to {person!r} not delivered within {minutes} minutes"
    command = suggested("deliver", questions=True, **{"as": person, "to": "URL"})
    return _with_error(kinds.NOTICES_STALLED, rows, sentence, command)


def refused(webhook: str, count: int, reason: str) -> Concern:
    """Describe the deliveries that a webhook has refused."""
    what = "1 delivery" if count == 1 else f"{count}{' or more' if count >= REFUSALS_MAX else ''} deliveries"
    sentence = f"{what} refused by the webhook {webhook!r}"
    return _with_error(kinds.WEBHOOK_REFUSED, Affected(count, (), reason), sentence, suggested("webhook list"))


def broken_schedules(rows: Sequence[ScheduleTimeRow]) -> Concern:
    """Describe the schedules that cannot fire."""
    sentence = f"{_schedules(rows)} cannot fire: {short_error(rows[0].error or '')}"
    return Concern(kinds.SCHEDULES_BROKEN, len(rows), sentence, suggested("schedule list"))


def late_schedules(rows: Sequence[ScheduleTimeRow]) -> Concern:
    """Describe the schedules that no process has fired."""
    sentence = f"{_schedules(rows)} did not fire on time: schedules need a running worker or service"
    is_declared = rows[0].name.startswith(FUNCTION_PREFIX)  # Its tasks need a worker too.
    work = suggested("work") if is_app_known() else suggested("work", app="MODULE:APP")
    return Concern(kinds.SCHEDULES_LATE, len(rows), sentence, work if is_declared else suggested("serve"))


def schedules_ahead(rows: Sequence[ScheduleTimeRow], now: float) -> Concern:
    """Describe the schedules whose next time is too far away."""
    wait = ago(min(row.next_at for row in rows) - now)
    sentence = f"{_schedules(rows)} will not fire for {wait}, because the clock was set back"
    return Concern(kinds.SCHEDULES_AHEAD, len(rows), sentence, suggested("schedule unpause", rows[0].name))


def skipped_runs(kind: str, schedules: Sequence[Schedule]) -> Concern:
    """Report schedules that are stuck, because their previous task is waiting for an answer or is still open."""
    until = "a question is answered" if kind == kinds.SCHEDULES_ASKING else "an earlier task has ended"
    task_ids = tuple(str(schedule.question or schedule.last_task_id) for schedule in schedules[:EXAMPLES_MAX])
    return _with_error(
        kind, Affected(len(schedules), task_ids), f"{_schedules(schedules)} will skip every run until {until}"
    )


def _with_error(kind: str, rows: Affected, sentence: str, command: str | None = None) -> Concern:
    """Build a concern that quotes an example error, if there is one. The default command shows the first task."""
    example = "" if rows.total == 1 else ", for example"
    ending = f"{example}: {short_error(rows.error)}" if rows.error else ""
    command = command or suggested("show", short_id(rows.task_ids[0]))
    return Concern(kind, rows.total, sentence + ending, command, task_ids=rows.task_ids)


def _waiting(queue: str, backlog: Backlog) -> str:
    return f"{backlog.size} waiting in {queue!r}" + ("" if backlog.key is None else f" for the key {backlog.key!r}")


def _per_minute(rate: float) -> str:
    return f"{MINUTE * rate:.0f}" if MINUTE * rate >= 10 else f"{MINUTE * rate:.2g}"


def _schedules(rows: Sequence[ScheduleTimeRow | Schedule]) -> str:
    return f"The schedule {rows[0].name!r}" + (f" and {len(rows) - 1} more" if len(rows) > 1 else "")


def _replies(count: int) -> str:
    return "1 reply" if count == 1 else f"{count} replies"


def _questions(count: int) -> str:
    return "1 question" if count == 1 else f"{count} questions"
