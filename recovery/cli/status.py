"""`recovery status`, `watch`, `pause` and `unpause`."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated, Any

import typer

from recovery import Queue, QueueStatus, Task, WorkerStatus
from recovery.cli.options import AsJson, By, TablePrefix, Url, Why, message_name, opened, shown
from recovery.cli.terminal import cut, one_line, table
from recovery.model.suggestions import suggested
from recovery.operations.explain import LATELY_SECONDS, ago
from recovery.operations.listing import unworked

DAY_SECONDS = 86_400.0
QueueName = Annotated[str, typer.Argument(metavar="QUEUE", hidden=True)]


def status(*, url: Url, table_prefix: TablePrefix = "", as_json: AsJson = False) -> None:
    """Show what waits, what runs, who works, and what needs attention."""
    with opened(Queue, url, table_prefix) as queue:
        if as_json:
            print(json.dumps(facts(queue)))
        else:
            print("\n".join([cut(f"Database  {shown(url)}"), "", *overview(queue)]))


def watch(
    *,
    every: Annotated[float, typer.Option("--every", min=0.1, metavar="SECONDS", help="How often to look.")] = 2.0,
    url: Url,
    table_prefix: TablePrefix = "",
) -> None:
    """Show the same as `status`, again and again. End it with Ctrl-C."""
    clear = "\x1b[H\x1b[2J" if sys.stdout.isatty() else ""
    with opened(Queue, url, table_prefix) as queue:
        try:
            while True:
                lines = [cut(f"{time.strftime('%H:%M:%S')}  {shown(url)}"), "", *overview(queue)]
                print(clear + "\n".join(lines), flush=True)
                time.sleep(every)
        except KeyboardInterrupt:
            print()


def facts(queue: Queue) -> dict[str, Any]:
    """Return everything as one object."""
    queues, workers = queue.queues(), queue.workers()
    listed = {"queues": [asdict(one) for one in queues], "workers": [asdict(worker) for worker in workers]}
    return asdict(queue.counts()) | listed


def overview(queue: Queue) -> list[str]:
    """Return the lines of `status`."""
    now = time.time()
    queues, workers = queue.queues(), queue.workers()
    delivery = queue.counts().delivery
    failed = [task for task in queue.tasks(state="failed", since=now - DAY_SECONDS, limit=1_000) if not task.retried_as]
    waiting = delivery["pending"] + delivery["sending"]
    lines = queue_lines(queues, now) if queues else ["There are no tasks."]
    lines += ["", *worker_lines(queue, workers, now)]
    lines += ["", f"Replies  {waiting} to deliver, {delivery['sent']} delivered, {delivery['dead']} given up"]
    problems = attention(queues, workers, failed, delivery["dead"], now) + failing(queue)
    return [*lines, "", "Needs attention", *problems] if problems else lines


def queue_lines(queues: Sequence[QueueStatus], now: float) -> list[str]:
    """Return the table of the queues."""
    rows = [("QUEUE", "WAITING", "LATER", "RUNNING", "ENDED", "OLDEST", "")]
    for one in queues:
        oldest = "" if one.oldest_at is None else ago(now - one.oldest_at)
        counts = (str(one.waiting), str(one.later), str(one.running), str(one.ended))
        rows.append((one.queue, *counts, oldest, one.paused or ""))
    return table(rows, numbers=(1, 2, 3, 4, 5))


def worker_lines(queue: Queue, workers: Sequence[WorkerStatus], now: float) -> list[str]:
    """Return the table of the workers that were seen lately."""
    workers = [worker for worker in workers if now - worker.seen_at < LATELY_SECONDS]
    if not workers:
        return ["No worker was seen lately."]
    rows = [("WORKER", "QUEUES", "SEEN", "WORKS ON")]
    for worker in workers:
        names = ", ".join(message_name(queue, task_id) for task_id in worker.claims)
        rows.append((worker.owner, ", ".join(worker.queues), f"{ago(now - worker.seen_at)} ago", names))
    return table(rows)


def attention(
    queues: Sequence[QueueStatus], workers: Sequence[WorkerStatus], failed: Sequence[Task], dead: int, now: float
) -> list[str]:
    """Return what is stuck, each with the command that helps."""
    lines = []
    for one in unworked(queues, [worker for worker in workers if now - worker.seen_at < LATELY_SECONDS]):
        if one.paused:
            command = suggested("unpause", one.queue)
            lines.append(f"  {one.waiting} waiting in {one.queue!r}, which is paused: {command}")
        else:
            lines.append(
                f"  {one.waiting} waiting in {one.queue!r} without a worker: {suggested('work', queue=one.queue)} …"
            )
    if failed:
        lines.append(f"  {len(failed)} failed in the last 24 hours: {suggested('list', state='failed')}")
    if dead:
        lines.append(f"  {dead} replies could not be delivered: {suggested('replay', all=True)}")
    return lines


def failing(queue: Queue) -> list[str]:
    """Return what is tried again and again, each with its last error."""
    tasks = [task for task in queue.tasks(state="pending", limit=1_000) if task.attempts and task.last_error]
    lines = []
    for name in sorted({task.queue for task in tasks}):
        of_queue = [task for task in tasks if task.queue == name]
        error = one_line(of_queue[0].last_error)
        lines.append(f"  {len(of_queue)} of {name!r} will be tried again: {error}")
    replies = [reply for reply in queue.replies(state="pending", limit=1_000) if reply.last_error]
    if replies:
        error = one_line(replies[-1].last_error)
        lines.append(f"  {len(replies)} replies will be delivered again: {error}")
    return lines


def pause(*, name: QueueName, by: By = None, why: Why = None, url: Url, table_prefix: TablePrefix = "") -> None:
    """Let no task of QUEUE be claimed. Running tasks go on."""
    with opened(Queue, url, table_prefix) as queue:
        queue.pause(name, by, why)
    print(f"paused  {name!r}  Go on with: {suggested('unpause', name)}")


def unpause(*, name: QueueName, by: By = None, url: Url, table_prefix: TablePrefix = "") -> None:
    """Let tasks of QUEUE be claimed again."""
    with opened(Queue, url, table_prefix) as queue:
        was_paused = queue.unpause(name, by)
    print(f"unpaused  {name!r}" if was_paused else f"{name!r} was not paused.")
