"""Sorts what a worktree's commit lacks into dependencies, disposable files, and work (clauses 15.18 and 15.21)."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from recovery.agents.coding.git import git, git_records, gitlinks

DEPENDENCIES: Final = (
    ".bundle", ".dart_tool", ".pixi", ".pnp.*", ".pnpm-store", ".terraform", ".venv", ".yarn", "Pods", "__pypackages__",
    "bower_components", "node_modules", "vendor", "venv",
)  # fmt: skip
CACHES: Final = (
    "*.class", "*.egg-info", "*.o", "*.pyc", "*.tsbuildinfo", ".*_cache", ".DS_Store", ".build", ".cache", ".coverage",
    ".eslintcache", ".gradle", ".hypothesis", ".next", ".nox", ".nuxt", ".nyc_output", ".parcel-cache", ".svelte-kit",
    ".tox", ".turbo", "__pycache__", "_build", "htmlcov",
)  # fmt: skip
BUILDS: Final = ("build", "coverage", "dist", "obj", "out", "target")
"""Source folders have these names too, so they count only at the top of a repository or beside a project file."""
PROJECT_FILES: Final = (
    "*.csproj", "CMakeLists.txt", "Cargo.toml", "build.gradle*", "package.json", "pom.xml", "pyproject.toml",
    "setup.py",
)  # fmt: skip
IGNORED: Final = "!! "
"""How `git status --porcelain` marks an ignored path."""


def files_for_check(top: Path, patterns: Sequence[str], worktree: Path) -> Iterator[Path]:
    """Yield a repository's ignored dependencies, and the ignored paths that match a pattern of `--check-copy`.

    `top` is the worktree, or one of its submodules.
    """

    def is_wanted(path: Path) -> bool:
        folders = _lineage(path, top)
        return any(_is_dependency(folder) or _matches(folder.relative_to(worktree), patterns) for folder in folders)

    for path in _ignored(top, is_leaf=is_wanted):
        if is_wanted(path):
            yield path


def unsaved_work(top: Path) -> Iterator[Path]:
    """Yield the paths of the work that would be lost if a worktree, or a repository inside it, were deleted."""

    def is_disposable(path: Path) -> bool:
        return any(_is_disposable(folder, top) for folder in _lineage(path, top))

    yield from (top / record[3:] for record in _status(top))
    yield from (path for path in _ignored(top, is_leaf=is_disposable) if not is_disposable(path))
    for nested in (top / name for name in gitlinks(top)):
        if (nested / ".git").exists():
            if git(nested, "rev-list", "--max-count=1", "HEAD", "--branches", "--reflog", "--not", "--remotes"):
                yield nested
            yield from unsaved_work(nested)
        elif nested.is_dir():  # Git does not see files in the folder of a submodule that was never initialized.
            yield from nested.iterdir()


def _status(top: Path, *options: str) -> list[str]:
    """Return the records of `git status`, whatever the user's configuration hides."""
    everything = ("--untracked-files=all", "--ignore-submodules=all", "--no-renames")
    return git_records(top, "status", "--porcelain", "-z", *everything, *options)


def _ignored(top: Path, *, is_leaf: Callable[[Path], bool]) -> Iterator[Path]:
    """Yield the files that git ignores. A folder for which `is_leaf` is true is yielded in place of its files."""
    paths = [top / record[3:] for record in _status(top, "--ignored=matching") if record.startswith(IGNORED)]
    while paths:
        path = paths.pop()
        if path.is_symlink() or not path.is_dir() or is_leaf(path):
            yield path
        else:
            paths.extend(path.iterdir())


def _lineage(path: Path, top: Path) -> list[Path]:
    """Return a path, and the folders between it and `top`."""
    return [path, *path.parents][: len(path.parts) - len(top.parts)]


def _matches(path: Path, patterns: Sequence[str]) -> bool:
    return any(path.match(pattern) for pattern in patterns)


def _has_name(path: Path, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(path.name, pattern) for pattern in patterns)


def _is_dependency(path: Path) -> bool:
    if path.name == "deps":
        return path.with_name("mix.exs").exists()
    return _has_name(path, DEPENDENCIES) or is_virtual_environment(path)


def is_virtual_environment(path: Path) -> bool:
    """Whether a folder is a virtual environment of Python, under any name."""
    return (path / "pyvenv.cfg").exists()


def _is_disposable(path: Path, top: Path) -> bool:
    if path.name in BUILDS:
        return path.parent == top or any(_has_name(file, PROJECT_FILES) for file in path.parent.iterdir())
    return _has_name(path, CACHES) or _is_dependency(path)
