"""docs/reference/cli.md, made from the commands and their options."""

import inspect
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from recovery.cli.app import GROUPS, load_command

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/reference/cli.md"
INTRODUCTION = """# Command reference

`make reference` generates this page from the help of `recovery`. A command exits with 1 if something was refused, and
with 2 if the database or an option cannot be used.

A `TIME` is a number of seconds, or a duration such as `30s`, `5m`, `1h30m`, `2d` or `1w`. Filters such as `--since`
take a duration, a date or Unix time. A variable such as `RECOVERY_TRACEBACK` is off if it is `0`, `false`, `no` or
`off`."""
SHARED = ("--url", "--table-prefix", "--schema", "--json")
"""Options that most commands take, and that the page describes once."""
Options = dict[str, tuple[str, str]]


def page() -> str:
    """Return the whole page. Commands that `recovery --help` hides are left out."""
    groups = {heading: [name for name, (_, line) in group.items() if line] for heading, group in GROUPS.items()}
    contents = [
        f"| {heading} | {', '.join(f'[{name}](#recovery-{name})' for name in names)} |"
        for heading, names in groups.items()
    ]
    blocks = [INTRODUCTION, "\n".join(["| Group | Commands |", "|---|---|", *contents])]
    blocks += ["## Shared options", table({flag: options_of(load_command("migrate"))[flag] for flag in SHARED})]
    for heading, names in groups.items():
        blocks.append(f"## {heading}")
        for name in names:
            blocks += describe(load_command(name), f"recovery {name}")
    return "\n\n".join(filter(None, blocks)) + "\n"


def describe(command: Any, path: str) -> Iterator[str]:
    """Describe a command, and then its subcommands."""
    yield f"### {path}"
    if command.context_settings.get("help_option_names") == []:
        yield f"```text\n{own_help(path)}```"
        return
    usage = " ".join([path, *command.collect_usage_pieces(command.context_class(command))])
    yield f"```text\n{usage.replace('{', '').replace('}', '')}\n```"
    yield as_markdown(inspect.cleandoc(command.help))
    options = options_of(command)
    shared = [flag for flag in SHARED if flag in options and (flag != "--url" or "--table-prefix" in options)]
    yield table({flag: option for flag, option in options.items() if flag not in shared})
    if shared:
        takes_service = "--url" in shared and "the service" in options["--url"][1]
        remark = " The URL may be that of the service." if takes_service else ""
        yield f"[Shared options](#shared-options): {', '.join(f'`{flag}`' for flag in shared)}.{remark}"
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from describe(subcommand, f"{path} {name}")


def options_of(command: Any) -> Options:
    """Return how each visible option is written and what it means, by its flag."""
    context = command.context_class(command)
    options = (parameter for parameter in command.params if parameter.param_type_name == "option")
    return {option.opts[0]: record for option in options if (record := option.get_help_record(context))}


def table(options: Options) -> str:
    """Return a table of options, or nothing if there are none."""
    rows = [
        "| "
        + " | ".join(cell.replace("|", r"\|") for cell in (f"`{usage}`", as_markdown(" ".join(meaning.split()))))
        + " |"
        for usage, meaning in options.values()
    ]
    return "\n".join(["| Option | Meaning |", "|---|---|", *rows]) if rows else ""


def as_markdown(text: str) -> str:
    """Keep Markdown from reading a help text as markup."""
    return re.sub(r"([*<])", r"\\\1", text.replace("\b\n", ""))


def own_help(path: str) -> str:
    """Return the help of a command that parses its own arguments."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RECOVERY_")}
    command = [sys.executable, "-m", *path.split(), "--help"]
    return subprocess.check_output(command, cwd=ROOT, env=environment | {"COLUMNS": "100"}, text=True)
