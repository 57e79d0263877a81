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

from recovery.agents.coding.git import git_records
from recovery.agents.programs.runs import read_stream

OBSERVER: Final = Path(__file__).with_name("import_observer.py")
COMMON_NAMES: Final = frozenset({"conftest", "docs", "examples", "scripts", "setup", "tests"} | sys.stdlib_module_names)
"""An installed module with such a name is probably not the project's."""
PACKAGE_DEPTH_MAX: Final = 3
WARNING: Final = (
    "The check has imported {name} from {file}, and not from the commit. Set PYTHONPATH in the command, as in "
    "'PYTHONPATH=src pytest', or let it install the project, as in 'uv run python -m pytest'."
)


class ImportWatch:
    """Watches the imports of one check. Its files are in the checkout's `.git`, where no tool looks for sources."""

    def __init__(self, checkout: Path) -> None:
        self._checkout = checkout
        self._folder = checkout / ".git" / "recovery-imports"

    def start(self) -> dict[str, str]:
        """Return the variables with which the check must run. A project without Python modules needs none."""
        if not (names := _module_names(self._checkout)):
            return {}
        self._folder.mkdir()
        shutil.copyfile(OBSERVER, self._folder / "sitecustomize.py")
        (self._folder / "names").write_text("\n".join(names), encoding="utf-8")
        return {"PYTHONPATH": os.pathsep.join(filter(None, [str(self._folder), os.environ.get("PYTHONPATH")]))}

    def warning(self) -> str | None:
        """Return a warning if the check has imported one of the project's modules from the wrong place."""
        for line in read_stream(self._folder / "imports").splitlines():
            with suppress(OSError, ValueError):  # A line may be cut short, and a temporary environment may be gone.
                name, file = json.loads(line)
                if not self._is_from_commit(Path(file).resolve()):
                    return WARNING.format(name=name, file=file.removeprefix(f"{self._checkout}/"))
        return None

    def _is_from_commit(self, file: Path) -> bool:
        """Whether a file is part of the checkout's sources, or was installed by the check itself."""
        if "site-packages" not in file.parts:
            return file.is_relative_to(self._checkout)
        return file.stat().st_ctime > (self._folder / "names").stat().st_ctime


def _module_names(checkout: Path) -> list[str]:
    """Return the project's outermost packages, and the modules at its top or in a `src` folder."""
    files = {PurePath(name) for name in git_records(checkout, "ls-files", "-z", "*.py")}
    packages = {file.parent for file in files if file.name == "__init__.py"}
    names = {path.name for path in packages if path.parent not in packages and len(path.parts) <= PACKAGE_DEPTH_MAX}
    for file in files:
        if len(file.parts) == 1 or file.parts[0] == "src":
            names.add(PurePath(file.parts[:2][-1]).stem)
    return sorted(name for name in names - COMMON_NAMES if name.isidentifier() and not name.startswith("__"))
