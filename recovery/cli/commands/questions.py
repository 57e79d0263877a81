"""`recovery questions` and `recovery answer`."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from dataclasses import asdict
from typing import Annotated, NoReturn

import typer

from recovery import Queue, Task, Unauthorized, WrongState
from recovery.agents.programs.supervisor import MARK
from recovery.cli.options import AsJson, By, DatabaseOrService, explain_or_exit
from recovery.cli.output.terminal import error_text, quotation, wrapped
from recovery.model.access.answering import may_answer
from recovery.model.durations import clock_time
from recovery.model.encoding.display import one_line, quoted_text
from recovery.model.labels import requests_of
from recovery.model.states import ASKED
from recovery.model.suggestions import quoted, suggested
from recovery.short_ids import short_id
from recovery.storage.settings import is_service

Person = Annotated[
    str | None, typer.Option("--to", "--as", metavar="NAME", help="Only questions addressed to this person.")
]


def questions(*, to: Person = None, database: DatabaseOrService, as_json: AsJson = False) -> None:
    """List unanswered questions, oldest first.

    Lines that start with a vertical bar were written by the asker, which may be an agent.
    """
    with database.open() as queue:
        tasks = queue.questions(to)
        if as_json:
            for task in tasks:
                print(json.dumps(asdict(task)))
        elif tasks:
            print(format_questions(queue, tasks, database.url))
        else:
            print("There are no open questions.", file=sys.stderr)


def format_questions(queue: Queue, tasks: list[Task], url: str) -> str:
    """Format questions as text, with one paragraph per question."""
    requests = requests_of(tasks, queue.task)
    # A mask could hide a command from the person who answers. With the database's URL, that can be anybody.
    access = queue.runtime.token_access()
    paragraphs = (
        _lines(task, requests.get(task.task_id), url, is_whole=access is None or may_answer(task, access))
        for task in tasks
    )
    return "\n\n".join(map("\n".join, paragraphs))


def _lines(task: Task, request: str | None, url: str, *, is_whole: bool) -> Iterator[str]:
    name = short_id(str(task.root)) + ("" if request is None else f" {quoted_text(request)}")
    yield wrapped(f"{short_id(task.task_id)}  {task.sender!r} asks {task.queue!r}, for request {name}")
    yield from quotation(task.payload["question"], is_whole=is_whole)
    if choices := task.payload["choices"]:
        yield from quotation(f"Choices: {', '.join(map(quoted, choices))}", is_whole=is_whole)
    if task.state == ASKED:
        person = {"as": None if is_service(url) else task.queue}
        yield f"  Asked at {clock_time(task.received_at)}, open until {clock_time(task.deadline)}."
        yield f"  {suggested('answer', short_id(task.task_id), 'CHOICE' if choices else 'TEXT', **person)}"


def answer(
    *,
    task_id: Annotated[str, typer.Argument(metavar="QUESTION", hidden=True)],
    text: Annotated[str, typer.Argument(metavar="ANSWER", hidden=True)],
    comment: Annotated[
        str | None, typer.Option(metavar="TEXT", help="A comment on the answer, which the task can read.")
    ] = None,
    by: By = None,
    database: DatabaseOrService,
    as_json: AsJson = False,
) -> None:
    """Answer a question, so that the task that asked it can continue.

    QUESTION is an id from `recovery questions`. With a database URL, --as must name the person who was asked. With a
    service URL, your token identifies you, and must have been created with --answer.
    """
    if MARK in os.environ:
        refuse("A program or agent that runs a task may not answer questions. The person asked must answer.")
    if by is None and not is_service(database.url):
        raise typer.BadParameter("Specify who is answering with --as NAME.")
    with database.open() as queue:
        if is_service(database.url) and by not in (None, queue.settings.principal):
            refuse(f"This token belongs to {queue.settings.principal!r}. To answer as {by!r}, use that person's token.")
        task = explain_or_exit(queue, task_id).task
        # A request's id is not accepted, because the request may now be waiting for a question the user has not read.
        if not task.is_question:
            if asked := [question for question in queue.questions() if question.root == (task.root or task.task_id)]:
                refuse(
                    "This task is not a question. Its request has these open questions:",
                    format_questions(queue, asked, database.url),
                )
            refuse(f"This task is not a question. Use an id from: {suggested('questions')}")
        try:
            queue.answer(task.task_id, text, by, comment=comment)
        except (Unauthorized, WrongState) as error:
            refuse(str(error))
    line = f"answered  {short_id(task.task_id)}  {quoted_text(text)}"
    print(json.dumps({"task_id": task.task_id, "state": "done", "answer": text}) if as_json else line)


def refuse(sentence: str, *paragraphs: str) -> NoReturn:
    """Print why the user's answer to a question was not accepted, and exit with code 1."""
    print(error_text(one_line(sentence)), *paragraphs, sep="\n\n", file=sys.stderr)
    raise typer.Exit(1)
