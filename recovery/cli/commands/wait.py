"""`recovery wait`."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict
from typing import Annotated, Final

import typer

from recovery import Queue, Task
from recovery.cli.options import AsJson, DatabaseOrService, call_with_retry, duration_option, explain_or_exit
from recovery.cli.output.terminal import print_error
from recovery.model.cut_texts import masked_text
from recovery.model.encoding.conversion import result_as_text
from recovery.model.encoding.display import escape_multiline, one_line, printable
from recovery.model.failures import readable
from recovery.model.states import DONE, PENDING, TASK_PARKED
from recovery.model.suggestions import for_this_database, suggested
from recovery.queue.queue import pauses
from recovery.short_ids import short_id
from recovery.storage.alarm import Alarm
from recovery.storage.settings import WEEK_SECONDS

NOTICE_SECONDS: Final = 3.0
"""The delay after which `recovery wait` prints why the task is still waiting."""
SHOWN_FILES_MAX: Final = 10
Follow = Annotated[
    bool, typer.Option("--follow", help="If --if-open drops the task, wait for the one that runs in its place.")
]
Timeout = Annotated[float, duration_option("Stop waiting after this long, like 10m.")]


def wait_and_print(queue: Queue, task_id: str, timeout: float, *, as_json: bool, follow: bool = False) -> int:
    """Wait for a task, and print its result. Return the exit code."""
    until = time.monotonic() + timeout

    def end_within(seconds: float) -> Task:
        return call_with_retry(
            lambda: queue.wait(task_id, max(0.0, min(until - time.monotonic(), seconds)), follow=follow), until
        )

    try:
        task = end_within(NOTICE_SECONDS)
    except TimeoutError:
        explanation = call_with_retry(lambda: queue.explain(task_id), until)
        if explanation.task.state in (PENDING, *TASK_PARKED):
            reason = for_this_database(masked_text(explanation.next))
            print(f"Waiting: {printable(reason)}", file=sys.stderr, flush=True)
        try:
            task = end_within(timeout)
        except TimeoutError:
            command = suggested("show", short_id(task_id))
            raise TimeoutError(f"The task has not ended yet. Wait again, or see: {command}") from None
    if as_json:
        print(json.dumps(asdict(task)), flush=True)
    elif task.state == DONE:
        # Escape the result only on a terminal. In a pipe or a file it is data, and must not be changed.
        text = result_as_text(task.result)
        print(escape_multiline(text) if sys.stdout.isatty() else text, flush=True)
        for remark in agent_remarks(task):
            print(remark, file=sys.stderr, flush=True)
    else:
        command = suggested("show", short_id(task.task_id))
        why = f": {one_line(masked_text(task.reason or ''))}" if readable(task.reason) else ""
        hint = " To wait for that task, add --follow." if task.superseded_by else ""
        print_error(f"The task is {task.state}{why}.{hint} See: {command}")
    return int(task.state != DONE)


def agent_remarks(task: Task) -> Iterator[str]:
    """Yield the lines that summarize a coding agent's work, such as its Git branch and the files that it changed."""
    result = task.result if isinstance(task.result, dict) else {}
    if isinstance(result.get("changes"), str) and "answer" in result:
        yield f"Changes: {one_line(result['changes'])}"
        yield from _file_lines(result.get("changed_files"))
    if isinstance(result.get("branch"), str):
        yield f"Branch: {one_line(result['branch'])}"
    if isinstance(result.get("commit"), str) and "answer" in result:
        yield f"Commit: {one_line(result['commit'])}"
    if isinstance(result.get("check"), str) and "answer" in result:
        yield f"Passed: {one_line('; '.join(str(result['check']).strip().splitlines()))}"
    if isinstance(result.get("kept_worktree"), str):
        yield f"Kept for 7 days: {one_line(result['kept_worktree'])}"
        yield "Not included in the commit:"
        yield from _file_lines(result.get("uncommitted"))
    if isinstance(tools := result.get("denied_tools"), list) and tools:
        yield f"Denied tools: {one_line(', '.join(map(str, tools)))}. The work may be incomplete."


def _file_lines(paths: object) -> Iterator[str]:
    if isinstance(paths, list):
        yield from (f"  {one_line(str(path))}" for path in paths[:SHOWN_FILES_MAX])
        if len(paths) > SHOWN_FILES_MAX:
            yield "  and more"


def wait(
    *,
    task_id: Annotated[str | None, typer.Argument(metavar="TASK", hidden=True)] = None,
    queue_name: Annotated[
        str | None,
        typer.Option("--queue", metavar="NAME", help="Instead, wait until this queue has a claimable task."),
    ] = None,
    timeout: Timeout = WEEK_SECONDS,
    follow: Follow = False,
    database: DatabaseOrService,
    as_json: AsJson = False,
) -> None:
    """Wait until a task ends, and print its result.

    TASK is a task id, its first 8 or more characters, or a message id. The exit code is 1 if the task did not succeed,
    or did not end in time.
    """
    if (task_id is None) == (queue_name is None):
        raise typer.BadParameter("Specify a task, or a queue with --queue.")
    with database.open() as queue:
        try:
            if task_id is None:
                count = wait_for_work(queue, queue_name or "", timeout)
                text = f"{count} waiting in {queue_name!r}"
                print(json.dumps({"queue": queue_name, "waiting": count}) if as_json else text, flush=True)
                return
            code = wait_and_print(
                queue, explain_or_exit(queue, task_id).task_id, timeout, as_json=as_json, follow=follow
            )
        except TimeoutError as error:
            print_error(error)
            code = 1
    raise typer.Exit(code)


def wait_for_work(queue: Queue, name: str, timeout: float) -> int:
    """Wait until a queue has tasks that can be claimed, and return their number. Raises TimeoutError."""
    until = time.monotonic() + timeout
    queue.has_open([name])  # Raises Unauthorized if the token may not see this queue's tasks.
    alarm = Alarm()
    with queue.runtime.watch_tasks([name], alarm.wake):
        for pause_seconds in pauses(timeout):
            queues = call_with_retry(lambda: queue.queues(with_ended=False), until)
            waiting = [status.waiting for status in queues if status.queue == name]
            if any(waiting):
                return waiting[0]
            alarm.sleep(pause_seconds)
    raise TimeoutError(f"No task arrived in {name!r}.")
