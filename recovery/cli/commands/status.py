"""`recovery status`, `watch`, `pause` and `unpause`."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from typing import Annotated, Any

import typer

from recovery import Concern, FailureGroup, FunctionStats, Overview, Queue, QueueFlow, QueueStatus, Task, WorkerStatus
from recovery.cli.commands.limit import describe_limit
from recovery.cli.options import AsJson, By, Database, Why, duration
from recovery.cli.output.terminal import cut, table, table_with_notes, without_empty_column, wrapped
from recovery.model import states
from recovery.model.chunks import unchanged_text
from recovery.model.cut_texts import progress_of
from recovery.model.durations import ago, clock_time, span
from recovery.model.encoding.display import one_line, printable
from recovery.model.excerpts import Reading, reading
from recovery.model.failures import masked_cause, short_error
from recovery.model.labels import listed_label, paused_tenants_in, subject_of
from recovery.model.logs import Log
from recovery.model.secrets import MASK, masked_urls
from recovery.model.states import ASKED, TASK_PARKED
from recovery.model.suggestions import suggested
from recovery.model.tenants import WHOLE_QUEUE
from recovery.model.workload import deleted_early_note
from recovery.operations.attention import LARGE_TASKS, pause_text
from recovery.operations.attention.wording import HOP_LIMIT_ADVICE
from recovery.short_ids import short_id
from recovery.storage.urls import without_secrets

NAMED_MAX = 5
FUNCTIONS_MAX = 8
GROUPS_MAX = 3
Totals = Annotated[
    bool | None,
    typer.Option(
        "--totals/--no-totals",
        show_default=False,
        help=f"Count ended tasks and replies.  [default: with --json, or below {LARGE_TASKS:,} tasks]",
    ),
]
OneTenant = Annotated[str | None, typer.Option("--tenant", metavar="NAME", help="Only this tenant.")]
QueueName = Annotated[str, typer.Argument(metavar="QUEUE", hidden=True)]


def status(*, totals: Totals = None, database: Database, as_json: AsJson = False) -> None:
    """Show waiting and running tasks, workers, and what needs attention."""
    with database.open() as queue, reading(Reading.EXCERPTS):
        if as_json:
            print(json.dumps(status_document(queue, totals=totals is not False)))
        else:
            print(
                "\n".join(
                    [printable(f"Database  {without_secrets(database.url)}"), "", *overview(queue, totals=totals)]
                )
            )


def watch(
    *,
    every: Annotated[
        float, typer.Option("--every", metavar="TIME", parser=duration(0.1, 86_400), help="The refresh interval.")
    ] = 2.0,
    database: Database,
) -> None:
    """Show the output of `status`, and keep it up to date. Press Ctrl-C to exit."""
    clear = "\x1b[H\x1b[2J" if sys.stdout.isatty() else ""
    with database.open() as queue, reading(Reading.EXCERPTS):
        try:
            while True:
                lines = [cut(f"{time.strftime('%H:%M:%S')}  {without_secrets(database.url)}"), "", *overview(queue)]
                print(clear + "\n".join(lines), flush=True)
                time.sleep(every)
        except KeyboardInterrupt:
            print()


def status_document(queue: Queue, *, totals: bool) -> dict[str, Any]:
    """Return the JSON object that `recovery status --json` prints."""
    current = queue.overview()
    queues = (
        [asdict(status) for status in queue.queues()]
        if totals
        else [asdict(status) | {"ended": None} for status in current.queues]
    )
    return (asdict(queue.counts()) if totals else {}) | {
        "queues": queues,
        "workers": [asdict(worker) for worker in queue.workers()],
        "replies_to_deliver": current.replies_to_deliver,
        "workload": asdict(queue.workload()),
        "backlogs": [asdict(backlog) for backlog in current.backlogs],
        "jobs": [asdict(job) for job in current.jobs],
        "has_more_jobs": current.has_more_jobs,
        "tenants": [asdict(tenant) for tenant in current.tenants],
        "attention": [asdict(concern) for concern in current.attention],
    }


def overview(queue: Queue, *, totals: bool | None = None) -> list[str]:
    """Return the lines that `recovery status` prints.

    `totals` adds the counts of ended tasks. Counting is slow in a large database, so there it is off by default.
    """
    current = queue.overview()
    totals = not current.is_large if totals is None else totals
    lines = queue_lines(queue.queues() if totals else current.queues, current.as_of, totals=totals)
    lines += [wrapped(one_line(str(backlog))) for backlog in current.backlogs]
    lines += [describe_limit(status) for status in current.queues if status.limit]
    if not totals:
        lines.append(f"To count the ended tasks too: {suggested('status', totals=True)}")
    lines += [line for status in current.queues for line in tenant_lines(current, status)]
    lines += job_lines(current)
    workload = queue.workload()
    flows = workload.queues if any(flow.slots or flow.ended for flow in workload.queues) else ()
    lines += [*flow_lines(flows), *function_lines(workload.functions)]
    if any(flow.is_estimate for flow in flows) or any(stats.is_estimate for stats in workload.functions):
        lines.append("~ marks an estimate from a sample.")
    if workload.deleted_early:
        lines.append(wrapped(deleted_early_note(workload.deleted_early)))
    replies = f"Replies  {current.replies_to_deliver} to deliver"
    if totals:
        delivery = queue.counts().delivery
        kept = delivery["pending"] + delivery["sending"] - current.replies_to_deliver
        replies += f", {delivery['sent']} delivered, {delivery['dead']} given up"
        replies += f", {kept} kept until collected" if kept > 0 else ""
    lines += ["", *worker_lines(queue, current.workers, current.as_of), "", replies]
    problems = [line for concern in current.attention for line in concern_lines(concern)]
    return ["Needs attention", *problems, "", *lines] if problems else lines


def concern_lines(concern: Concern) -> Iterator[str]:
    """Yield one entry of the "Needs attention" list in `recovery status`: a problem and a command to deal with it.

    An entry about failed tasks also lists the most common errors.
    """
    yield wrapped(f"  {one_line(concern.headline or concern.sentence)}")
    if concern.headline and concern.kind == states.HOP_LIMIT:
        yield f"    {HOP_LIMIT_ADVICE}"
    for group in concern.groups[:GROUPS_MAX]:
        count = f"about {group.count}" if group.is_estimate else str(group.count)
        times = " to ".join(dict.fromkeys(clock_time(at)[-8:] for at in (group.first_at, group.last_at) if at))
        yield wrapped(f"    {count} of {subject_of(group.function, group.queue)}, {times}")
        for text in group.texts:
            yield wrapped(f"      {text.count} with {short_error(text.error)}", 6)
        if not group.texts:
            yield wrapped(f"      {short_error(group.error)}", 6)
        elif group.other_text_count() > 0:
            yield f"      {group.other_text_count()} with other errors from the same place"
        yield f"      {command_of(group)}"
    if concern.groups[GROUPS_MAX:]:
        others = concern.count - sum(group.count for group in concern.groups[:GROUPS_MAX])
        yield f"    {'about ' * concern.groups[0].is_estimate}{others} more in smaller groups"
    elif concern.groups and concern.groups[0].is_estimate:
        yield "    The groups come from a sample, which can miss small ones."
    for command in (concern.command, *concern.other_commands):
        yield f"    {masked_urls(command)}"
        if masked_urls(command) != command:
            yield f"    Replace {MASK} first. With --json, this command is shown whole."


def command_of(group: FailureGroup) -> str:
    """Return the command for a group of failures. If that would reveal a secret, suggest a look at one of them."""
    command = group.retry_command or group.list_command
    if masked_urls(command) == command and masked_cause(group.cause) == group.cause:
        return command
    return suggested("show", short_id(group.task_id))


def tenant_lines(current: Overview, queue: QueueStatus) -> list[str]:
    """Return a table of a queue's tenants with the most waiting tasks, and count its other paused ones."""
    rows = [(f"TENANTS OF {queue.queue}", "WAITING", "RUNNING", "OLDEST", "")]
    for status in current.tenants_of(queue.queue):
        oldest = "" if status.oldest_at is None else ago(current.as_of - status.oldest_at)
        note = one_line(status.paused or "") or ("at its limit" if status.is_at_limit else "")
        rows.append((status.tenant or "(no tenant)", str(status.waiting), str(status.running), oldest, note))
    lines = table_with_notes(rows, numbers=(1, 2, 3)) if rows[1:] else []
    if count := current.count_other_paused(queue):
        tenants = f"{count} {'more ' if lines else ''}tenant{' is' if count == 1 else 's are'}"
        lines.append(wrapped(f"{tenants} paused in {queue.queue!r}: {suggested('limit', queue.queue)}"))
    return ["", *lines] if lines else []


def job_lines(current: Overview) -> list[str]:
    """Return a table of the jobs that are under way."""
    now = current.as_of
    rows = [("JOB", "TENANT", "TASK", "AGE", "CHUNKS", "EXPIRES IN", "PROGRESS")]
    for job in current.jobs:
        notes = (progress_of(Log(job.progress, job.fraction)), unchanged_text(job.unchanged_chunks))
        figures = (ago(now - job.received_at), str(job.chunks), ago(max(0.0, job.deadline - now)))
        names = (subject_of(job.function, job.queue), job.tenant or "", short_id(job.task_id))
        rows.append((*names, *figures, "; ".join(filter(None, notes))))
    shown = without_empty_column(rows, "TENANT")
    lines = table_with_notes(shown, numbers=[shown[0].index(name) for name in ("AGE", "CHUNKS", "EXPIRES IN")])
    more = ["More jobs are under way. These are the ten oldest."] if current.has_more_jobs else []
    return ["", *lines, *more] if current.jobs else []


def flow_lines(flows: Sequence[QueueFlow]) -> list[str]:
    """Return a table with a row per queue: the tasks that arrived and ended in the last minute, and the busy slots."""
    rows = [("LAST MINUTE", "ARRIVED", "ENDED", "BUSY SLOTS")]
    for flow in flows:
        about = "~" * flow.is_estimate
        slots = "" if flow.slots is None else f"{flow.busy_slots} of {flow.slots}"
        rows.append((flow.queue, f"{about}{flow.arrived}", f"{about}{flow.ended}", slots))
    return ["", *table(rows, numbers=(1, 2, 3))] if flows else []


def function_lines(functions: Sequence[FunctionStats]) -> list[str]:
    """Return a table of each task function's outcome counts and run times in the last hour."""
    rows: list[tuple[str, ...]] = [("LAST HOUR", "DONE", "FAILED", "FAILED ATTEMPTS", "MEDIAN", "P95")]
    for stats in functions[:FUNCTIONS_MAX]:
        counts = (f"{'~' * stats.is_estimate}{count}" for count in (stats.done, stats.failed, stats.failed_attempts))
        times = ("" if seconds is None else span(seconds) for seconds in (stats.median_seconds, stats.p95_seconds))
        rows.append((f"{stats.function}()", *counts, *times))
    more = [f"--json has {len(functions) - FUNCTIONS_MAX} more functions."] if functions[FUNCTIONS_MAX:] else []
    return ["", *table(rows, numbers=(1, 2, 3, 4, 5)), *more] if functions else []


def queue_lines(queues: Sequence[QueueStatus], now: float, *, totals: bool) -> list[str]:
    """Return a table of task counts per queue."""
    # Do not count events as tasks. A wait for an event is already counted through its suspended task.
    queues = [
        replace(status, ended=status.ended - status.events, blocked=status.blocked - status.event_waits)
        for status in queues
    ]
    queues = [
        status for status in queues if replace(status, asked=0) != QueueStatus(status.queue, 0, 0, 0, 0, None, None)
    ]
    # Queues that contain only questions were omitted. They represent people, and are listed under "Needs attention".
    if not queues:
        return ["There are no tasks." if totals else "There are no open tasks."]
    parked = [state for state in TASK_PARKED if state != ASKED and any(getattr(status, state) for status in queues)]
    counts = ["waiting", "later", "running", *parked, *(["ended"] if totals else [])]
    rows = [("QUEUE", *map(str.upper, counts), "OLDEST", "")]
    for status in queues:
        oldest = "" if status.oldest_at is None else ago(now - status.oldest_at)
        rows.append((status.queue, *(str(getattr(status, name)) for name in counts), oldest, status.paused or ""))
    return table_with_notes(rows, numbers=range(1, len(counts) + 2))


def worker_lines(queue: Queue, workers: Sequence[WorkerStatus], now: float) -> list[str]:
    """Return a table of the active workers, followed by a line for each queue that a worker has paused."""
    if not workers:
        return ["No active workers: none has a recent heartbeat."]
    rows = [("WORKER", "QUEUES", "SEEN", "WORKS ON")]
    pauses = []
    for worker in workers:
        names = ", ".join(running_label(task, now) for task in map(queue.task, worker.claims[:NAMED_MAX]) if task)
        names = names if len(worker.claims) <= NAMED_MAX else f"{len(worker.claims)} tasks: {names}, …"
        rows.append((worker.owner, ", ".join(worker.queues), f"{ago(now - worker.seen_at)} ago", names))
        pauses += [
            wrapped(printable(f"{worker.owner} has {pause.queue!r} {pause_text(pause)}")) for pause in worker.pauses
        ]
    return table_with_notes(rows) + pauses


def running_label(task: Task, now: float) -> str:
    """Return a running task's name, preceded by how long it has been running."""
    return f"({ago(now - (task.started_at or now))}) {listed_label(task, is_quoted=True)}"


def pause(*, name: QueueName, tenant: OneTenant = None, by: By = None, why: Why = None, database: Database) -> None:
    """Stop workers from claiming tasks from QUEUE, or those of one tenant. Running tasks continue."""
    subject = _paused_subject(name, tenant)
    with database.open() as queue, reading(Reading.EXCERPTS):
        queue.pause(name, by, why, tenant=WHOLE_QUEUE if tenant is None else tenant)
        if tenant is not None and not queue.tasks(queue=name, tenant=tenant, state=states.OPEN, limit=1):
            print(f"Warning: {subject} has no open task. Check its spelling.", file=sys.stderr)
        elif not queue.has_open([name]) and not any(name in worker.queues for worker in queue.workers()):
            print(f"Warning: {subject} has no open task and no worker. Check its spelling.", file=sys.stderr)
    print(f"paused  {subject}  To resume: {suggested('unpause', name, tenant=tenant)}")


def unpause(*, name: QueueName, tenant: OneTenant = None, by: By = None, why: Why = None, database: Database) -> None:
    """Let workers claim tasks from QUEUE again.

    This also ends automatic pauses, such as after repeated failures. Tasks that were delayed by such a pause can be
    claimed right away. A tenant that was paused with --tenant or whole_tenant=True needs --tenant here too.
    """
    with database.open() as queue, reading(Reading.EXCERPTS):
        was_paused = queue.unpause(name, by, why, tenant=WHOLE_QUEUE if tenant is None else tenant)
        remaining = [paused_tenants_in(status) for status in queue.queues(with_ended=False) if status.queue == name]
    subject = _paused_subject(name, tenant)
    print(f"unpaused  {subject}" if was_paused else f"{subject} was not paused.")
    if tenant is None and any(remaining):
        command = suggested("unpause", name, tenant="TENANT")
        print(wrapped(f"Still paused: {one_line(remaining[0])}. To resume one: {command}"), file=sys.stderr)
    elif tenant is not None and not was_paused:
        hint = f"To end the queue's own pause, or one after failures: {suggested('unpause', name)}"
        print(wrapped(hint), file=sys.stderr)


def _paused_subject(queue: str, tenant: str | None) -> str:
    return repr(queue) if tenant is None else f"{tenant!r} in {queue!r}"
