"""`recovery resolve`."""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated, Any

import typer

from recovery import Resolved, WrongState
from recovery.cli.commands.actions import (
    DryRun,
    Lines,
    OneTask,
    Yes,
    ask_to_continue,
    confirm,
    count_phrase,
    labels_of,
    run_in_batches,
    single_task_label,
)
from recovery.cli.commands.tasks import latest_retry
from recovery.cli.input.filters import Filter
from recovery.cli.options import AsJson, By, DatabaseOrService, Why, explain_or_exit, message_name
from recovery.cli.output.terminal import wrapped
from recovery.model.encoding.parsing import parsed_json
from recovery.model.excerpts import Reading, reading
from recovery.model.messages import NO_RESULT
from recovery.model.states import CANCELLED, OUTCOME_UNKNOWN, TASK_BAD_ENDS
from recovery.model.suggestions import suggested
from recovery.queue.resolve_warnings import warnings_of_result
from recovery.queue.selection import matching_tasks, to_retry
from recovery.short_ids import short_id

Result = Annotated[
    str | None, typer.Option("--result", metavar="JSON", help="The result to record, such as '\"paid\"'.")
]


def resolve(
    *,
    task_id: OneTask = None,
    wanted: Filter,
    result: Result = None,
    by: By = None,
    why: Why = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    database: DatabaseOrService,
    as_json: AsJson = False,
) -> None:
    """Resolve tasks that did not succeed: record a result, or close them.

    With --result, the task counts as done and is not run again. If a workflow called the task, that workflow continues.
    Without --result, the task is closed: it no longer needs attention, and bulk retries skip it.

    TASK is a task id, its first 8 or more characters, or a message id. To close all matching tasks instead, use --state
    and the other filters: recovery resolve --state failed --until 1d
    """
    closable_states = (*TASK_BAD_ENDS, CANCELLED, OUTCOME_UNKNOWN)
    if (task_id is None) == (wanted.state is None) or wanted.state not in (None, *closable_states):
        raise typer.BadParameter(
            "Specify one task, or select tasks with --state failed, expired, hop_limit, cancelled or outcome_unknown."
        )
    if task_id is None and result is not None:
        raise typer.BadParameter(
            "--result applies to a single task. Specify one, or omit --result to close all matching tasks."
        )
    value = _parsed(result)
    with database.open() as queue, reading(Reading.EXCERPTS):
        if task_id is not None:
            explanation = explain_or_exit(queue, task_id)
            warnings = (
                []
                if result is None
                else warnings_of_result(queue, latest_retry(queue, explanation.task) or explanation)
            )
            for warning in warnings:
                print(wrapped(f"Warning: {warning[0].upper()}{warning[1:]}."), file=sys.stderr)
            names = single_task_label(explanation.task, dry_run=dry_run)
            if warnings:
                ask_to_continue(yes=yes)
        elif wanted.state == OUTCOME_UNKNOWN:
            names = labels_of(matching_tasks(queue, wanted))
            confirm(
                f"{count_phrase(len(names), 'call')} unsettled, and may have taken effect.", yes=yes, dry_run=dry_run
            )
        else:
            names = labels_of(to_retry(queue, wanted))
            confirm(f"{count_phrase(len(names), 'task')} {wanted.state}, and not resolved.", yes=yes, dry_run=dry_run)

        def settle(batch: Sequence[str]) -> Lines:
            (ended_id,) = batch
            if task_id is None and (task := queue.task(ended_id)) is not None and task.retried_as:
                raise WrongState(f"Message {message_name(queue, ended_id)} was retried in the meantime.")
            resolved = queue.resolve(ended_id, value, by=by, why=why)
            verb = "closed" if result is None else "resolved"
            text = f"{'already ' * resolved.duplicate}{verb}  {short_id(resolved.task_id)}  {names[ended_id]}"
            yield json.dumps(asdict(resolved)) if as_json else text + _next_step_text(resolved)

        run_in_batches(list(reversed(names)), settle)


def _parsed(result: str | None) -> Any:
    remedy = "A JSON string needs double quotes: --result '\"receipt 77\"'"
    return NO_RESULT if result is None else parsed_json(result, "--result", remedy)


def _next_step_text(resolved: Resolved) -> str:
    if resolved.request is not None:
        return f"\nIts request continues as task {short_id(resolved.request)}."
    if not resolved.failed_calls:
        return "".join(f"\n{wrapped(warning)}" for warning in resolved.warnings)
    count = len(resolved.failed_calls)
    command = suggested("show", short_id(resolved.failed_calls[0]))
    return f"\nFailed calls left in its request: {count}. Resolve them, or retry the request.\nThe next one: {command}"
