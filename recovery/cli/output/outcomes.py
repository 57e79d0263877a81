"""Prints attempt outcomes, notices and warnings for the worker processes of `recovery work`."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from recovery import Queue
from recovery.cli.output.terminal import print_error, reserve_output
from recovery.errors import Misconfigured, RecoveryError
from recovery.integrations.logs import is_logging_json
from recovery.model.encoding.display import one_line
from recovery.model.labels import logged_name, paused_tenants_in
from recovery.model.states import FAILED
from recovery.model.suggestions import suggested
from recovery.short_ids import short_id
from recovery.worker import Outcome
from recovery.worker.execution.attempt import Kind
from recovery.worker.execution.state import ChunkLines
from recovery.worker.loop import NO_ANSWER, logger
from recovery.worker.pool.pool import PoolConfig
from recovery.worker.pool.processes import write_lines

JSON_FIELDS: Final = ("task_id", "state", "fence", "attempt", "error")


class WorkReporter:
    """Prints one line to standard output for each attempt that ends.

    Creating a reporter redirects all other output of the process to standard error.
    """

    def __init__(self, config: PoolConfig, *, as_json: bool) -> None:
        self._output = reserve_output().fileno()
        self._named_queues = config.queues or ()
        self._describe = outcome_json if as_json else outcome_text
        self._is_silent = config.logs_json and not as_json  # The JSON log already contains the outcomes.
        self._has_times = not (config.drain or config.once or as_json)  # Only long-running workers need times.
        self._chunk_lines = ChunkLines()

    def attempts_ended(self, outcomes: Sequence[Outcome]) -> None:
        if self._is_silent:
            return
        at = time.strftime("%H:%M:%S  ") if self._has_times else ""
        shown = filter(self._chunk_lines.is_due, outcomes)
        lines = (f"{at}{self._describe(outcome)}\n".encode(errors="backslashreplace") for outcome in shown)
        with suppress(OSError):  # A closed terminal or a full disk must not make running attempts fail.
            write_lines(self._output, lines)

    def drain_began(self, queue: Queue, names: Sequence[str]) -> None:
        warn_of_unknown_queues(queue, self._named_queues)
        warn_of_long_drain(queue, names)

    def load_failed(self, error: Misconfigured) -> None:
        print_error(f"{error} Waiting for the code to change.")

    def code_changed(self, file: Path) -> None:
        print_notice(f"{file.name} has changed. Restarting.")


def print_notice(sentence: str) -> None:
    """Print a worker status message to standard error, or log it if JSON logging is enabled."""
    if is_logging_json():
        logger.info("%s", sentence)
    else:
        print(sentence, file=sys.stderr, flush=True)


def warn_of_unknown_queues(queue: Queue, names: Sequence[str]) -> None:
    """Warn about queues that have no tasks at all, because their names may be misspelled.

    Without a warning, `recovery work --drain` would exit at once and appear to have succeeded.
    """
    with suppress(RecoveryError):
        for name in names:
            if not (queue.has_open([name]) or queue.tasks(queue=name, limit=1)):
                print_notice(f"Warning: Found no tasks in {name!r}. Check the name: {suggested('status')}")


def warn_of_long_drain(queue: Queue, names: Sequence[str]) -> None:
    """Tell the user why `recovery work --drain` may not exit soon: a pause, or delayed or suspended tasks."""
    with suppress(*NO_ANSWER):
        for status in queue.queues(with_ended=False):
            if status.queue in names and status.paused and status.waiting + status.later:
                print_notice(f"--drain waits for {status.queue!r}, which is {one_line(status.paused)}.")
            elif status.queue in names and status.later:
                print_notice(f"--drain also waits for delayed tasks of {status.queue!r}: {status.later}.")
            if status.queue in names and status.waiting + status.later and (tenants := paused_tenants_in(status)):
                print_notice(f"--drain also waits for any paused tasks of {one_line(tenants)} in {status.queue!r}.")
            if status.queue in names and status.suspended:
                print_notice(f"--drain also waits for suspended tasks of {status.queue!r}: {status.suspended}.")


def outcome_json(outcome: Outcome) -> str:
    """Format the outcome of an attempt as one line of JSON, for --json."""
    return json.dumps({name: getattr(outcome, name) for name in JSON_FIELDS})


def outcome_text(outcome: Outcome) -> str:
    """Format the outcome of an attempt as text. For a failed task, add the `recovery show` command for it."""
    name = logged_name(outcome)
    state = {Kind.SUSPENDED: "waits", Kind.CHUNK: "chunk"}.get(outcome.kind, outcome.state)
    text = f"{state:<7}  {name}" if outcome.function is None else f"{state:<7}  {outcome.function}() {name}"
    attempt = f"attempt {outcome.attempt}: " if outcome.attempt else ""
    text += f"  {attempt}{outcome.logged_error()}" if outcome.error else ""
    if outcome.state == FAILED:
        text += f"\n         See: {suggested('show', short_id(outcome.task_id))}"
    return text
