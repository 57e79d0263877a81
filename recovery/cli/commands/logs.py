"""`recovery logs`."""

from __future__ import annotations

import json
import sys
import time
from dataclasses import asdict, replace
from typing import Annotated, Final

import typer

from recovery import Explanation, Queue
from recovery.cli.commands.tasks import latest_retry
from recovery.cli.options import (
    ID_CHARACTERS,
    AsJson,
    DatabaseOrService,
    TaskId,
    call_with_retry,
    explained,
)
from recovery.model.encoding.display import harmless, one_line
from recovery.model.logs import Log, without_colours
from recovery.model.states import DONE, RUNNING, SUSPENDED, TASK_ENDED, TASK_OPEN
from recovery.model.suggestions import for_this_database, suggested
from recovery.model.workflows.steps import StepKind

POLL_SECONDS: Final = 0.5


def logs(
    *,
    task_id: TaskId,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing new output until the task ends.")
    ] = False,
    exact: Annotated[bool, typer.Option("--exact", help="Print this task's log, even if it was retried.")] = False,
    database: DatabaseOrService,
    as_json: AsJson = False,
) -> None:
    """Print the most recent output of a task, or of its latest retry. Progress goes to standard error.

    TASK is a task id, its first 8 or more characters, or a message id. With --follow, the exit code is 1 if the task
    did not succeed.
    """
    with database.open() as queue:
        story = explained(queue, task_id)
        story = story if exact else latest_retry(queue, story.task) or story
        printer = Printer(as_json=as_json)
        if story.task.retry_of is not None:
            earlier = suggested("logs", story.task.retry_of[:ID_CHARACTERS], exact=True)
            printer.remark(f"This is a retry. For the earlier log: {earlier}")
        if follow:
            raise typer.Exit(follow_to_end(queue, story.task_id, printer))
        if (log := queue.logs(story.task_id)) is None:
            printer.remark(f"The task is {story.task.state}, and has reported no output or progress.")
        else:
            printer.print_news(log)
            printer.end_line()


class Printer:
    """Prints each part of a log once."""

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self._last = Log()
        self._is_in_line = False

    def print_news(self, log: Log) -> None:
        """Print what has changed since the last call."""
        last, self._last = self._last, log
        output = log.after(last.end)
        if self._as_json:
            if log != last:
                print(json.dumps(asdict(replace(log, output=output))), flush=True)
            return
        if log.end - last.end > len(output):
            self.remark("(Earlier output was not kept.)")
        if output:
            print(harmless(without_colours(output)), end="", flush=True)
            self._is_in_line = not output.endswith(("\n", "\r"))
        if log.progress_line() not in ("", last.progress_line()):
            self.remark(f"Progress: {log.progress_line()}")

    def remark(self, text: str) -> None:
        """Print a line of our own."""
        self.end_line()
        print(one_line(text), file=sys.stderr, flush=True)

    def end_line(self) -> None:
        """End the output's last line on a terminal."""
        if self._is_in_line and sys.stdout.isatty():
            print(flush=True)
        self._is_in_line = False


def say_what_it_waits_for(story: Explanation, printer: Printer) -> None:
    """Print why a task does not run, and how to follow its first open call."""
    printer.remark(f"Waiting: {for_this_database(story.next)}")
    calls = [step.task_id for step in story.steps if step.state in TASK_OPEN and step.kind == StepKind.CALL]
    if calls and calls[0]:
        printer.remark(f"For the call's output: {suggested('logs', calls[0][:ID_CHARACTERS], follow=True)}")


def follow_to_end(queue: Queue, task_id: str, printer: Printer) -> int:
    """Print output as it comes, and what the task waits for whenever it does not run. Return the exit code."""
    state = RUNNING
    last_next = ""
    while True:
        # In this order: the last output is stored together with the end.
        story, log = call_with_retry(lambda: (queue.explain(task_id), queue.logs(task_id)))
        if log is not None:
            printer.print_news(log)
        if story.task.state in TASK_ENDED:
            printer.remark(f"Ended: {story.ending}")
            return int(story.task.state != DONE)
        # Between two looks, a suspended task can run and begin to wait for something else.
        if story.task.state not in (state, RUNNING) or (story.task.state == SUSPENDED and story.next != last_next):
            say_what_it_waits_for(story, printer)
        state = story.task.state
        last_next = story.next
        time.sleep(POLL_SECONDS if state == RUNNING else 4 * POLL_SECONDS)
