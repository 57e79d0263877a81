"""`recovery retry`, `cancel` and `replay`, which act on a single task or on all tasks that match a filter."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import redirect_stdout
from dataclasses import asdict
from typing import Annotated

import typer

from recovery import NotFound, Queue, RecoveryError, Reply, Task, Unauthorized, WrongState
from recovery.cli.commands.deliver import delivery_name
from recovery.cli.commands.started_calls import StartedCallWarnings
from recovery.cli.commands.tasks import latest_retry
from recovery.cli.input.filters import Filter
from recovery.cli.options import (
    AsJson,
    By,
    Database,
    DatabaseOrService,
    Why,
    duration_option,
    explain_or_exit,
    message_name,
)
from recovery.cli.output.progress import ProgressBar
from recovery.cli.output.terminal import error_text, wrapped
from recovery.model.encoding.canonical import reply_id
from recovery.model.excerpts import Reading, reading
from recovery.model.filters import TaskFilter
from recovery.model.labels import quoted_label
from recovery.model.states import CANCELLED, DEAD, OUTCOME_UNKNOWN, TASK_ENDED
from recovery.model.suggestions import suggested
from recovery.queue import database_runtime
from recovery.queue.selection import (
    RETRY_BATCH,
    BulkCancel,
    matching_tasks,
    retry_batch_size,
    to_cancel,
    to_retry,
    with_unknown_outcome,
)
from recovery.short_ids import short_id
from recovery.storage.settings import is_service

OneTask = Annotated[str | None, typer.Argument(metavar="TASK", hidden=True)]
Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation. Implied when there is no terminal.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Print the number of matches, and change nothing.")]
FromStart = Annotated[
    bool, typer.Option("--from-start", help="Repeat all steps or chunks, and discard the checkpoint.")
]
KeepSteps = Annotated[
    bool, typer.Option("--keep-steps", help="Use each stored once step, even if its arguments or changes differ.")
]
DespiteCleanup = Annotated[
    bool,
    typer.Option("--despite-cleanup", help="Go on after a cleanup, such as a refund, without redoing what it undid."),
]
SkipUnknown = Annotated[
    bool, typer.Option("--skip-unknown", help="Skip and name the requests that have a call with an unknown outcome.")
]
Now = Annotated[bool, typer.Option("--now", help="Skip any delay or backoff. Keys, limits and pauses still apply.")]
ExpiresIn = Annotated[
    float | None,
    duration_option(
        "Time until the retry expires, in seconds or like 30d.  [default: 7d, or as long as the original had]"
    ),
]
NewBudget = Annotated[
    float | None,
    typer.Option(
        metavar="AMOUNT", help="A new budget in US dollars for the whole request, including what it has already spent."
    ),
]
Chain = Annotated[
    bool, typer.Option("--chain", help="Also cancel the task's open descendants, even if the task has ended.")
]
Lines = Iterator[str | RecoveryError]


def retry(
    *,
    task_id: OneTask = None,
    wanted: Filter,
    now: Now = False,
    from_start: FromStart = False,
    keep_steps: KeepSteps = False,
    despite_cleanup: DespiteCleanup = False,
    skip_unknown: SkipUnknown = False,
    expires_in: ExpiresIn = None,
    budget_usd: NewBudget = None,
    by: By = None,
    why: Why = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    database: DatabaseOrService,
    as_json: AsJson = False,
) -> None:
    """Retry tasks that did not succeed, oldest first.

    TASK is a task id, its first 8 or more characters, or a message id. To retry all matching tasks instead, use --state
    and the other filters: recovery retry --state failed --since 1h
    """
    _check_retry_selection(task_id, wanted, skip_unknown=skip_unknown, keep_steps=keep_steps)
    with database.open() as queue, reading(Reading.EXCERPTS):
        if task_id is not None:
            explanation = explain_or_exit(queue, task_id)
            task = (latest_retry(queue, explanation.task) or explanation).task
            label = {task.task_id: quoted_label(task)}
            has_warned = warn_before_retry(queue, label, from_start=from_start, keep_steps=keep_steps)
            names = single_task_label(task, dry_run=dry_run)
            is_open = task.ended_at is None
            if has_warned:
                despite_cleanup |= ask_to_continue(yes=yes)
        else:
            if not (dry_run or is_service(database.url)):
                queue.reconcile()  # If no worker is running, overdue tasks have not been expired yet.
            is_open = wanted.state not in TASK_ENDED
            names = labels_of(matching_tasks(queue, wanted)) if now and is_open else retryable(queue, wanted)
            names = without_unknown(queue, names) if skip_unknown else names
            warn_before_retry(queue, names, from_start=from_start)
            confirm(f"{count_phrase(len(names), 'task')} {wanted.state}.", yes=yes, dry_run=dry_run)

        if now:
            warn_of_pauses(queue)

        def run_again(batch: Sequence[str]) -> Lines:
            if now and is_open:
                yield run_now(queue, batch[0], names[batch[0]], by, why, as_json=as_json)
                return
            if task_id is None:
                acks = queue.retry_batch(
                    batch,
                    by,
                    why,
                    expires_in=expires_in,
                    from_start=from_start,
                    despite_cleanup=despite_cleanup,
                    only_named=True,
                    budget_usd=budget_usd,
                )
            else:
                retried = queue.retry(
                    batch[0],
                    by,
                    why,
                    expires_in=expires_in,
                    from_start=from_start,
                    keep_steps=keep_steps,
                    despite_cleanup=despite_cleanup,
                    budget_usd=budget_usd,
                )
                acks = [retried]
            for old_id, ack in zip(batch, acks, strict=True):
                if isinstance(ack, RecoveryError):
                    yield ack
                    continue
                if now:
                    queue.run_now(ack.task_id, by, why)  # A retry can inherit a delay.
                hint = "  (--now skips its delay)" if ack.duplicate and not now else ""
                text = f"{'already open' if ack.duplicate else 'retried'}  {short_id(ack.task_id)}"
                yield json.dumps(asdict(ack)) if as_json else f"{text}  {names[old_id]}{hint}"

        # The service commits each retry separately, so use batches of one to print every committed retry.
        is_single = now or task_id is not None or is_service(database.url)
        run_in_batches(list(reversed(names)), run_again, 1 if is_single else retry_batch_size(queue, wanted))


def _check_retry_selection(task_id: str | None, wanted: TaskFilter, *, skip_unknown: bool, keep_steps: bool) -> None:
    if keep_steps and task_id is None:
        raise typer.BadParameter("--keep-steps is for one task. Check its steps with `recovery show`, and name it.")
    if skip_unknown and task_id is not None:
        raise typer.BadParameter("--skip-unknown is for many tasks. Select them with --state.")
    if (task_id is None) == (wanted.state is None):
        raise typer.BadParameter("Specify one task, or select tasks with --state.")
    if wanted.state == OUTCOME_UNKNOWN:
        raise typer.BadParameter("These calls may have taken effect. Check each one, and then retry its request.")


def warn_of_pauses(queue: Queue) -> None:
    """Say which pauses can still hold up the tasks that `--now` makes due."""
    pauses = (concern for concern in queue.overview().attention if concern.can_unpause)
    for name, tenant in dict.fromkeys((concern.queue or "", concern.tenant_to_unpause()) for concern in pauses):
        command = suggested("unpause", name, tenant=tenant)
        print(
            wrapped(f"Warning: A pause still holds tasks in {name!r}. Once its cause is fixed, run: {command}"),
            file=sys.stderr,
        )


def run_now(queue: Queue, task_id: str, name: str, by: str | None, why: str | None, *, as_json: bool) -> str:
    """End an open task's delay, and return the line to print."""
    was_delayed = queue.run_now(task_id, by, why)
    text = f"{'due now' if was_delayed else 'not delayed'}  {short_id(task_id)}  {name}"
    return json.dumps({"task_id": task_id, "was_delayed": was_delayed}) if as_json else text


def cancel(
    *,
    task_id: OneTask = None,
    wanted: Filter,
    chain: Chain = False,
    by: By = None,
    why: Why = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    database: DatabaseOrService,
    as_json: AsJson = False,
) -> None:
    """Cancel open tasks, and the tasks and questions they wait for.

    TASK is a task id, its first 8 or more characters, or a message id. To cancel all matching open tasks instead, use
    --queue or the other filters: recovery cancel --queue code

    With --state pending, a task that starts meanwhile is skipped. If the tasks have keys or callers, or you use a
    token, pause the queue first to be sure of that.
    """
    if (task_id is None) == (not wanted.arguments()):
        raise typer.BadParameter("Specify one task, or select tasks with --queue, --from or another filter.")
    if wanted.state == OUTCOME_UNKNOWN:
        raise typer.BadParameter("These calls have already ended. To dismiss them, use `recovery resolve`.")
    with database.open() as queue, StartedCallWarnings(queue, is_bulk=task_id is None) as started_calls:

        def cancel_one(open_id: str) -> bool:
            with started_calls.around_cancel(open_id):
                return queue.cancel(open_id, by, why, chain=chain)

        def line(open_id: str, state: str = CANCELLED) -> str:
            remark = "" if state == CANCELLED else "  not cancelled, because it has started"
            return (
                json.dumps({"task_id": open_id, "state": state}) if as_json else f"{state:<9}  {names[open_id]}{remark}"
            )

        bulk = BulkCancel(queue, wanted)
        ended: list[str] = []
        if task_id is not None:
            names = single_task_label(explain_or_exit(queue, task_id).task, dry_run=dry_run)
        else:
            names = labels_of(bulk.listing(started_calls.track_candidates(to_cancel(queue, wanted))))
            confirm(f"{count_phrase(len(names), 'task')} open.", yes=yes, dry_run=dry_run)
            with ProgressBar() as bar:
                for cancelled in () if chain else bulk.cancel_batches(by, why):
                    count = len(names) - len(bulk.fences)
                    bar.update(f"{count:,} of {len(names):,}", count, len(names))
                    bar.print(list(map(line, cancelled)), sys.stdout)
        others = list(bulk.fences if task_id is None else names)

        def end(batch: Sequence[str]) -> Lines:
            (open_id,) = batch
            if task_id is None and (task := bulk.spared_task(open_id)):
                yield line(open_id, task.state)
            elif cancel_one(open_id) or (task_id is None and is_cancelled(queue, open_id)):
                yield line(open_id)
            else:
                ended.append(open_id)
            if ended and open_id == others[-1]:
                yield already_ended(queue, ended)

        run_in_batches(others, end)


def already_ended(queue: Queue, task_ids: Sequence[str]) -> WrongState:
    """Return one error for all the tasks that ended before they could be cancelled."""
    command = suggested("show", short_id(task_ids[0]))
    if len(task_ids) > 1:
        return WrongState(f"{len(task_ids):,} tasks have already ended. For the first, see: {command}")
    return WrongState(f"The task of message {message_name(queue, task_ids[0])} has already ended. See: {command}")


def replay(
    *,
    task_id: OneTask = None,
    every: Annotated[bool, typer.Option("--all", help="Deliver all dead replies again.")] = False,
    recipient: Annotated[
        str | None, typer.Option("--to", metavar="NAME", help="Only replies to this recipient.")
    ] = None,
    by: By = None,
    why: Why = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    database: Database,
    as_json: AsJson = False,
) -> None:
    """Try again to deliver dead letters.

    A dead letter is a delivery that was abandoned: either a task's reply or a notification about a question.

    TASK is a task id, its first 8 or more characters, or a message id. To deliver many dead letters at once, use --all
    or --to instead. Both options skip notifications about questions that are no longer open.
    """
    if (task_id is None) == (not every and recipient is None):
        raise typer.BadParameter("Specify one task, or select replies with --all or --to.")
    with database.open() as queue, reading(Reading.EXCERPTS):
        if task_id is not None:
            explanation = explain_or_exit(queue, task_id)
            (named_id,) = single_task_label(explanation.task, dry_run=dry_run)
            if explanation.task.is_question and explanation.notice is None:
                raise WrongState("This question has no notice yet. `recovery deliver --questions` posts one.")
            ids = [reply_id(named_id) if explanation.notice is None else explanation.notice.notice_id]
        else:
            ids = [reply.reply_id for reply in dead_replies(queue, recipient)]
            question = f"{count_phrase(len(ids), 'reply')} dead: not delivered after many attempts."
            if notices := database_runtime(queue).dead_notices(recipient):
                question = f"{question if ids else ''} {count_phrase(len(notices), 'notice')} dead.".lstrip()
                ids += notices
            confirm(question, yes=yes, dry_run=dry_run)

        def deliver_again(batch: Sequence[str]) -> Lines:
            (dead_id,) = batch
            queue.replay(dead_id, by, why)
            name = delivery_name(queue, dead_id)
            yield json.dumps({"reply_id": dead_id, "state": "pending"}) if as_json else f"replayed  {name}"

        run_in_batches(ids, deliver_again)


def retryable(queue: Queue, wanted: TaskFilter) -> dict[str, str]:
    """Return `{task_id: display name}` for the tasks that match a filter and can be retried."""
    names = labels_of(to_retry(queue, wanted))
    # A workflow's child tasks and questions are retried through the workflow, so print a hint if only they match.
    if not names and (call := next((task for task in matching_tasks(queue, wanted) if task.caller), None)):
        command = suggested("show", short_id(str(call.caller)))
        print(
            f"Only calls and questions match. Retry their callers instead. For an example, see: {command}",
            file=sys.stderr,
        )
    return names


def without_unknown(queue: Queue, names: Mapping[str, str]) -> dict[str, str]:
    """Name the requests that have a call with an unknown outcome, and return the others. Exit if none is left."""
    others = dict(names)
    for task_id in with_unknown_outcome(queue, list(names)):
        command = suggested("show", short_id(task_id))
        text = f"Skipped {others.pop(task_id)}, because one of its calls may have taken effect. See: {command}"
        print(wrapped(text), file=sys.stderr)
    if len(others) < len(names):
        advice = "To retry a skipped task, check its call, then retry it without --skip-unknown."
        print(advice, file=sys.stderr)
        if not others:
            raise typer.Exit
    return others


def warn_before_retry(queue: Queue, names: Mapping[str, str], *, from_start: bool, keep_steps: bool = False) -> bool:
    """Print the risks of retrying these tasks, and return whether there are any.

    For example, a task that was cancelled while it ran may repeat its side effects.
    """
    task_ids = list(names)
    has_warned = False
    with ProgressBar() as bar:
        for at in range(0, len(task_ids), RETRY_BATCH):
            bar.update(f"{at:,} of {len(task_ids):,} checked", at, len(task_ids))
            batch = task_ids[at : at + RETRY_BATCH]
            for task_id, warnings in queue.retry_warnings(batch, from_start=from_start, keep_steps=keep_steps).items():
                bar.print([wrapped(f"Warning: For {names[task_id]}, {text}.") for text in warnings], sys.stderr)
                has_warned = True
    return has_warned


def is_cancelled(queue: Queue, task_id: str) -> bool:
    """Return whether a task is cancelled."""
    # In a bulk cancellation, a task may already have been cancelled along with an ancestor that matched the filter.
    task = queue.task(task_id)
    return task is not None and task.state == CANCELLED


def single_task_label(task: Task, *, dry_run: bool) -> dict[str, str]:
    """Return `{task_id: display name}` for the one task that a command such as `recovery retry TASK` acts on.

    With --dry-run, print the task's state and exit instead.
    """
    if dry_run:
        confirm(f"1 task is {task.state}.", yes=False, dry_run=True)
    return {task.task_id: quoted_label(task)}


def labels_of(tasks: Iterable[Task]) -> dict[str, str]:
    """Return `{task_id: display name}` for the given tasks, without keeping the tasks themselves in memory."""
    names = {}
    with ProgressBar() as bar:
        for task in tasks:
            names[task.task_id] = quoted_label(task)
            bar.update(f"{len(names):,} found")
    return names


def dead_replies(queue: Queue, recipient: str | None) -> Iterator[Reply]:
    """Yield the dead replies (those whose delivery was abandoned), optionally only those to one recipient."""
    after = None
    while page := queue.replies(state=DEAD, recipient=recipient, limit=1_000, after=after):
        yield from page
        after = page[-1]


def count_phrase(count: int, noun: str) -> str:
    """Return a count with a singular or plural noun and verb, such as `1 task is` or `2 replies are`."""
    if count == 1:
        return f"1 {noun} is"
    return f"{count} {noun.removesuffix('y') + 'ies' if noun.endswith('y') else noun + 's'} are"


def confirm(question: str, *, yes: bool, dry_run: bool) -> None:
    """Print a summary of what the command will affect, then ask for confirmation and exit if the user declines.

    A dry run exits after the summary. The prompt is skipped with --yes, or if standard input is not a terminal.
    """
    print(question, file=sys.stderr)
    if dry_run:
        raise typer.Exit
    ask_to_continue(yes=yes)


def ask_to_continue(*, yes: bool) -> bool:
    """Ask for confirmation, and exit if the user declines. With --yes, or without a terminal, only return False."""
    if yes or not sys.stdin.isatty():
        return False
    with redirect_stdout(sys.stderr):
        if not typer.confirm("Continue?"):
            raise typer.Exit
    return True


def run_in_batches(task_ids: list[str], action: Callable[[Sequence[str]], Lines], batch_size: int = 1) -> None:
    """Apply an action, such as a retry, to tasks in batches, then exit. The results are printed as they arrive.

    If the action is refused for some tasks, the remaining batches still run, and the exit code is 1.
    """
    code = 0
    with ProgressBar() as bar:
        for at in range(0, len(task_ids), batch_size):
            bar.update(f"{at:,} of {len(task_ids):,}", at, len(task_ids))
            try:
                lines = list(action(task_ids[at : at + batch_size]))
            except (NotFound, Unauthorized, WrongState) as error:
                lines = [error]
            errors = [error_text(line) for line in lines if isinstance(line, RecoveryError)]
            bar.print([line for line in lines if isinstance(line, str)], sys.stdout)
            bar.print(errors, sys.stderr)
            code |= bool(errors)
    raise typer.Exit(code)
