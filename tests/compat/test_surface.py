"""Each name, argument, option, route and import path of the last release is still there, or has an upgrade step.

`last_release.surface.txt` has a line for each. `python -m tests.compat.test_surface` prints those of today.
"""

import dataclasses
import enum
import importlib
import inspect
import re
from pathlib import Path

import pytest
from typer.main import get_command

import recovery
from recovery import handlers, testing, worker
from recovery.cli.app import app
from recovery.http.dashboard import Dashboard
from recovery.http.openapi import document
from tests.plugins.commands import ROOT

RELEASED = Path(__file__).with_name("last_release.surface.txt").read_text().splitlines()
MADE_BY_THE_LIBRARY = re.compile(r"recovery\.(Task|Reply|Transition|Fenced|Ack|Claim|Delivery|Counts|Explanation)\(")
KINDS = {"KEYWORD_ONLY": "keyword", "VAR_KEYWORD": "any keyword", "VAR_POSITIONAL": "any"}


def parameter_lines(name, function):
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return
    for parameter in parameters:
        kind = KINDS.get(parameter.kind.name, "positional")
        is_required = parameter.default is parameter.empty and not kind.startswith("any")
        if parameter.name not in ("self", "cls"):
            yield f"{name}({parameter.name}) {kind} {'required' if is_required else 'optional'}"


def object_lines(name, value):
    yield name
    yield from parameter_lines(name, value)
    if not inspect.isclass(value):
        return
    yield from (f"{name} is a {base.__name__}" for base in value.__mro__[1:] if issubclass(base, BaseException))
    if dataclasses.is_dataclass(value):
        yield from (f"{name}.{field.name} field" for field in dataclasses.fields(value))
    if issubclass(value, enum.Enum):
        yield from (f"{name}.{member.name} = {member.value!r}" for member in value)
    for member in set(dir(value)) - set(dir(Exception)):
        if not member.startswith("_"):
            yield f"{name}.{member}"
            yield from parameter_lines(f"{name}.{member}", getattr(value, member))


def command_lines(name, command):
    yield name
    for parameter in command.params:
        for option in parameter.opts + parameter.secondary_opts:
            yield f"{name} {option}" if option.startswith("-") else f"{name} [{option.upper()}]"
    for word, below in getattr(command, "commands", {}).items():
        yield from command_lines(f"{name} {word}", below)


def surface():
    for module in (recovery, handlers, worker, testing):
        for name in module.__all__:
            yield from object_lines(f"{module.__name__}.{name}", getattr(module, name))
    for path in (line.removeprefix("import ") for line in RELEASED if line.startswith("import ")):
        yield f"import {importlib.import_module(path).__name__}"
    from recovery.integrations.pydantic_ai import TAKES_STEPS

    yield from object_lines("recovery.integrations.pydantic_ai.TAKES_STEPS", TAKES_STEPS)
    yield from object_lines("recovery.http.dashboard.Dashboard", Dashboard)
    yield from command_lines("$ recovery", get_command(app))
    for path, operations in document()["paths"].items():
        for method, operation in operations.items():
            yield (route := f"{method.upper()} {path}")
            yield from (f"{route} ?{parameter['name']}" for parameter in operation.get("parameters", ()))
            yield from (f"{route} -> {status}" for status in operation["responses"])


def last_name(line):
    """Return the name or the option that a line is about."""
    without_kind = re.sub(r" (field|(any )?(keyword|positional|any) (required|optional))$", "", line)
    return re.findall(r"[\w-]+", without_kind)[-1]


@pytest.mark.slow  # It imports pydantic-ai.
def test_the_upgrade_steps_name_whatever_is_gone():
    """A required argument may become optional."""
    today = set(surface())
    gone = [line for line in RELEASED if not {line, line.replace("required", "optional")} & today]
    names = {last_name(line) for line in gone if not MADE_BY_THE_LIBRARY.match(line)}
    version = re.search(r"^## (.*)", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.MULTILINE)[1]
    upgrade_steps = (ROOT / f"docs/upgrading/{version}.md").read_text("utf-8")
    assert names - set(re.findall(r"[\w-]+", " ".join(re.findall("`(.*?)`", upgrade_steps)))) == set()


if __name__ == "__main__":
    print("\n".join(sorted(set(surface()))))  # noqa: T201
