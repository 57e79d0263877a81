"""`recovery token`."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated

import typer

from recovery import Access
from recovery.cli.command import SchemaCommand
from recovery.cli.options import AsJson, Database, Rate, duration
from recovery.cli.output.terminal import table
from recovery.model.durations import clock_time

Names = Annotated[list[str] | None, typer.Option(metavar="QUEUE", help="Can be repeated.")]

tokens = typer.Typer(help="Create, list and revoke the tokens of the service.", no_args_is_help=True)


@tokens.command(cls=SchemaCommand)
def create(
    *,
    name: Annotated[str, typer.Argument(metavar="NAME", hidden=True)],
    send: Names = None,
    work: Names = None,
    operate: Annotated[
        bool, typer.Option("--operate", help="Allow viewing and changing the tasks of all senders.")
    ] = False,
    answer: Annotated[
        bool, typer.Option("--answer", help="Allow answering questions. Cannot be combined with --work.")
    ] = False,
    expires: Annotated[
        float | None,
        typer.Option(
            "--expires",
            metavar="TIME",
            parser=lambda text: duration()(text) if text else None,
            help="Time until the token expires, like 12h or 30d.",
        ),
    ] = None,
    rate: Rate = None,
    database: Database,
) -> None:
    """Create a token for NAME, and print it.

    --send allows sending tasks to a queue, and --work allows claiming tasks from a queue. The token is printed only
    once. Only its hash is stored.
    """
    if not (send or work or operate or answer):
        raise typer.BadParameter("Give the token a permission: --send QUEUE, --work QUEUE, --answer or --operate.")
    with database.open() as queue:
        token = queue.create_token(
            name,
            sends_to=send or (),
            works_on=work or (),
            answers=answer,
            operates=operate,
            rate=rate,
            expires_in=expires,
        )
        print(token)


@tokens.command("list", cls=SchemaCommand)
def list_tokens(*, database: Database, as_json: AsJson = False) -> None:
    """List the tokens, with their names and permissions."""
    with database.open() as queue:
        accesses = queue.tokens()
    if as_json:
        for access in accesses:
            print(json.dumps(asdict(access)))
        return
    print("\n".join(token_lines(accesses)))


@tokens.command(cls=SchemaCommand)
def revoke(*, name: Annotated[str, typer.Argument(metavar="NAME", hidden=True)], database: Database) -> None:
    """Revoke all tokens of NAME. They stop working within a second.

    To revoke just one, replace NAME with a value from the TOKEN column of `recovery token list`.
    """
    with database.open() as queue:
        count = queue.revoke_tokens(name)
    print(f"{count} {'token' if count == 1 else 'tokens'} revoked.")
    raise typer.Exit(int(count == 0))


def token_lines(accesses: Sequence[Access]) -> list[str]:
    """Return a table of tokens, with their names and permissions."""
    rows = [("NAME", "TOKEN", "EXPIRES", "OPERATES", "SENDS TO", "WORKS ON", "ANSWERS", "RATE")]
    for access in accesses:
        expires = "never" if access.expires_at is None else clock_time(access.expires_at)
        queues = (", ".join(access.sends_to), ", ".join(access.works_on))
        rows.append(
            (
                access.name,
                access.token_id,
                expires,
                "yes" if access.operates else "no",
                *queues,
                "yes" if access.answers else "",
                access.rate or "",
            )
        )
    has_rates = any(access.rate for access in accesses)
    return table([row if has_rates else row[:-1] for row in rows])
