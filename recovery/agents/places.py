"""Where an agent works: a git worktree of its own for each task."""

from __future__ import annotations

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from recovery.errors import Misconfigured
from recovery.handlers import Failed
from recovery.storage.settings import data_folder

QUIET: Final = ("-c", "core.hooksPath=/dev/null", "-c", "commit.gpgsign=false", "-c", "advice.detachedHead=false")
"""The hooks of a repository are programs that nobody has asked for here."""
AUTHOR: Final = {"GIT_AUTHOR_NAME": "recovery", "GIT_AUTHOR_EMAIL": "recovery@localhost"}
COMMITTER: Final = {"GIT_COMMITTER_NAME": "recovery", "GIT_COMMITTER_EMAIL": "recovery@localhost"}


@dataclass(frozen=True, slots=True)
class Worktree:
    """A worktree of a repository, with a branch for one task."""

    repository: Path
    folder: Path
    branch: str

    @classmethod
    def of_task(cls, repository: Path, task_id: str) -> Worktree:
        """Return the worktree of a task. It may not exist yet."""
        name = task_id[:12]
        return cls(repository, data_folder() / "worktrees" / name, f"recovery/{name}")

    def open(self, commit: str | None) -> None:
        """Create it from a commit, by default HEAD. If an earlier attempt has left it, go on there."""
        if (self.folder / ".git").exists():
            return
        self.folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        git(self.repository, "worktree", "prune")
        if commit is not None and not git(self.repository, "rev-list", "--ignore-missing", "--max-count=1", commit):
            raise Failed(
                f"The commit {commit[:12]} is not in this repository: another machine has made it. Fetch it, then run "
                "the task again.",
                retryable=False,
            )
        has_branch = git(self.repository, "branch", "--list", self.branch) != ""
        start = [self.branch] if has_branch else ["-b", self.branch, str(self.folder), commit or "HEAD"]
        git(self.repository, "worktree", "add", "--quiet", *([str(self.folder), *start] if has_branch else start))

    def close(self, message: str) -> dict[str, str]:
        """Commit what is left, remove the worktree, and return the commit and, if it has anything new, the branch."""
        git(self.folder, "add", "--all")
        if git(self.folder, "status", "--porcelain"):
            git(self.folder, "commit", "--quiet", "--no-verify", "--message", message)
        commit = git(self.folder, "rev-parse", "HEAD")
        git(self.repository, "worktree", "remove", "--force", str(self.folder))
        if len(git(self.repository, "branch", "--contains", commit).splitlines()) > 1:
            git(self.repository, "branch", "--delete", "--force", self.branch)
            return {"commit": commit}
        return {"commit": commit, "branch": self.branch}


def checked_repository(path: str) -> Path:
    """Return the top folder of a git repository. Raises Misconfigured."""
    try:
        git(Path(path), "rev-parse", "--verify", "HEAD")
        return Path(git(Path(path), "rev-parse", "--show-toplevel"))
    except Failed as error:
        raise Misconfigured(f"{path} is no git repository with a commit.") from error


def git(folder: Path, *arguments: str) -> str:
    """Run git, and return what it prints. Raises Failed."""
    environment = {**AUTHOR, **COMMITTER, **os.environ} if not _has_name(folder) else dict(os.environ)
    ran = subprocess.run(
        ["git", "-C", str(folder), *QUIET, *arguments], env=environment, capture_output=True, text=True, check=False
    )
    if ran.returncode != 0:
        raise Failed(f"git {arguments[0]} has failed", ran.stderr.strip())
    return ran.stdout.strip()


def _has_name(folder: Path) -> bool:
    """Whether git knows who commits."""
    try:
        ran = subprocess.run(["git", "-C", str(folder), "config", "user.email"], capture_output=True, check=False)
    except OSError as error:
        raise Misconfigured("A worktree needs git. Install it first.") from error
    return ran.returncode == 0
