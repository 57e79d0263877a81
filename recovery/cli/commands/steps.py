"""The commands that take a step, for a program that does not use the quicker command in its PATH."""

from __future__ import annotations

import sys

import typer

from recovery.agents.programs import step_commands


def step(context: typer.Context) -> None:
    """Take a step. The arguments are passed on as they were written, with any `--`."""
    verb = str(context.info_name)
    raise typer.Exit(step_commands.main(verb, sys.argv[sys.argv.index(verb, 1) + 1 :]))
