"""Detect when the `--check` command tests the wrong copy of a Python project (contract clause 15.22).

The command should import the project's modules from the agent's commit, and not from another folder. To verify this,
every Python process that the command starts loads `import_observer`, which records its imports. This also works if
Python is started indirectly, through a Makefile, `activate` or `uv`.
"""

from __future__ import annotations

import json
import os
import re
import sys
import tomllib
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
COMMON_NAMES: Final = frozenset(
    {"conftest", "docs", "examples", "scripts", "setup", "sitecustomize", "tests"} | sys.stdlib_module_names
)
"""Module names that are too common to identify an installed module as a copy of the project."""
PROJECT_FILES: Final = ("pyproject.toml", "setup.cfg", "setup.py")
INSTALLED: Final = ("site-packages", "dist-packages")
REMEDY: Final = (
    "Set PYTHONPATH in the command, as in 'PYTHONPATH=$PWD/src pytest', or install the project into a new environment, "
    "as in 'uv run python -m pytest'. Keep tests that the agent must not change outside the repository. If "
    "that file belongs to another project, give yours a different [project] name in pyproject.toml."
)


class ImportWatch:
    """Records which Python modules the `--check` command imports, to tell if it tested the wrong copy of a project."""

    def __init__(self, checkout: Checkout, repository: Path) -> None:
        self._checkout = checkout
        self._repository = repository.resolve()
        self._observer = checkout.home / "imports" / "sitecustomize.py"
        self._bytecode = checkout.home / "bytecode"
        self._files = _python_files(checkout.folder)
        self._users_files = _python_files(repository)
        self._project_files = self._files | self._users_files

    def start(self, command: str) -> dict[str, str]:
        """Set up import recording for the `--check` command, and return the environment variables that enable it."""
        search = ("grep", "--quiet", "-I", "PYTHONPATH", "--", ":!*.md", ":!*.rst")
        if not self._project_files:
            return {}
        self._observer.parent.mkdir()
        # As ordinary statements, the observer would count towards the project's test coverage.
        self._observer.write_text(f"exec({OBSERVER.read_text()!a})  # pragma: no cover\n")
        # Setting PYTHONPATH would override a project's default, such as `PYTHONPATH ?= src`.
        if "PYTHONPATH" in command or git_succeeds(self._checkout.folder, *search):
            # A new bytecode cache also lists the imported files, but costs the time to compile them all.
            return {"PYTHONPYCACHEPREFIX": str(self._bytecode), "PYTHONDONTWRITEBYTECODE": ""}
        return {"PYTHONPATH": os.pathsep.join(filter(None, [str(self._observer.parent), os.environ.get("PYTHONPATH")]))}

    def from_other_copies(self, changed_files: Sequence[str]) -> dict[str, bool]:
        """Return `{path: whether the task is at fault}` for the project's modules that did not come from the commit.

        The task is at fault if they came from its own worktree, or if it has deleted the module or chosen its name.
        """
        deleted = set(map(PurePath, changed_files)) - self._files
        imports = self._compiled() | self._observed()
        modules = _modules(self._files | (deleted & self._users_files))
        lasting_names = _modules(self._files).keys() & _modules(self._users_files).keys()
        misplaced = {}
        for file, name in imports.items():
            if name in modules and not self._is_from_commit(file):
                package = _package_of(file)
                tops = [top for origin in _origins_of(package) for top in self._working_copies_with(origin)]
                if tops or not self._is_other_project(package, modules[name]):
                    misplaced[one_line(str(file))] = self._checkout.worktree in tops or name not in lasting_names
            for top in self._working_copies_with(file):
                if (path := file.relative_to(top)) in self._project_files:
                    misplaced[one_line(str(file))] = top == self._checkout.worktree or path in deleted
        return misplaced

    def _working_copies_with(self, path: Path) -> list[Path]:
        """Return the working copies that contain a path, other than the checkout of this check."""
        home = self._checkout.home
        # Other tasks' worktrees and checkouts are as deep in the data folder as this checkout.
        others = (top for top in (path, *path.parents) if top.parent.parent == home.parent and top.parent != home)
        return [top for top in (self._repository, *others, self._checkout.worktree) if path.is_relative_to(top)]

    def _is_other_project(self, package: metadata.Distribution | None, module: PurePath) -> bool:
        """Return whether an installed package's name differs from the one that the project of `module` declares."""
        for folder in module.parents:
            # The user's own file counts, so that they can correct it for a waiting task, and the agent cannot.
            file = self._repository / folder / "pyproject.toml"
            if file.exists() or any((self._checkout.folder / folder / name).exists() for name in PROJECT_FILES):
                with suppress(OSError, ValueError, LookupError, TypeError):
                    settings = tomllib.loads(file.read_text(encoding="utf-8"))
                    name = (settings.get("project") or settings["tool"]["poetry"])["name"]
                    return package is not None and _normalized(name) not in map(
                        _normalized, (package.name, module.stem)
                    )
                break
        return False

    def _compiled(self) -> dict[Path, str]:
        """Return `{file: module name}` for the imports in the bytecode cache. A package stands for its modules."""
        names = {}
        for compiled in (file.relative_to(self._bytecode) for file in self._bytecode.rglob("*.pyc")):
            file = Path("/", compiled.parent, f"{compiled.name.partition('.')[0]}.py")
            module = file.parent if file.stem == "__init__" else file.with_suffix("")
            top = next((each for each in module.parents if each.name in INSTALLED), module.parent)
            names[file.resolve()] = "" if (top / "__init__.py").exists() else ".".join(module.relative_to(top).parts)
        return names

    def _observed(self) -> dict[Path, str]:
        """Return `{file: module name}` for the imports that the observer has recorded."""
        names = {}
        for line in dict.fromkeys(read_stream(self._observer.with_name("imports")).splitlines()):
            with suppress(ValueError):  # A line may be cut short.
                name, file = json.loads(line)
                names[Path(file).resolve()] = name
        return names

    def _is_from_commit(self, file: Path) -> bool:
        """Return whether an imported file is part of the commit under test, or was written during the test."""
        if file.is_relative_to(self._checkout.folder) and "site-packages" not in file.parts:
            return True
        try:
            return file.stat().st_ctime > self._observer.stat().st_ctime
        except OSError:  # A temporary environment is gone.
            return True


def _package_of(file: Path) -> metadata.Distribution | None:
    """Return the installed package that a file belongs to, if its installer has recorded that."""
    packages = metadata.distributions(path=[str(each) for each in file.parents if each.name in INSTALLED])
    return next((each for each in packages if any(path.locate() == file for path in each.files or ())), None)


def _origins_of(package: metadata.Distribution | None) -> Iterator[Path]:
    """Yield the local folder or archive from which a package was installed, if its installer has recorded one."""
    with suppress(ValueError, LookupError):
        url = json.loads((package and package.read_text("direct_url.json")) or "")["url"]
        if url.startswith("file://"):
            yield Path(unquote(url.removeprefix("file://"))).resolve()


def _normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def _python_files(top: Path) -> set[PurePath]:
    return {PurePath(name) for name in git_records(top, "ls-files", "-z", "*.py")}


def _modules(files: set[PurePath]) -> dict[str, PurePath]:
    """Return the project's outermost modules by import name, such as `shop` and `src.shop` for `src/shop`."""
    packages = {file.parent for file in files if file.name == "__init__.py"}
    paths = {path for path in packages if packages.isdisjoint(path.parents) and "tests" not in path.parts}
    paths |= {file.with_suffix("") for file in files if file.parent.name in ("", "src")}
    # Any folder above a module may be a namespace package.
    names = {".".join(path.parts[start:]): path for path in sorted(paths) for start in range(len(path.parts))}
    return {name: path for name, path in names.items() if name not in COMMON_NAMES and not path.name.startswith("__")}
