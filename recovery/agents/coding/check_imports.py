"""Detect when the `--check` command tests the wrong copy of a Python project (contract clause 15.22).

The command should import the project's modules from the agent's commit, and not from another folder. To verify this,
every Python process that the command starts loads `import_observer`, which records its imports. This also works if
Python is started indirectly, through a Makefile, `activate` or `uv`.
"""

from __future__ import annotations

import json
import os
import sys
from contextlib import suppress
from pathlib import Path, PurePath
from typing import Final

from recovery.agents.coding.checkouts import Checkout
from recovery.agents.coding.git import git_records, git_succeeds
from recovery.agents.programs.runs import read_stream

OBSERVER: Final = Path(__file__).with_name("import_observer.py")
COMMON_NAMES: Final = frozenset({"conftest", "docs", "examples", "scripts", "setup", "tests"} | sys.stdlib_module_names)
"""Module names that are too common to identify an installed module as a copy of the project."""
WARNING: Final = (
    "The check has imported {name} from {file}, and not from the commit. Set PYTHONPATH in the command, as in "
    "'PYTHONPATH=src pytest', or install the project into a new environment, as in 'uv run python -m pytest'."
)


class ImportWatch:
    """Records which Python modules the `--check` command imports, to warn if it tested the wrong copy of a project."""

    def __init__(self, checkout: Checkout, repository: Path) -> None:
        self._checkout = checkout
        self._other_copies = (checkout.worktree, repository.resolve())
        self._observer = checkout.home / "imports" / "sitecustomize.py"
        self._files = {PurePath(name) for name in git_records(checkout.folder, "ls-files", "-z", "*.py")}

    def start(self, command: str) -> dict[str, str]:
        """Set up import recording for the `--check` command, and return the environment variables that enable it.

        Recording relies on PYTHONPATH, so it is skipped for projects that use that variable themselves.
        """
        search = ("grep", "--quiet", "-I", "PYTHONPATH", "--", ":!*.md", ":!*.rst")
        # Setting PYTHONPATH would override a project's default, such as `PYTHONPATH ?= src`.
        if not self._files or "PYTHONPATH" in command or git_succeeds(self._checkout.folder, *search):
            return {}
        self._observer.parent.mkdir()
        # As ordinary statements, the observer would count towards the project's test coverage.
        self._observer.write_text(f"exec({OBSERVER.read_text()!a})  # pragma: no cover\n")
        return {"PYTHONPATH": os.pathsep.join(filter(None, [str(self._observer.parent), os.environ.get("PYTHONPATH")]))}

    def warning(self) -> str | None:
        """Return a warning if `--check` imported the wrong copy of the project, or else None."""
        names = _module_names(self._files)
        for line in dict.fromkeys(read_stream(self._observer.with_name("imports")).splitlines()):
            with suppress(OSError, ValueError):  # A line may be cut short, and a temporary environment may be gone.
                name, file = json.loads(line)
                path = Path(file).resolve()
                if self._is_in_other_copy(path) or (name in names and not self._is_from_commit(path)):
                    return WARNING.format(name=name, file=file.removeprefix(f"{self._checkout.folder}/"))
        return None

    def _is_in_other_copy(self, file: Path) -> bool:
        """Return whether a project file is in the agent's or the user's working copy, instead of the one under test."""
        return any(file.is_relative_to(top) and file.relative_to(top) in self._files for top in self._other_copies)

    def _is_from_commit(self, file: Path) -> bool:
        """Return whether an imported file is part of the commit under test, or was installed during the test."""
        if "site-packages" not in file.parts:
            return file.is_relative_to(self._checkout.folder)
        return file.stat().st_ctime > self._observer.stat().st_ctime


def _module_names(files: set[PurePath]) -> set[str]:
    """Return the project's top-level import names, such as `shop` for `src/shop/__init__.py`."""
    packages = {file.parent for file in files if file.name == "__init__.py"}
    names = {path.name for path in packages if packages.isdisjoint(path.parents) and "tests" not in path.parts}
    names |= {file.stem for file in files if file.parent.name in ("", "src")}
    return {name for name in names - COMMON_NAMES if not name.startswith("__")}
