"""The commands that find tasks, and act on one or many of them."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, replace
from typing import Annotated

import typer

from recovery import Queue, Reply, Task, WrongState
from recovery.cli.filters import with_filter
from recovery.cli.options import (
    ID_CHARACTERS,
    AsJson,
    By,
    TablePrefix,
    TaskId,
    Url,
    UrlOrService,
    Why,
    clock_time,
    confirmed,
    cut,
    explained,
    message_name,
    one_line,
    opened,
    table,
    width,
    wrapped,
)
from recovery.model.canonical import reply_id
from recovery.model.filters import TaskFilter
from recovery.model.states import DEAD, TASK_OPEN
from recovery.model.suggestions import suggested
from recovery.operations.explain import ago
from recovery.operations.listing import children_by_parent

OneTask = Annotated[str | None, typer.Argument(metavar="TASK", hidden=True)]
Yes = Annotated[bool, typer.Option("--yes", help="Do not ask. Without a terminal, nobody is asked.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only print how many there are.")]


@with_filter
def list_tasks(
    *,
    wanted: TaskFilter,
    limit: Annotated[int, typer.Option("--limit", min=1, metavar="NUMBER", help="How many tasks to show.")] = 20,
    after: Annotated[
        str | None, typer.Option("--after", metavar="TASK", help="Show the next page, after this task.")
    ] = None,
    url: UrlOrService,
    table_prefix: TablePrefix = "",
    as_json: AsJson = False,
) -> None:
    """List tasks, the newest first. Tasks that were retried are left out."""
    with opened(Queue, url, table_prefix) as queue:
        last = explained(queue, after).task if after else None
        tasks: list[Task] = []
        for task in found(queue, wanted, last):
            if len(tasks) == limit:
                break
            tasks.append(task)
        else:
            limit = 0
        if as_json:
            for task in tasks:
                print(json.dumps(asdict(task)))
            return
    if not tasks:
        print("There are no such tasks.", file=sys.stderr)
        return
    rows = [("TASK", "STATE", "RECEIVED", "QUEUE", "MESSAGE")]
    rows += [
        (task.task_id[:ID_CHARACTERS], task.state, clock_time(task.received_at), task.queue, repr(task.message_id))
        for task in tasks
    ]
    header, *lines = table(rows)
    print(header)
    for task, line in zip(tasks, lines, strict=True):
        error = task.reason or (task.last_error if task.state in TASK_OPEN else None)
        reason = one_line(error)
        fits = not reason or len(line) + len(reason) + 2 <= width()
        print(f"{line}  {reason}".rstrip() if fits else f"{line}\n{cut(f'  {reason}')}")
    if limit:
        print(f"There are more: add --after {tasks[-1].task_id[:ID_CHARACTERS]}", file=sys.stderr)


def found(queue: Queue, wanted: TaskFilter, after: Task | None = None) -> Iterator[Task]:
    """Yield all tasks that fit and were not retried, the newest first."""
    while page := queue.tasks(**wanted.arguments(), after=after):
        yield from (task for task in page if task.retried_as is None)
        after = page[-1]


def show(
    *,
    task_id: TaskId,
    chain: Annotated[bool, typer.Option("--chain", help="Draw all tasks that belong to the same request.")] = False,
    url: UrlOrService,
    table_prefix: TablePrefix = "",
    as_json: AsJson = False,
) -> None:
    """Tell what has happened to a task, and what happens next.

    TASK is the id of a task, its first 8 or more characters, or its message id. --json also shows the payload and the
    result.
    """
    with opened(Queue, url, table_prefix) as queue:
        explanation = explained(queue, task_id)
        if chain:
            tasks = whole_chain(queue, explanation.task)
            print("\n".join([json.dumps(asdict(task)) for task in tasks] if as_json else tree(tasks)))
            return
    print(json.dumps(asdict(explanation)) if as_json else wrapped(str(explanation)))


def whole_chain(queue: Queue, task: Task) -> list[Task]:
    """Return the first task of a chain, and all that belong to it, in order of receipt."""
    root, found = task.root or task.task_id, []
    page = queue.tasks(root=root, newest=False, limit=1_000)
    while page:
        found += page
        page = queue.tasks(root=root, newest=False, limit=1_000, after=page[-1])
    return found


def tree(tasks: list[Task]) -> list[str]:
    """Draw a chain: each task below its parent or below the task that it retries, with its time and cost."""
    below = children_by_parent(tasks)
    rows = [("TASK", "QUEUE", "STATE", "TIME", "COST")]

    def draw(task: Task, indent: str, branch: str) -> None:
        name = f"retry of {task.retry_of[:8]}" if task.retry_of else task.task_id[:ID_CHARACTERS]
        seconds = (task.ended_at or time.time()) - task.received_at
        cost = task.result.get("cost_usd") if isinstance(task.result, dict) else None
        rows.append((indent + branch + name, task.queue, task.state, ago(seconds), f"${cost:.2f}" if cost else ""))
        children = below.get(task.task_id, [])
        indent += {"": "", "├─ ": "│  ", "└─ ": "   "}[branch]
        for number, child in enumerate(children, 1):
            draw(child, indent, "└─ " if number == len(children) else "├─ ")

    for task in below.get(None, []):
        draw(task, "", "")
    return table(rows)


@with_filter
def retry(
    *,
    task_id: OneTask = None,
    wanted: TaskFilter,
    by: By = None,
    why: Why = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    url: UrlOrService,
    table_prefix: TablePrefix = "",
    as_json: AsJson = False,
) -> None:
    """Run tasks again that failed, were cancelled or expired.

    TASK is the id of a task, its first 8 or more characters, or its message id. Instead, --state and the other filters
    choose all tasks that fit: recovery retry --state failed --since 1h
    """
    if (task_id is None) == (wanted.state is None):
        raise typer.BadParameter("Name one task, or choose tasks with --state.")
    with opened(Queue, url, table_prefix) as queue:
        if task_id is not None:
            task_ids = [explained(queue, task_id).task_id]
        else:
            task_ids = [task.task_id for task in found(queue, wanted)]
            if not confirmed(f"{counted(task_ids, 'task')} {wanted.state}.", yes=yes, dry_run=dry_run):
                return

        def run_again(one: str) -> str:
            ack = queue.retry(one, by, why)
            name = message_name(queue, one)
            text = f"{'already open' if ack.duplicate else 'retried'}  {ack.task_id[:ID_CHARACTERS]}  {name}"
            return json.dumps(asdict(ack)) if as_json else text

        act(task_ids, run_again)


@with_filter
def cancel(
    *,
    task_id: OneTask = None,
    wanted: TaskFilter,
    by: By = None,
    why: Why = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    url: UrlOrService,
    table_prefix: TablePrefix = "",
    as_json: AsJson = False,
) -> None:
    """Cancel open tasks.

    TASK is the id of a task, its first 8 or more characters, or its message id. Instead, --queue and the other filters
    choose all open tasks that fit: recovery cancel --queue code
    """
    if (task_id is None) == (not wanted.arguments()):
        raise typer.BadParameter("Name one task, or choose tasks with --queue, --from or another filter.")
    with opened(Queue, url, table_prefix) as queue:
        if task_id is not None:
            task_ids = [explained(queue, task_id).task_id]
        else:
            states = [wanted.state] if wanted.state else TASK_OPEN
            task_ids = [task.task_id for one in states for task in found(queue, replace(wanted, state=one))]
            if not confirmed(f"{counted(task_ids, 'task')} open.", yes=yes, dry_run=dry_run):
                return

        def end(one: str) -> str:
            name = message_name(queue, one)
            if not queue.cancel(one, by, why):
                raise WrongState(
                    f"The task of message {name} has already ended. See: {suggested('show', one[:ID_CHARACTERS])}"
                )
            return json.dumps({"task_id": one, "state": "cancelled"}) if as_json else f"cancelled  {name}"

        act(task_ids, end)


def replay(
    *,
    task_id: OneTask = None,
    every: Annotated[bool, typer.Option("--all", help="Deliver all dead replies again.")] = False,
    recipient: Annotated[str | None, typer.Option("--to", metavar="NAME", help="Only replies to this name.")] = None,
    by: By = None,
    why: Why = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    url: Url,
    table_prefix: TablePrefix = "",
    as_json: AsJson = False,
) -> None:
    """Deliver replies again that could not be delivered.

    TASK is the id of a task, its first 8 or more characters, or its message id. Instead, --all or --to choose replies.
    """
    if (task_id is None) == (not every and recipient is None):
        raise typer.BadParameter("Name one task, or choose replies with --all or --to.")
    with opened(Queue, url, table_prefix) as queue:
        if task_id is not None:
            task_ids = [explained(queue, task_id).task_id]
        else:
            task_ids = [reply.task_id for reply in dead_replies(queue, recipient)]
            question = f"{counted(task_ids, 'reply')} dead: not delivered after many attempts."
            if not confirmed(question, yes=yes, dry_run=dry_run):
                return

        def deliver_again(one: str) -> str:
            queue.replay(reply_id(one), by, why)
            name = message_name(queue, one)
            return json.dumps({"reply_id": reply_id(one), "state": "pending"}) if as_json else f"replayed  {name}"

        act(task_ids, deliver_again)


def dead_replies(queue: Queue, recipient: str | None) -> Iterator[Reply]:
    """Yield all replies that were given up."""
    after = None
    while page := queue.replies(state=DEAD, recipient=recipient, limit=1_000, after=after):
        yield from page
        after = page[-1]


def counted(items: list[str], noun: str) -> str:
    """Return, for example, `1 task is` or `2 replies are`."""
    if len(items) == 1:
        return f"1 {noun} is"
    return f"{len(items)} {noun.removesuffix('y') + 'ies' if noun.endswith('y') else noun + 's'} are"


def act(task_ids: list[str], action: Callable[[str], str]) -> None:
    """Do something with each task. What is refused does not stop the others, but the command then exits with 1."""
    code = 0
    for task_id in task_ids:
        try:
            print(action(task_id), flush=True)
        except WrongState as error:
            print(f"Error: {error}", file=sys.stderr, flush=True)
            code = 1
    raise typer.Exit(code)
