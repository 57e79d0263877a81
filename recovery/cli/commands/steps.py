"""The commands that let a shell script take workflow steps: `call`, `ask`, `wait-for`, `sleep` and `once`.

This module is a fallback. The worker normally puts a faster version of these commands on the script's PATH.
"""

from __future__ import annotations

import sys

import typer

from recovery.agents.programs import step_commands


def step(context: typer.Context) -> None:
    """Run a workflow command, such as `recovery call`, with its arguments exactly as typed, including any `--`."""
    verb = str(context.info_name)
    raise typer.Exit(step_commands.main(verb, sys.argv[sys.argv.index(verb, 1) + 1 :]))
