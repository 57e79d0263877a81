"""Run git without a repository's hooks, and read what it prints."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path
from typing import Final

from recovery.errors import Misconfigured
from recovery.handlers import Failed

QUIET: Final = ("-c", "core.hooksPath=/dev/null", "-c", "commit.gpgsign=false", "-c", "advice.detachedHead=false")
"""A repository's hooks are programs that the user has not asked us to run."""
SYNCED: Final = ("-c", "core.fsync=committed,reference,index")
"""Keeps a power cut during a commit from leaving a branch that names an empty file. Git before 2.36 ignores this."""
COMMIT: Final = re.compile("[0-9a-f]{40,64}")
OTHER_REPOSITORY: Final = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR")
"""With these variables, which a git hook passes on, git would ignore the folder that it is given."""
AUTHOR: Final = {"GIT_AUTHOR_NAME": "recovery", "GIT_AUTHOR_EMAIL": "recovery@localhost"}
COMMITTER: Final = {"GIT_COMMITTER_NAME": "recovery", "GIT_COMMITTER_EMAIL": "recovery@localhost"}
GITLINK_MODE: Final = "160000"


def git(folder: Path, *arguments: str) -> str:
    """Run git, and return what it prints. Raises Failed."""
    return _run(folder, arguments).decode(errors="replace").strip()


def git_records(folder: Path, *arguments: str) -> list[str]:
    """Run a git command that has `-z`, and return its records. File names stay exactly as they are on the disk."""
    return [os.fsdecode(record) for record in _run(folder, arguments).split(b"\0") if record]


def git_succeeds(folder: Path, *arguments: str) -> bool:
    """Run git, and return whether its exit code was 0."""
    try:
        _run(folder, arguments)
    except Failed:
        return False
    return True


def common_folder(folder: Path) -> Path:
    """Return the `.git` folder that has a repository's objects and branches."""
    return folder / git(folder, "rev-parse", "--git-common-dir")


def gitlinks(folder: Path) -> dict[str, str]:
    """Return the commit of each submodule and nested clone in a repository's index, by its path."""
    entries = (record.split("\t", 1) for record in git_records(folder, "ls-files", "--stage", "-z"))
    return {path: facts.split()[1] for facts, path in entries if facts.startswith(GITLINK_MODE)}


def as_commit(value: object) -> str | None:
    """Return a value if it is a commit id. Any worker can store text that git would take for an option."""
    return value if isinstance(value, str) and COMMIT.fullmatch(value) else None


def _run(folder: Path, arguments: tuple[str, ...]) -> bytes:
    environment = {**AUTHOR, **COMMITTER, **os.environ} if not _has_name(folder) else dict(os.environ)
    environment = {name: value for name, value in environment.items() if name not in OTHER_REPOSITORY}
    environment["LANGUAGE"] = "en"  # One of its messages is recognised.
    command = ["git", "-C", str(folder), *QUIET, *SYNCED, *arguments]
    process = subprocess.run(command, env=environment, capture_output=True, check=False)
    if process.returncode != 0:
        raise Failed(f"git {arguments[0]} has failed", process.stderr.decode(errors="replace").strip())
    return process.stdout


def _has_name(folder: Path) -> bool:
    """Whether git knows who commits."""
    try:
        process = subprocess.run(["git", "-C", str(folder), "config", "user.email"], capture_output=True, check=False)
    except FileNotFoundError as error:
        raise Misconfigured("A worktree needs git. Install it first.") from error
    return process.returncode == 0
