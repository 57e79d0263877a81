"""`recovery move`."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import asdict
from typing import Annotated

import typer

import recovery
from recovery.cli.commands.actions import Yes, ask_to_continue
from recovery.cli.options import AsJson, Database, checked_schema
from recovery.cli.output.progress import ProgressBar
from recovery.cli.output.terminal import print_error, wrapped
from recovery.model.suggestions import suggested
from recovery.operations.move import departure_of, target_settings
from recovery.storage.moves import marks
from recovery.storage.moves.queue_tables import QueueTables
from recovery.storage.settings import Settings, is_service

ToSchema = Annotated[
    str | None,
    typer.Option(metavar="NAME", help="The target's schema.  [default: the source's]", callback=checked_schema),
]
ToPrefix = Annotated[str | None, typer.Option(metavar="TEXT", help="The target's prefix.  [default: the source's]")]


def move(
    *,
    to: Annotated[str | None, typer.Option("--to", metavar="URL", help="The database to move the queue to.")] = None,
    to_schema: ToSchema = None,
    to_table_prefix: ToPrefix = None,
    undo: Annotated[bool, typer.Option("--undo", help="Reopen the source of a move.")] = False,
    yes: Yes = False,
    database: Database,
    as_json: AsJson = False,
) -> None:
    """Move the whole queue to another database, and close this one for writing. Your own tables are not moved.

    Stop all workers first. If the move is interrupted, run the same command again.
    """
    if undo:
        if (to, to_schema, to_table_prefix) != (None, None, None):
            raise typer.BadParameter("--undo reopens the source, which --url names. Leave out the target.")
        _undo(database, yes=yes, as_json=as_json)
        return
    if not (to and to.strip()) or is_service(to):
        raise typer.BadParameter("Name the target's database with --to, such as --to postgresql://shop@host/shop")
    with _explaining_interruption(database), ProgressBar() as bar:
        moved = recovery.move(
            database.url,
            to,
            table_prefix=database.table_prefix,
            to_schema=to_schema,
            to_table_prefix=to_table_prefix,
            report=bar.update if sys.stderr.isatty() else lambda line: bar.print([line], sys.stderr),
        )
    if as_json:
        print(json.dumps(asdict(moved)))
        return
    settings = target_settings(Settings(table_prefix=database.table_prefix), to_schema, to_table_prefix)
    with closing(QueueTables(to, settings)) as target:
        print(wrapped(f"The queue {'had already been' if moved.was_done else 'was'} moved to {target.describe()}."))
        for name, count in moved.rows.items():
            if count or name == "tasks":
                print(f"{count:>13,}  {name}")
        print("The source is closed for writing. Your own tables were not moved.")
        print("Move those too, and change the URL in your programs and backups. Then run:")
        print(target.command("doctor"))


@contextmanager
def _explaining_interruption(database: Database) -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        if departure_of(database.url, database.table_prefix) is not None:
            print_error(f"The source is closed for writing. Run the move again, or: {suggested('move', undo=True)}")
        raise


def _undo(database: Database, *, yes: bool, as_json: bool) -> None:
    with closing(QueueTables(database.url, Settings(table_prefix=database.table_prefix))) as queue_tables:
        moves = queue_tables.marks()
        if (departure := moves.departure) is not None:
            warning = (
                f"This reopens the source as it was on {departure.time} UTC. Whatever has run in {departure.target} "
                "since then would run again, and what was sent there stays there. Stop all programs that use it first."
            )
            print(wrapped(warning), file=sys.stderr)
            ask_to_continue(yes=yes)
            queue_tables.reopen()
            outcome = "The source is open for writing again."
        elif moves.awaited_source is not None:
            warning = f"This is the move's target. The tasks stay in {moves.awaited_source}, which is not reopened."
            print(wrapped(warning), file=sys.stderr)
            ask_to_continue(yes=yes)
            queue_tables.write(lambda connection: marks.write_awaited_source(connection, queue_tables.tables, None))
            outcome = "This database is no longer marked as the target of a move."
        else:
            database.open().close()  # This raises an error if the options name no queue.
            outcome = "No move has closed this queue."
    print(json.dumps({"reopened": departure is not None}) if as_json else outcome)
