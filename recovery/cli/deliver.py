"""`recovery deliver`."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Annotated

import typer

from recovery import Dispatched, Queue, Receiver, handlers
from recovery.cli.options import AsJson, TablePrefix, Url, message_name, opened_when_there
from recovery.cli.terminal import one_line, reserve_output
from recovery.cli.work import Once
from recovery.model.canonical import REPLY_PREFIX
from recovery.model.states import DEAD, PENDING
from recovery.model.suggestions import suggested
from recovery.storage.settings import hide_urls
from recovery.worker.dispatcher import Dispatcher
from recovery.worker.processes import Job, Note, Processes

Receivers = Annotated[
    list[str],
    typer.Option(
        "--to",
        metavar="URL",
        envvar="RECOVERY_RECEIVER_URL",
        show_envvar=True,
        help="The receiver's database. Can be repeated as NAME=URL, for the replies to NAME.",
    ),
]
ReceiverPrefix = Annotated[str, typer.Option(metavar="TEXT", help="--table-prefix of the receiver's database.")]
Recipient = Annotated[str | None, typer.Option("--as", metavar="NAME", help="Deliver only the replies to this name.")]
ApplyName = Annotated[
    str | None,
    typer.Option(
        "--apply",
        metavar="MODULE:FUNCTION",
        help="Call FUNCTION(connection, reply_id, payload) once for each reply, in the transaction that stores it.",
    ),
]
Drain = Annotated[
    bool, typer.Option("--drain", help="End when no reply is left, with exit code 1 if one could not be delivered.")
]


def deliver(
    *,
    to: Receivers,
    to_prefix: ReceiverPrefix = "",
    recipient: Recipient = None,
    apply: ApplyName = None,
    drain: Drain = False,
    once: Once = False,
    url: Url,
    table_prefix: TablePrefix = "",
    as_json: AsJson = False,
) -> None:
    """Deliver replies to receivers.

    A receiver stores each reply once, even if it is delivered again after a lost answer. Each receiver is served by a
    process of its own, so that a slow one holds up no other.
    """
    if not all(target.strip() for target in to):  # It would open the queue's own database, and count as delivered.
        raise typer.BadParameter("--to is empty. Give the URL of the receiver's database.")
    hide_urls(url)

    def job(target: str) -> Job:
        name, _, receiver_url = target.partition("=")
        if ":" in name or not receiver_url:
            name, receiver_url = recipient or "", target

        def run(_: Note) -> int:
            output = reserve_output()
            function = handlers.load(apply) if apply else None
            with (
                opened_when_there(Queue, url, table_prefix) as queue,
                opened_when_there(Receiver, receiver_url, to_prefix, apply=function) as receiver,
            ):
                dispatcher = Dispatcher(
                    queue,
                    receiver,
                    recipients=[name] if name else None,
                    report=lambda dispatched: print(
                        json.dumps(asdict(dispatched)) if as_json else delivery_text(queue, dispatched),
                        file=output,
                        flush=True,
                    ),
                )
                dispatcher.run(drain=drain, once=once)
            return int(drain and dispatcher.has_failed)

        return Job(run)

    raise typer.Exit(Processes([job(target) for target in to], grace_seconds=0, once=once).run())


def delivery_text(queue: Queue, dispatched: Dispatched) -> str:
    """What is printed for one delivery. If the reply is dead, also how to find out more."""
    task_id = dispatched.reply_id.removeprefix(REPLY_PREFIX)
    text = f"{dispatched.state:<7}  {message_name(queue, task_id)}"
    text += "  The receiver had it already." if dispatched.duplicate else ""
    if dispatched.state in (PENDING, DEAD) and (reply := queue.explain(task_id).reply):
        text += f"  {one_line(reply.last_error)}"
    text += "  It will be delivered again." if dispatched.state == PENDING else ""
    return f"{text}\n         See: {suggested('show', task_id[:12])}" if dispatched.state == DEAD else text
