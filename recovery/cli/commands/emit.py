"""`recovery emit`."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Annotated

import typer

from recovery import PayloadCollision, Unauthorized
from recovery.cli.options import AsJson, DatabaseOrService, Sender
from recovery.cli.output.terminal import print_error
from recovery.model.encoding.display import printable
from recovery.model.encoding.parsing import parsed_json
from recovery.model.validation import checked_text
from recovery.short_ids import short_id
from recovery.storage.settings import is_service


def emit(
    *,
    name: Annotated[str, typer.Argument(metavar="EVENT", hidden=True)],
    to: Annotated[str, typer.Option(metavar="QUEUE", help="The queue whose tasks can wait for the event.")],
    principal: Sender = None,
    payload: Annotated[str, typer.Option(metavar="JSON", help="The JSON object passed to the waiting tasks.")] = "{}",
    database: DatabaseOrService,
    as_json: AsJson = False,
) -> None:
    """Emit EVENT, and wake the tasks that are waiting for it.

    The event is stored, so a task that waits for it later continues immediately. Emitting it again has no effect.
    """
    if principal is None and not is_service(database.url):
        raise typer.BadParameter("Specify the sender with --as.")
    content = parsed_json(payload, "--payload")
    sender = {} if principal is None else {"principal": checked_text(principal, "--as")}
    with database.open(**sender) as queue:
        try:
            ack = queue.emit(name, content, to=to)
        except (PayloadCollision, Unauthorized) as refusal:
            print_error(str(refusal))
            raise typer.Exit(1) from None
    line = f"{'duplicate' if ack.duplicate else 'emitted'}  {name!r} to {to!r}  task {short_id(ack.task_id)}"
    print(json.dumps(asdict(ack)) if as_json else printable(line))
