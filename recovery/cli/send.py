"""`recovery send` and `recovery wait`."""

from __future__ import annotations

import json
import secrets
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict, fields
from typing import Annotated, Any, Final

import typer

from recovery import (
    Ack,
    AuthContext,
    Envelope,
    InvalidEnvelope,
    PayloadCollision,
    Queue,
    Task,
    Unauthorized,
)
from recovery.cli.options import (
    ID_CHARACTERS,
    AsJson,
    TablePrefix,
    UrlOrService,
    explained,
    one_line,
    opened,
    when_there,
)
from recovery.model.messages import DEFAULT_QUEUE
from recovery.model.states import DONE
from recovery.model.suggestions import suggested
from recovery.queue import pauses
from recovery.storage.settings import WEEK_SECONDS, is_service

NOTICE_SECONDS: Final = 3.0
"""When to say what a task still waits for."""
Timeout = Annotated[float, typer.Option(min=0, metavar="SECONDS", help="Give up waiting after this time.")]


def send(
    *,
    text: Annotated[str | None, typer.Argument(metavar="TEXT", hidden=True)] = None,
    principal: Annotated[
        str | None, typer.Option("--as", metavar="NAME", help="The sender's name. A token has one already.")
    ] = None,
    to: Annotated[str, typer.Option("--to", metavar="QUEUE", help="The queue for the task.")] = DEFAULT_QUEUE,
    message_id: Annotated[
        str | None, typer.Option("--id", metavar="NAME", help="The id of TEXT: sent again, it creates no second task.")
    ] = None,
    wait: Annotated[bool, typer.Option("--wait", help="Wait for the answer, and print it.")] = False,
    url: UrlOrService,
    table_prefix: TablePrefix = "",
    as_json: AsJson = False,
) -> None:
    """Send TEXT as a task, or the messages from standard input.

    TEXT becomes the payload {"prompt": TEXT}. Without it, each line of standard input is one message as JSON, for
    example {"message_id": "m-1", "payload": {"n": 1}}. A message may also have queue, priority, delay, run_at,
    expires_in, deadline, max_attempts, reply_to and hops.

    Each message is stored before the next line is read. The first line that is refused ends the command. You can send
    the whole file again: a message with a message_id is not stored twice.
    """
    if principal is None and not is_service(url):
        raise typer.BadParameter("Name the sender with --as.")
    own = {} if principal is None else {"principal": principal, "allowed_sources": {principal}}
    with opened(Queue, url, table_prefix, **own) as queue:
        if text is not None:
            message_id = secrets.token_hex(12) if message_id is None else message_id
            acks = [queue.send(to, {"prompt": text}, message_id=message_id)]
            report(acks[0], message_id, as_json=as_json, wait=wait)
        elif sys.stdin.isatty():
            raise typer.BadParameter("Give a text, or messages on standard input: recovery send --as NAME < FILE")
        else:
            acks = []
            for ack, message_id in received(queue, to):
                acks.append(ack)
                report(ack, message_id, as_json=as_json, wait=wait)
        if wait:
            codes = [answered(queue, ack.task_id, WEEK_SECONDS, as_json=as_json) for ack in acks]
            raise typer.Exit(max(codes, default=0))


def received(queue: Queue, to: str) -> Iterator[tuple[Ack, str]]:
    """Store the messages from standard input one by one. Yield each ack with the message id."""
    principal = str(queue.settings.principal)
    for number, line in enumerate(sys.stdin.buffer, 1):
        if not line.strip():
            continue
        try:
            envelope = parsed(line, {"sender": principal, "queue": to})
            yield queue.receive(envelope, AuthContext(principal)), envelope.message_id
        except (InvalidEnvelope, Unauthorized, PayloadCollision) as refusal:
            stored = "The lines before it are stored. " if number > 1 else ""
            advice = f"{stored}Correct this line, then send the whole file again."
            print(f"Error: Line {number} was refused. {refusal} {advice}", file=sys.stderr)
            raise typer.Exit(1) from refusal


def parsed(line: bytes, defaults: dict[str, Any]) -> Envelope:
    """Return the message of one line. Raises InvalidEnvelope."""
    try:
        message = json.loads(line.decode("utf-8-sig"))
    except (ValueError, RecursionError) as error:
        raise InvalidEnvelope("It is not valid JSON.") from error
    if not isinstance(message, dict) or "payload" not in message:
        raise InvalidEnvelope("It must be a JSON object with a payload.")
    names = {field.name for field in fields(Envelope)}
    if not message.keys() <= names:
        raise InvalidEnvelope(f"It has an unknown field. The fields are {', '.join(sorted(names))}.")
    return Envelope(**{"message_id": secrets.token_hex(12), **defaults, **message})


def report(ack: Ack, message_id: str, *, as_json: bool, wait: bool) -> None:
    """Say that a message is stored. With --wait, standard output has only the answers."""
    text = f"{'duplicate' if ack.duplicate else 'stored':<9}  {ack.task_id[:ID_CHARACTERS]}  {message_id!r}"
    if not (wait and as_json):
        print(json.dumps(asdict(ack)) if as_json else text, file=sys.stderr if wait else sys.stdout, flush=True)


def answered(queue: Queue, task_id: str, timeout: float, *, as_json: bool) -> int:
    """Wait for a task, and print its result. Return the exit code."""
    until = time.monotonic() + timeout

    def end_within(seconds: float) -> Task:
        return when_there(lambda: queue.wait(task_id, max(0.0, min(until - time.monotonic(), seconds))), until)

    try:
        task = end_within(NOTICE_SECONDS)
    except TimeoutError:
        reason = when_there(lambda: queue.explain(task_id), until).next
        if "none was seen" in reason or "paused" in reason:
            print(f"Waiting: {reason}.", file=sys.stderr, flush=True)
        task = end_within(timeout)
    if as_json:
        print(json.dumps(asdict(task)), flush=True)
    elif task.state == DONE:
        print(result_text(task), flush=True)
        if isinstance(task.result, dict) and isinstance(task.result.get("branch"), str):
            print(f"Branch: {task.result['branch']}", file=sys.stderr, flush=True)
    else:
        command = suggested("show", task.task_id[:ID_CHARACTERS])
        print(f"Error: The task is {task.state}: {one_line(task.reason)}. See: {command}", file=sys.stderr)
    return int(task.state != DONE)


def result_text(task: Task) -> str:
    """Return a text as it is, and anything else as JSON. Of an agent's result, this is the answer."""
    result = task.result
    if isinstance(result, dict) and isinstance(result.get("answer"), str):
        result = result["answer"]
    return result if isinstance(result, str) else json.dumps(result, ensure_ascii=False)


def wait(
    *,
    task_id: Annotated[str | None, typer.Argument(metavar="TASK", hidden=True)] = None,
    queue_name: Annotated[
        str | None,
        typer.Option("--queue", metavar="NAME", help="Wait until this queue has a task that can be claimed."),
    ] = None,
    timeout: Timeout = WEEK_SECONDS,
    url: UrlOrService,
    table_prefix: TablePrefix = "",
    as_json: AsJson = False,
) -> None:
    """Wait until a task has ended, and print its result.

    TASK is the id of a task, its first 8 or more characters, or its message id. It exits with 1 if the task was not
    done, or has not ended in time.
    """
    if (task_id is None) == (queue_name is None):
        raise typer.BadParameter("Name a task, or a queue with --queue.")
    with opened(Queue, url, table_prefix) as queue:
        try:
            if task_id is None:
                wait_for_work(queue, queue_name or "", timeout)
                return
            code = answered(queue, explained(queue, task_id).task_id, timeout, as_json=as_json)
        except TimeoutError as error:
            print(f"Error: {error}", file=sys.stderr)
            code = 1
    raise typer.Exit(code)


def wait_for_work(queue: Queue, name: str, timeout: float) -> None:
    """Return when a queue has a task that can be claimed. Raises TimeoutError."""
    until = time.monotonic() + timeout
    queue.has_open([name])  # Raises Unauthorized if nobody could see here that a task has come.
    for pause_seconds in pauses(timeout):
        queues = when_there(lambda: queue.queues(with_ended=False), until)
        waiting = [one.waiting for one in queues if one.queue == name]
        if any(waiting):
            print(f"{waiting[0]} waiting in {name!r}", flush=True)
            return
        time.sleep(pause_seconds)
    raise TimeoutError(f"No task has come to {name!r}.")
