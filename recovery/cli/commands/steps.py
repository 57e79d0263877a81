"""The workflow step commands for scripts: `call`, `ask`, `wait-for`, `sleep` and `once`.

Scripts normally reach these commands through a faster launcher that the worker puts on their PATH. This module is the
fallback for scripts that bypass the launcher.
"""

from __future__ import annotations

import sys

import typer

from recovery.agents.programs import step_commands


def step(context: typer.Context) -> None:
    """Run a step command for a script, passing its arguments through unchanged, including any `--`."""
    verb = str(context.info_name)
    raise typer.Exit(step_commands.main(verb, sys.argv[sys.argv.index(verb, 1) + 1 :]))
