"""Detect when the `--check` command tests the wrong copy of a Python project (contract clause 15.22).

The command should import the project's modules from the agent's commit, and not from another folder. To verify this,
every Python process that the command starts loads `import_observer`, which records its imports. This also works if
Python is started indirectly, through a Makefile, `activate` or `uv`.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib import metadata
from pathlib import Path, PurePath
from typing import Final
from urllib.parse import unquote

from recovery.agents.coding.checkouts import Checkout
from recovery.agents.coding.git import git_records, git_succeeds
from recovery.agents.programs.runs import read_stream
from recovery.model.encoding.display import one_line

OBSERVER: Final = Path(__file__).with_name("import_observer.py")
COMMON_NAMES: Final = frozenset({"conftest", "docs", "examples", "scripts", "setup", "tests"} | sys.stdlib_module_names)
"""Module names that are too common to identify an installed module as a copy of the project."""
REMEDY: Final = (
    "Set PYTHONPATH in the command, as in 'PYTHONPATH=$PWD/src pytest', or install the project into a new environment, "
    "as in 'uv run python -m pytest'. Keep tests that the agent must not change outside the repository."
)


class ImportWatch:
    """Records which Python modules the `--check` command imports, to tell if it tested the wrong copy of a project."""

    def __init__(self, checkout: Checkout, repository: Path) -> None:
        self._checkout = checkout
        self._repository = repository.resolve()
        self._observer = checkout.home / "imports" / "sitecustomize.py"
        self._bytecode = checkout.home / "bytecode"
        self._files = _python_files(checkout.folder)
        self._project_files = self._files | _python_files(repository)

    def start(self, command: str) -> dict[str, str]:
        """Set up import recording for the `--check` command, and return the environment variables that enable it."""
        search = ("grep", "--quiet", "-I", "PYTHONPATH", "--", ":!*.md", ":!*.rst")
        if not self._project_files:
            return {}
        # Setting PYTHONPATH would override a project's default, such as `PYTHONPATH ?= src`.
        if "PYTHONPATH" in command or git_succeeds(self._checkout.folder, *search):
            # A new bytecode cache also lists the imported files, but costs the time to compile them all.
            return {"PYTHONPYCACHEPREFIX": str(self._bytecode), "PYTHONDONTWRITEBYTECODE": ""}
        self._observer.parent.mkdir()
        # As ordinary statements, the observer would count towards the project's test coverage.
        self._observer.write_text(f"exec({OBSERVER.read_text()!a})  # pragma: no cover\n")
        return {"PYTHONPATH": os.pathsep.join(filter(None, [str(self._observer.parent), os.environ.get("PYTHONPATH")]))}

    def from_other_copies(self, changed_files: Sequence[str]) -> dict[str, bool]:
        """Return `{path: whether the task is at fault}` for the project's files that came from another working copy.

        That includes files that were installed from there before the check. The task is at fault if the working copy
        is its own worktree, or if it has deleted the file from the commit.
        """
        deleted = set(map(PurePath, changed_files)) - self._files
        compiled = (file.relative_to(self._bytecode) for file in self._bytecode.rglob("*.pyc"))
        files = [Path("/", file.parent, f"{file.name.partition('.')[0]}.py") for file in compiled]
        misplaced = {}
        for file in map(Path.resolve, [*files, *self._observed()]):
            for top in self._working_copies_with(file):
                if (name := file.relative_to(top)) in self._project_files:
                    misplaced[one_line(str(file))] = top == self._checkout.worktree or name in deleted
        for file, _ in self._same_names():
            for origin in _origins_of(file):
                for top in self._working_copies_with(origin):
                    misplaced[one_line(str(file))] = top == self._checkout.worktree
        return misplaced

    def warning(self) -> str | None:
        """Return a warning if `--check` imported a module that only has the name of one of the project's, or None."""
        for file, name in self._same_names():
            path = str(file).removeprefix(f"{self._checkout.folder}/")
            return f"The check has imported {name} from {path}, and not from the commit. {REMEDY}"
        return None

    def _working_copies_with(self, path: Path) -> list[Path]:
        """Return the working copies that contain a path, other than the checkout of this check."""
        home = self._checkout.home
        # Other tasks' worktrees and checkouts are as deep in the data folder as this checkout.
        others = (top for top in (path, *path.parents) if top.parent.parent == home.parent and top.parent != home)
        return [top for top in (self._repository, *others, self._checkout.worktree) if path.is_relative_to(top)]

    def _same_names(self) -> Iterator[tuple[Path, str]]:
        """Yield the file and the name of each import that has the name of a project's module, but another source."""
        names = _module_names(self._files)
        for file, name in self._observed().items():
            with suppress(OSError):  # A temporary environment may be gone.
                if name in names and not self._is_from_commit(file.resolve()):
                    yield file, name

    def _observed(self) -> dict[Path, str]:
        """Return `{file: module name}` for the imports that the observer has recorded."""
        names = {}
        for line in dict.fromkeys(read_stream(self._observer.with_name("imports")).splitlines()):
            with suppress(ValueError):  # A line may be cut short.
                name, file = json.loads(line)
                names[Path(file)] = name
        return names

    def _is_from_commit(self, file: Path) -> bool:
        """Return whether an imported file is part of the commit under test, or was installed during the test."""
        if "site-packages" not in file.parts:
            return file.is_relative_to(self._checkout.folder)
        return file.stat().st_ctime > self._observer.stat().st_ctime


def _origins_of(file: Path) -> Iterator[Path]:
    """Yield the local folder or archive from which a file was installed, if its installer has recorded one."""
    for package in metadata.distributions(path=[str(each) for each in file.parents if each.name == "site-packages"]):
        with suppress(ValueError, LookupError):
            url = json.loads(package.read_text("direct_url.json") or "")["url"]
            if url.startswith("file://") and any(each.locate() == file for each in package.files or ()):
                yield Path(unquote(url.removeprefix("file://"))).resolve()


def _python_files(top: Path) -> set[PurePath]:
    return {PurePath(name) for name in git_records(top, "ls-files", "-z", "*.py")}


def _module_names(files: set[PurePath]) -> set[str]:
    """Return the project's top-level import names, such as `shop` for `src/shop/__init__.py`."""
    packages = {file.parent for file in files if file.name == "__init__.py"}
    names = {path.name for path in packages if packages.isdisjoint(path.parents) and "tests" not in path.parts}
    names |= {file.stem for file in files if file.parent.name in ("", "src")}
    return {name for name in names - COMMON_NAMES if not name.startswith("__")}
