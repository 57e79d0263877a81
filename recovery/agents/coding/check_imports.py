"""Finds out whether a check's Python would import the project from outside its checkout (clause 15.22)."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePath
from typing import Final

from recovery.agents.coding.git import git_records
from recovery.agents.programs.worker_faults import interpreter_of

PYTHON: Final = re.compile(r"(python|pypy)[\d.]*")
COMMON_NAMES: Final = frozenset({"conftest", "docs", "examples", "scripts", "setup", "tests"} | sys.stdlib_module_names)
"""An installed module with such a name is probably not the project's."""
PACKAGE_DEPTH_MAX: Final = 3
PROBE_SECONDS: Final = 10
PROBE: Final = """
import sys
folder = sys.path.pop(0)
import importlib.util, json
if sys.argv[1] == "with-folder":
    sys.path.insert(0, folder)
specs = filter(None, map(importlib.util.find_spec, sys.argv[2:]))
print(json.dumps({spec.name: spec.origin or list(spec.submodule_search_locations)[0] for spec in specs}))
"""
WARNING: Final = (
    "The check's Python ({python}) imports {name} from {origin}, and not from the commit that is checked. Set "
    "PYTHONPATH in the command, as in 'PYTHONPATH=src pytest', or let it install the project, as `uv run` does."
)


def import_warning(words: Sequence[str], checkout: Path, environment: Mapping[str, str]) -> str | None:
    """Return a warning if a Python that the command may use finds one of the project's modules somewhere else."""
    if not (names := _module_names(checkout)):
        return None
    variables = dict(environment)
    for word in words:
        if word.startswith("PYTHONPATH="):
            variables["PYTHONPATH"] = re.sub(r"\$(PWD|\{PWD\}|\(pwd\))", ".", word.partition("=")[2])
    for python, has_folder in dict.fromkeys(_interpreters(words, checkout)):
        for name, origin in _origins(python, names, checkout, variables, has_folder=has_folder).items():
            path = (checkout / origin).resolve()
            if not path.is_relative_to(checkout) or "site-packages" in path.parts:
                return WARNING.format(python=python, name=name, origin=origin).replace(f"{checkout}/", "")
    return None


def _module_names(checkout: Path) -> list[str]:
    """Return the project's outermost packages, and the modules at its top or in a `src` folder."""
    files = {PurePath(name) for name in git_records(checkout, "ls-files", "-z", "*.py")}
    packages = {file.parent for file in files if file.name == "__init__.py"}
    names = {path.name for path in packages if path.parent not in packages and len(path.parts) <= PACKAGE_DEPTH_MAX}
    for file in files:
        if len(file.parts) == 1 or file.parts[0] == "src":
            names.add(PurePath(file.parts[:2][-1]).stem)
    return sorted(name for name in names - COMMON_NAMES if name.isidentifier() and not name.startswith("__"))


def _interpreters(words: Sequence[str], checkout: Path) -> Iterator[tuple[str, bool]]:
    """Yield each Python that the command starts, and whether it searches the current folder for modules.

    If the command names none, as with `make test`, the one in PATH is assumed. `uv` brings its own.
    """
    if "uv" in words:
        return
    has_named_one = False
    for word in words:
        program = shutil.which(str(checkout / word) if "/" in word else word)
        python = program and shutil.which(interpreter_of(program) or program)
        if python and PYTHON.fullmatch(Path(python).name):
            has_named_one = True
            yield python, python == program
    if not has_named_one and (python := shutil.which("python") or shutil.which("python3")):
        yield python, False


def _origins(
    python: str, names: Sequence[str], checkout: Path, environment: Mapping[str, str], *, has_folder: bool
) -> dict[str, str]:
    """Return the file from which a Python would import each module that it finds. Nothing is imported."""
    command = [python, "-c", PROBE, "with-folder" if has_folder else "without-folder", *names]
    with suppress(OSError, ValueError, IndexError, subprocess.TimeoutExpired):  # The check reports a broken Python.
        process = subprocess.run(
            command,
            cwd=checkout,
            env={name: value for name, value in environment.items() if name != "PYTHONSAFEPATH"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=PROBE_SECONDS,
            check=False,
        )
        return dict(json.loads(process.stdout.splitlines()[-1]))
    return {}
