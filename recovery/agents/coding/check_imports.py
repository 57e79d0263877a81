"""Finds out whether a check's Python has imported the project from anywhere but the commit (clause 15.22).

A command can reach its Python through a Makefile, `activate` or `uv`, so the command does not tell which one runs.
Instead, each Python that it starts loads `import_observer`, which reports what was imported.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path, PurePath
from typing import Final

from recovery.agents.coding.checkouts import Checkout
from recovery.agents.coding.git import git_records, git_succeeds
from recovery.agents.programs.runs import read_stream

OBSERVER: Final = Path(__file__).with_name("import_observer.py")
COMMON_NAMES: Final = frozenset({"conftest", "docs", "examples", "scripts", "setup", "tests"} | sys.stdlib_module_names)
"""An installed module with such a name is probably not the project's."""
WARNING: Final = (
    "The check has imported {name} from {file}, and not from the commit. Set PYTHONPATH in the command, as in "
    "'PYTHONPATH=src pytest', or let it install the project, as in 'uv run python -m pytest'."
)


class ImportWatch:
    """Watches the imports of one check."""

    def __init__(self, checkout: Checkout, repository: Path) -> None:
        self._checkout = checkout
        self._other_copies = (checkout.worktree, repository.resolve())
        self._observer = checkout.home / "imports" / "sitecustomize.py"
        self._files = {PurePath(name) for name in git_records(checkout.folder, "ls-files", "-z", "*.py")}

    def start(self, command: str) -> dict[str, str]:
        """Return the environment variables that make the check report its imports.

        A project that uses PYTHONPATH itself is not watched, because a default such as `PYTHONPATH ?= src` would no
        longer apply.
        """
        search = ("grep", "--quiet", "-I", "PYTHONPATH", "--", ":!*.md", ":!*.rst")
        if not self._files or "PYTHONPATH" in command or git_succeeds(self._checkout.folder, *search):
            return {}
        self._observer.parent.mkdir()
        shutil.copyfile(OBSERVER, self._observer)
        return {"PYTHONPATH": os.pathsep.join(filter(None, [str(self._observer.parent), os.environ.get("PYTHONPATH")]))}

    def warning(self) -> str | None:
        """Return a warning if the check has imported one of the project's modules from the wrong place."""
        names = _module_names(self._files)
        for line in dict.fromkeys(read_stream(self._observer.with_name("imports")).splitlines()):
            with suppress(OSError, ValueError):  # A line may be cut short, and a temporary environment may be gone.
                name, file = json.loads(line)
                path = Path(file).resolve()
                if self._is_in_other_copy(path) or (name in names and not self._is_from_commit(path)):
                    return WARNING.format(name=name, file=file.removeprefix(f"{self._checkout.folder}/"))
        return None

    def _is_in_other_copy(self, file: Path) -> bool:
        """Whether a file is one of the project's, in the worktree or in the user's own checkout."""
        return any(file.is_relative_to(top) and file.relative_to(top) in self._files for top in self._other_copies)

    def _is_from_commit(self, file: Path) -> bool:
        """Whether a file is part of the checkout's sources, or was installed by the check itself."""
        if "site-packages" not in file.parts:
            return file.is_relative_to(self._checkout.folder)
        return file.stat().st_ctime > self._observer.stat().st_ctime


def _module_names(files: set[PurePath]) -> set[str]:
    """Return the project's outermost packages, and the modules at its top or in a `src` folder."""
    packages = {file.parent for file in files if file.name == "__init__.py"}
    names = {path.name for path in packages if packages.isdisjoint(path.parents) and "tests" not in path.parts}
    names |= {file.stem for file in files if file.parent.name in ("", "src")}
    return {name for name in names - COMMON_NAMES if not name.startswith("__")}
