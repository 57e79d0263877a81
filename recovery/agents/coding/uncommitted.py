"""Classify the uncommitted files in an agent's worktree, to decide which to copy and which may be deleted.

Dependencies, such as `node_modules`, are copied for the `--check` command. Caches and build output are disposable.
Other files count as unsaved work, which must not be deleted. See contract clauses 15.18 and 15.21.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import islice
from pathlib import Path, PurePath
from typing import Final

from recovery.agents.coding.git import git, git_records, git_succeeds, gitlinks
from recovery.handlers import Failed

DEPENDENCIES: Final = (
    ".bundle", ".dart_tool", ".pixi", ".pnp.*", ".pnpm-store", ".terraform", ".venv", ".yarn", "Pods", "__pypackages__",
    "bower_components", "node_modules", "vendor", "vendor/bundle", "venv",
)  # fmt: skip
CACHES: Final = (
    "*.class", "*.egg-info", "*.o", "*.pyc", "*.tsbuildinfo", ".*_cache", ".DS_Store", ".build", ".cache", ".coverage",
    ".eslintcache", ".gradle", ".husky", ".hypothesis", ".next", ".nox", ".nuxt", ".nyc_output", ".parcel-cache",
    ".svelte-kit", ".tox", ".turbo", "__pycache__", "_build", "_version.py", "htmlcov",
)  # fmt: skip
AMBIGUOUS: Final = ("build", "coverage", "dist", "obj", "out", "target", "vendor")
"""Folder names that are used both for build output and for source code.

Such a folder is disposable only if it is in the repository's root, or next to a project file such as `package.json`.
"""
PROJECT_FILES: Final = (
    "*.csproj", "CMakeLists.txt", "Cargo.toml", "Gemfile", "build.gradle*", "composer.json", "go.mod", "package.json",
    "pom.xml", "pyproject.toml", "setup.py",
)  # fmt: skip
FILES_OF_FOLDER_MAX: Final = 10
"""The most unsaved files to list individually for one ignored folder.

If there are more, the folder is listed instead, so that its files do not crowd out other unsaved work.
"""
IGNORED: Final = "!! "
"""The prefix of an ignored path in the output of `git status --porcelain`."""


def files_for_check(top: Path, patterns: Sequence[str], worktree: Path) -> Iterator[Path]:
    """Yield the git-ignored paths to copy for the `--check` command.

    These are dependencies such as `node_modules`, plus anything that the user listed with `--check-copy`.
    """
    # `top` is the root of the worktree, or of one of its submodules.
    sources = _source_folders(top)

    def is_named(path: Path) -> bool:
        return _matches(path.relative_to(worktree), patterns)

    @cache
    def is_wanted(path: Path) -> bool:
        # A `vendor` folder with tracked files may be one of the project's own packages.
        return is_named(path) or (_is_dependency(path) and not (path in sources and path.name in AMBIGUOUS))

    for ignored in _ignored(top):
        if any(map(is_wanted, _lineage(ignored, top))):
            yield ignored
        elif patterns:  # Copy part of an ignored folder only on request, because a build may take it for the whole.
            yield from filter(is_named, _descend([ignored], is_leaf=is_named))


def ignored_paths(top: Path) -> list[Path]:
    """Return the git-ignored paths. An ignored folder is listed without its contents.

    Caches such as `__pycache__` come last, so that a truncated list shows the more important paths.
    """
    return sorted(_ignored(top), key=lambda path: (_is_cache(path, top), path))


def changes_in_submodules(top: Path) -> Iterator[Path]:
    """Yield the new and modified files that are not committed in their submodule."""
    for nested in (top / name for name in gitlinks(top)):
        if (nested / ".git").exists():
            yield from (nested / record[3:] for record in _status(nested))
            yield from changes_in_submodules(nested)


def _is_cache(path: Path, top: Path) -> bool:
    return any(_matches(folder, ("__pycache__", ".*_cache", "*.pyc")) for folder in _lineage(path, top))


def unsaved_work(top: Path) -> Iterator[Path]:
    """Yield the paths that hold uncommitted or unpushed work, which deleting the worktree would destroy."""
    sources = _source_folders(top)

    def is_disposable(path: Path) -> bool:
        return any(_is_disposable(folder, top) for folder in _lineage(path, top) if folder not in sources)

    yield from (top / record[3:] for record in _status(top))
    yield from _hidden_changes(top)
    for ignored in _ignored(top):
        paths = _descend([ignored], is_leaf=is_disposable)
        work = (file for path in paths for file in (_changed_clones(path) if is_disposable(path) else [path]))
        files = list(islice(work, FILES_OF_FOLDER_MAX + 1))
        yield from files if len(files) <= FILES_OF_FOLDER_MAX else [ignored]
    for nested in (top / name for name in gitlinks(top)):
        if (nested / ".git").exists():
            if _has_unpushed_commits(nested):
                yield nested
            yield from unsaved_work(nested)
        elif nested.is_dir():  # Git does not see files in the folder of a submodule that was never initialized.
            yield from nested.iterdir()


def _hidden_changes(top: Path) -> Iterator[Path]:
    """Yield the modified files that git overlooks, because they are marked skip-worktree or assume-unchanged."""
    for record in git_records(top, "ls-files", "-v", "--stage", "-z"):
        facts, name = record.split("\t", 1)
        flag, _mode, stored, _stage = facts.split()
        if flag in "Ssh" and (top / name).is_file() and git(top, "hash-object", "--", name) != stored:
            yield top / name


def repositories_without_commit(top: Path) -> list[str]:
    """Return the nested repositories that have no commit yet. `git add` fails on them."""
    nested = (record[3:] for record in _status(top) if record.endswith("/"))
    return [name for name in nested if not git_succeeds(top / name, "rev-parse", "--verify", "HEAD")]


def _clones(folder: Path) -> Iterator[Path]:
    """Yield the git clones, submodules and worktrees in a folder, including the folder itself if it is one."""
    for parent, folders, files in () if folder.is_symlink() else os.walk(folder):
        # A worktree has a `.git` file. Some tools put an empty one into their caches.
        if ".git" in folders or (".git" in files and git_succeeds(Path(parent), "rev-parse", "HEAD")):
            folders[:] = set(folders) - {".git"}
            yield Path(parent)


def _changed_clones(folder: Path) -> Iterator[Path]:
    """Yield the git clones inside a folder that have unpushed commits or uncommitted changes."""
    for clone in _clones(folder):
        try:
            changed = (_lineage(clone / record[3:], clone) for record in _status(clone))
            has_files = any(not any(_is_disposable(path, clone) for path in lineage) for lineage in changed)
            is_changed = has_files or _has_unpushed_commits(clone)
        except Failed:  # Git cannot read the clone, so assume that it contains work.
            is_changed = True
        if is_changed:
            yield clone


def holds_unpushed_commits(worktree: Path) -> bool:
    """Return whether a submodule or a nested clone in a worktree has unpushed commits, or git cannot tell."""
    nested = (clone for clone in _clones(worktree) if clone != worktree)
    try:
        return any(unpushed_submodules(worktree)) or any(map(_has_unpushed_commits, nested))
    except Failed:
        return worktree.exists()


def unpushed_submodules(worktree: Path) -> Iterator[Path]:
    """Yield the paths of the submodules that have unpushed commits."""
    # This includes deinitialized submodules, because `git submodule deinit` keeps their repositories.
    modules = worktree / git(worktree, "rev-parse", "--git-path", "modules")
    for git_folder in (config.parent for config in modules.rglob("config")):
        if (git_folder / "objects").is_dir() and _has_unpushed_commits(git_folder, "--git-dir=.", "--work-tree=."):
            yield worktree.joinpath(*(part for part in git_folder.relative_to(modules).parts if part != "modules"))


def _has_unpushed_commits(repository: Path, *options: str) -> bool:
    shallow = repository / git(repository, *options, "rev-parse", "--git-path", "shallow")
    # A commit that was fetched by its id is on no remote branch, but is not unpushed work.
    fetched = shallow.read_text().split() if shallow.exists() else []
    local = ("--ignore-missing", "HEAD", "--branches", "--reflog")
    return bool(git(repository, *options, "rev-list", "--max-count=1", *local, "--not", "--remotes", *fetched, "--"))


def _source_folders(top: Path) -> set[Path]:
    """Return the folders that hold source code, which are those with files that git tracks."""
    # Such a folder is source code even if it is named `vendor` or `build`.
    files = (PurePath(name) for name in git_records(top, "ls-files", "-z"))
    # READMEs and dotfiles such as `.gitkeep` do not count.
    parents = {file.parent for file in files if not file.name.startswith((".", "README"))}
    folders = {folder for parent in parents for folder in (parent, *parent.parents)}
    # Exclude hidden folders, because a folder such as `.yarn` contains both tracked files and a cache.
    return {top / folder for folder in folders if not folder.name.startswith(".")}


def _status(top: Path, *options: str) -> list[str]:
    """Return the records of `git status --porcelain`, overriding any user settings that would hide files."""
    everything = ("--untracked-files=all", "--ignore-submodules=all", "--no-renames")
    return git_records(top, "status", "--porcelain", "-z", *everything, *options)


def _ignored(top: Path) -> list[Path]:
    """Return the git-ignored paths. An ignored folder is listed without its contents."""
    return [top / record[3:] for record in _status(top, "--ignored=matching") if record.startswith(IGNORED)]


def _descend(starts: Sequence[Path], *, is_leaf: Callable[[Path], bool]) -> Iterator[Path]:
    """Walk the given paths recursively, and yield their files."""
    paths = list(starts)
    while paths:
        path = paths.pop()
        # A folder that is unreadable, or for which `is_leaf` is true, is yielded itself instead of being entered.
        if path.is_symlink() or not path.is_dir() or not os.access(path, os.R_OK | os.X_OK) or is_leaf(path):
            yield path
        else:
            paths.extend(path.iterdir())


def _lineage(path: Path, top: Path) -> list[Path]:
    """Return a path and its parents below `top`. For `top/a/b`, these are `top/a/b` and `top/a`."""
    return [path, *path.parents][: len(path.parts) - len(top.parts)]


def _matches(path: Path, patterns: Sequence[str]) -> bool:
    return any(path.match(pattern) for pattern in patterns)


def _is_dependency(path: Path) -> bool:
    if path.name == "deps":
        return path.with_name("mix.exs").exists()
    is_virtual_environment = os.access(path / "pyvenv.cfg", os.F_OK)  # Unlike `exists`, this never raises.
    return is_virtual_environment or _matches(path, DEPENDENCIES)


def _is_disposable(path: Path, top: Path) -> bool:
    if path.name in AMBIGUOUS:
        return path.parent == top or any(_matches(file, PROJECT_FILES) for file in path.parent.iterdir())
    return _matches(path, CACHES) or _is_dependency(path)
