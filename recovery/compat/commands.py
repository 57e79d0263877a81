"""Command-line syntax of earlier releases: `recovery explain` (now `recovery show`), and `--check` without a value."""

from __future__ import annotations

from typing import Annotated

import typer

from recovery.cli.options import AsJson, DatabaseOrService


def explain(
    *,
    task: Annotated[str, typer.Argument()],
    database: DatabaseOrService,
    as_json: AsJson = False,
) -> None:
    """Deprecated: use `recovery show`, which does the same."""
    from recovery.cli.commands.tasks import show  # Every command imports this module.

    show(task_id=task, database=database, as_json=as_json)


def with_former_check(words: list[str], flag: str) -> list[str]:
    """Translate a bare `--check` on the command line to its new name, `--check-options`.

    In earlier releases, `recovery work --check` only validated the options. Now `--check` takes a command.
    """
    end = words.index("--") if "--" in words else len(words)
    if "--check" not in words[:end]:
        return words
    at = words.index("--check")
    may_be_program = end == len(words) and not any(word.startswith(("--agent", "--handler", "--app")) for word in words)
    has_command = at + 1 < end and not words[at + 1].startswith("-") and not may_be_program
    return words if has_command else [*words[:at], flag, *words[at + 1 :]]
