"""`recovery explain`, the name that `recovery show` had in 905cba8."""

from __future__ import annotations

from typing import Annotated

import typer

from recovery.cli.commands.tasks import show
from recovery.cli.options import AsJson, DatabaseOrService


def explain(
    *,
    task: Annotated[str, typer.Argument()],
    database: DatabaseOrService,
    as_json: AsJson = False,
) -> None:
    """Deprecated: use `recovery show`, which does the same."""
    show(task_id=task, database=database, as_json=as_json)


def with_former_check(words: list[str], flag: str) -> list[str]:
    """Put `flag` in place of a `--check` without a command, which only checks the options of `recovery work`."""
    end = words.index("--") if "--" in words else len(words)
    if "--check" not in words[:end]:
        return words
    at = words.index("--check")
    may_be_program = end == len(words) and not any(word.startswith(("--agent", "--handler", "--app")) for word in words)
    has_command = at + 1 < end and not words[at + 1].startswith("-") and not may_be_program
    return words if has_command else [*words[:at], flag, *words[at + 1 :]]
