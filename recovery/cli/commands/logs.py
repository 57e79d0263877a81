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
from recovery.cli.options import AsJson, DatabaseOrService, TaskId, call_with_retry, explain_or_exit
from recovery.model.cut_texts import masked_output, progress_of
from recovery.model.encoding.display import escape_multiline, one_line
from recovery.model.logs import Log
from recovery.model.secrets import masked_urls
from recovery.model.states import DONE, RUNNING, SUSPENDED, TASK_ENDED, TASK_OPEN
from recovery.model.suggestions import for_this_database, suggested
from recovery.model.workflows.steps import StepKind
from recovery.short_ids import short_id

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
        explanation = explain_or_exit(queue, task_id)
        explanation = explanation if exact else latest_retry(queue, explanation.task) or explanation
        printer = Printer(as_json=as_json)
        if explanation.task.retry_of is not None:
            earlier = suggested("logs", short_id(explanation.task.retry_of), exact=True)
            printer.remark(f"This is a retry. For the earlier log: {earlier}")
        if follow:
            raise typer.Exit(follow_to_end(queue, explanation.task_id, printer))
        if (log := queue.logs(explanation.task_id)) is None:
            printer.remark(f"The task is {explanation.task.state}, and has reported no output or progress.")
        else:
            printer.print_changes(log)
            printer.end_line()


class Printer:
    """Prints a task's log incrementally, so that repeated polling does not print the same output twice."""

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self._last = Log()
        self._is_in_line = False

    def print_changes(self, log: Log) -> None:
        """Print the output and progress that were added to the log since the previous call."""
        last, self._last = self._last, log
        output = log.after(last.end)
        if self._as_json:
            if log != last:
                print(json.dumps(asdict(replace(log, output=output))), flush=True)
            return
        is_cut = log.end - last.end > len(output)
        if is_cut:
            self.remark("(Earlier output was not kept.)")
        if output:
            print(escape_multiline(masked_output(output, is_cut=is_cut)), end="", flush=True)
            self._is_in_line = not output.endswith(("\n", "\r"))
        if log.progress_line() not in ("", last.progress_line()):
            self.remark(f"Progress: {progress_of(log)}")

    def remark(self, text: str) -> None:
        """Print a status message to standard error, separate from the task's own output."""
        self.end_line()
        print(one_line(masked_urls(text)), file=sys.stderr, flush=True)

    def end_line(self) -> None:
        """Print a newline if standard output is a terminal and the task's output stopped in the middle of a line."""
        if self._is_in_line and sys.stdout.isatty():
            print(flush=True)
        self._is_in_line = False


def print_wait_reason(explanation: Explanation, printer: Printer) -> None:
    """Print why a task is not running. If it waits for a child task, also print how to follow the child's log."""
    printer.remark(f"Waiting: {for_this_database(explanation.next)}")
    calls = [step.task_id for step in explanation.steps if step.state in TASK_OPEN and step.kind == StepKind.CALL]
    if calls and calls[0]:
        printer.remark(f"For the call's output: {suggested('logs', short_id(calls[0]), follow=True)}")


def follow_to_end(queue: Queue, task_id: str, printer: Printer) -> int:
    """Print a task's output as it arrives until the task ends, and return the exit code.

    Whenever the task starts waiting, print the reason.
    """
    state = RUNNING
    last_next = ""
    while True:
        # Read the state before the log, because the final output is committed together with the final state.
        explanation, log = call_with_retry(lambda: (queue.explain(task_id), queue.logs(task_id)))
        if log is not None:
            printer.print_changes(log)
        if explanation.task.state in TASK_ENDED:
            printer.remark(f"Ended: {explanation.ending}")
            return int(explanation.task.state != DONE)
        # Between two polls, a suspended task can resume and then suspend again for a different reason.
        waits_for_something_else = explanation.task.state == SUSPENDED and explanation.next != last_next
        if explanation.task.state not in (state, RUNNING) or waits_for_something_else:
            print_wait_reason(explanation, printer)
        state = explanation.task.state
        last_next = explanation.next
        time.sleep(POLL_SECONDS if state == RUNNING else 4 * POLL_SECONDS)
