"""Every name, argument, option, route and import path of a release is still there.

`surfaces/` has a line for each. A release adds its list with `python -m tests.compat.test_surfaces`,
and the paths of its public names with `paths.py`.
"""

import dataclasses
import importlib
import inspect
import re
from pathlib import Path

import pytest
from typer.main import get_command

import recovery
from recovery import handlers, testing, worker
from recovery.cli.app import app
from recovery.compat.releases import FIRST_RELEASE, RELEASES
from recovery.http.dashboard import Dashboard
from recovery.http.openapi import document

SURFACES = Path(__file__).parent / "surfaces"
MADE_BY_THE_LIBRARY = re.compile(r"recovery\.(Task|Reply|Transition|Fenced|Ack|Claim|Delivery|Counts|Explanation)\(")
UNDOCUMENTED = {FIRST_RELEASE: re.compile(r"recovery\.\w+Repository[.(]")}
NEVER_EXPORTED = {
    "recovery.handlers:adapted",
    "recovery.testing.recording:LATER_FIELDS",
    "recovery.testing.recording:REPLY",
    "recovery.testing.recording:fingerprint",
}
"""Helpers in modules of the first release that had no `__all__`. None of its pages names them."""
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
    yield from object_lines("recovery.http.dashboard.Dashboard", Dashboard)
    yield from command_lines("$ recovery", get_command(app))
    for path, operations in document()["paths"].items():
        for method, operation in operations.items():
            yield (route := f"{method.upper()} {path}")
            yield from (f"{route} ?{parameter['name']}" for parameter in operation.get("parameters", ()))
            yield from (f"{route} -> {status}" for status in operation["responses"])


@pytest.fixture(scope="module")
def today():
    return set(surface())


@pytest.mark.parametrize("release", RELEASES)
def test_nothing_is_gone(release, today):
    """A required argument may become optional."""
    lines = (SURFACES / f"{release}.surface.txt").read_text().splitlines()
    gone = [line for line in lines if not {line, line.replace("required", "optional")} & today]
    exempt = (MADE_BY_THE_LIBRARY, UNDOCUMENTED.get(release, MADE_BY_THE_LIBRARY))
    assert [line for line in gone if not any(pattern.match(line) for pattern in exempt)] == []


@pytest.mark.slow
def test_every_module_can_be_imported():
    """An old path gives the module itself, and `recovery.migrate` stays the function."""
    for release in RELEASES:
        for path in (SURFACES / f"{release}.modules.txt").read_text().split():
            module = importlib.import_module(path)
            assert module is importlib.import_module(module.__name__)
    assert inspect.isfunction(recovery.migrate)


@pytest.mark.slow  # It imports pydantic-ai.
@pytest.mark.parametrize("release", RELEASES)
def test_every_public_name_is_at_each_of_its_old_paths(release):
    """There it is the very object that users import today, and no inner class of the same name."""
    wrong = []
    for line in (SURFACES / f"{release}.paths.txt").read_text().splitlines():
        export, path = line.split()
        module, name = export.split(":")
        if export not in NEVER_EXPORTED:
            public = getattr(importlib.import_module(module), name)
            if getattr(importlib.import_module(path), name, wrong) is not public:
                wrong.append(line)
    assert wrong == []


def test_a_moved_module_has_its_names():
    """`names.txt` has the public names of the top-level modules of 0.1.0 (schema 0001), and of the documented ones."""
    lines = (SURFACES / "names.txt").read_text().split()
    gone = [
        line for line in lines if not hasattr(importlib.import_module(line.partition(":")[0]), line.partition(":")[2])
    ]
    assert gone == []


@pytest.mark.parametrize("package", ["recovery.storage", "recovery.storage.upgrades"])
def test_the_module_that_was_named_after_a_commit_keeps_its_paths(package):
    module = importlib.import_module(f"{package}.release_{RELEASES[FIRST_RELEASE].commit}")
    assert module is importlib.import_module("recovery.storage.upgrades.first_release")


def test_the_inner_repositories_of_0_5_0_keep_their_names():
    from recovery.repositories.base import Repository
    from recovery.repositories.tasks.claims import ClaimRepository as AtItsOldPath

    from recovery.repositories import ClaimRepository, MessageRepository, Unit

    assert ClaimRepository is AtItsOldPath
    assert issubclass(MessageRepository, Repository)
    assert inspect.isclass(Unit)


if __name__ == "__main__":
    print("\n".join(sorted(set(surface()))))  # noqa: T201
