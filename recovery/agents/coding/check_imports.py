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
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from importlib import metadata
from pathlib import Path, PurePath
from typing import Final
from urllib.parse import unquote

from recovery.agents.coding.checkouts import Checkout
from recovery.agents.coding.git import git, git_records, git_succeeds
from recovery.agents.programs.runs import read_stream
from recovery.handlers import Failed
from recovery.model.encoding.display import one_line

OBSERVER: Final = Path(__file__).with_name("import_observer.py")
COMMON_NAMES: Final = frozenset(
    {"conftest", "docs", "examples", "scripts", "setup", "sitecustomize", "tests"} | sys.stdlib_module_names
)
"""Module names that are too common to identify an installed module as a copy of the project."""
PROJECT_NAMES: Final = {
    "pyproject.toml": re.compile(r"""(?ms)^\[(?:project|tool\.poetry)\](?:(?!^\[).)*?^\s*name\s*=\s*["']([\w.-]+)"""),
    "setup.cfg": re.compile(r"(?ms)^\[metadata\](?:(?!^\[).)*?^name\s*[=:]\s*([\w.-]+)"),
    "setup.py": re.compile(r"""(?s)\bsetup\((?:[^()]|\([^()]*\))*?\bname\s*=\s*["']([\w.-]+)["']"""),
}
"""The files in which a project declares its name, each with a pattern for that name."""
EDITABLE: Final = re.compile(r'"editable":\s*true')
TEST_MODULE: Final = re.compile(r"test(_.*)?|.*_test")
INSTALLED: Final = ("site-packages", "dist-packages")
REMEDY: Final = (
    "Set PYTHONPATH in the command, as in 'PYTHONPATH=$PWD/src pytest', or install the project into a new environment, "
    "as in 'uv run python -m pytest'. Keep tests that the agent must not change outside the repository. If "
    "that file belongs to another project, the user must put a different [project] name in the pyproject.toml of their "
    "own checkout."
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

        The task is at fault if they came from its own worktree, or if it has deleted the module from the commit.
        """
        deleted = set(map(PurePath, changed_files)) - self._files
        imports = self._compiled() | self._observed()
        modules = _modules(self._files | (deleted & self._users_files))
        released = self._released_files(imports)
        misplaced = {}
        for file, name in imports.items():
            module = modules.get(name.rpartition(".")[2])  # It may be in a namespace package.
            if (module is not None or file in released) and not self._is_from_commit(file):
                package = _package_of(file)
                tops = [top for origin in _origins_of(package) for top in self._working_copies_with(origin)]
                if tops or file in released or (module and self._is_copy(file, name, package, module, imports)):
                    is_deleted = module is not None and module.name not in _modules(self._files)
                    misplaced[one_line(str(file))] = is_deleted or self._checkout.worktree in tops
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

    def _is_copy(
        self, file: Path, name: str, package: metadata.Distribution | None, module: PurePath, imports: Iterable[Path]
    ) -> bool:
        """Return whether a file that was imported as `name` is a copy of the project's `module`, and no library."""
        if not any(part in INSTALLED for part in file.parts):  # Such as another clone, or the user's protected tests.
            return module.match(name.replace(".", "/")) and not TEST_MODULE.fullmatch(name)
        for folder in module.parents:
            # A `setup.py` may compute the name, which is then taken to be the module's.
            computed = module.name if _text_of(self._repository, folder / "setup.py") else None
            if declared := self._declared_name(folder) or computed:
                return _normalized(declared) in (_normalized(name), package and _normalized(package.name or ""))
        own = self._checkout.folder / module
        is_own_imported = any(each.with_suffix("").is_relative_to(own) for each in imports)
        return module.parts in ((name,), ("src", name)) and not is_own_imported

    def _released_files(self, imports: Iterable[Path]) -> set[Path]:
        """Return the files of the installed packages that have a name which the project declares."""
        places = {str(each) for file in imports for each in file.parents if each.name in INSTALLED}
        tracked = git_records(self._checkout.folder, "ls-files", "-z", *(f":(glob)**/{name}" for name in PROJECT_NAMES))
        folders = {PurePath(), *(PurePath(file).parent for file in tracked if "tests" not in PurePath(file).parts)}
        names = filter(None, map(self._declared_name, folders))
        packages = (package for name in names for package in metadata.distributions(name=name, path=list(places)))
        # The files of an editable installation only lead to the source.
        copies = (each for each in packages if not EDITABLE.search(each.read_text("direct_url.json") or ""))
        return {Path(str(path.locate())) for package in copies for path in package.files or ()}

    def _declared_name(self, folder: PurePath) -> str | None:
        """Return the name that a project in this folder declares, or None."""
        # The user's own files count, so that they can correct them for a waiting task, and the agent cannot.
        matches = (pattern.search(_text_of(self._repository, folder / name)) for name, pattern in PROJECT_NAMES.items())
        return next((match[1] for match in matches if match), None)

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


def _text_of(repository: Path, file: PurePath) -> str:
    """Return the text of a file in a working copy, or in its HEAD if a sparse one lacks it, or else ""."""
    with suppress(OSError):
        return (repository / file).read_text(errors="replace")
    with suppress(Failed):
        return git(repository, "show", f"HEAD:{file.as_posix()}")
    return ""


def _normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def _python_files(top: Path) -> set[PurePath]:
    return {PurePath(name) for name in git_records(top, "ls-files", "-z", "*.py")}


def _modules(files: set[PurePath]) -> dict[str, PurePath]:
    """Return the paths of the project's outermost modules by name, such as `src/shop` for `shop`."""
    packages = {file.parent for file in files if file.name == "__init__.py" and file.parent.name}
    paths = packages | {file.with_suffix("") for file in files if file.parent.name in ("", "src")}
    outermost = (path for path in sorted(paths) if packages.isdisjoint(path.parents) and "tests" not in path.parts)
    return {path.name: path for path in outermost if path.name not in COMMON_NAMES and not path.name.startswith("__")}
