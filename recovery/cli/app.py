"""The `recovery` command. Each module beside this one has some of its commands."""

from __future__ import annotations

import sys

import typer

from recovery import RecoveryError
from recovery.cli import database, status, tasks
from recovery.cli import serve as serving
from recovery.cli.bench import bench
from recovery.cli.deliver import deliver
from recovery.cli.demo import demo
from recovery.cli.mcp import mcp
from recovery.cli.send import send, wait
from recovery.cli.work import work

app = typer.Typer(
    name="recovery",
    help="Messages, tasks and replies between agents, kept safe in SQLite or PostgreSQL.",
    no_args_is_help=True,
    add_completion=False,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
)


for command in (
    database.migrate,
    *(send, wait, work, deliver),
    mcp,
    *(status.status, status.watch),
    (tasks.list_tasks, "list"),
    tasks.show,
    *(tasks.retry, tasks.cancel, tasks.replay, status.pause, status.unpause),
    *(database.purge, database.backup, database.restore, database.restored, database.doctor),
    serving.serve,
    demo,
):
    function, name = command if isinstance(command, tuple) else (command, None)
    app.command(name)(function)
app.add_typer(serving.tokens, name="token")
app.command(context_settings={"allow_extra_args": True, "ignore_unknown_options": True})(serving.up)
# The benchmarks read their own options, `--help` too.
app.command(context_settings={"allow_extra_args": True, "ignore_unknown_options": True, "help_option_names": []})(bench)


def main() -> None:
    """Run a command. It exits with 1 if something was refused, and with 2 if a database or an option is unusable."""
    try:
        app()
    except RecoveryError as error:
        print(f"Error: {error}", file=sys.stderr)
        sys.exit(2)
