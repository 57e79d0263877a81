"""Where an agent works: a git worktree of its own for each task."""

from __future__ import annotations

import fcntl
import hashlib
import itertools
import math
import os
import re
import shlex
import shutil
import subprocess
import tempfile
import unicodedata
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from recovery.agents.programs.runs import read_stream, wait_until
from recovery.errors import Misconfigured
from recovery.handlers import Failed
from recovery.model.fields import as_title
from recovery.model.labels import asked_text, label
from recovery.model.messages import Claim
from recovery.storage.disk import sync_file_systems, write_synced
from recovery.storage.settings import data_folder, make_data_folder
from recovery.worker.loop import logger

QUIET: Final = ("-c", "core.hooksPath=/dev/null", "-c", "commit.gpgsign=false", "-c", "advice.detachedHead=false")
"""The hooks of a repository are programs that nobody has asked for here."""
SYNCED: Final = ("-c", "core.fsync=committed,reference,index")
"""So that a power cut during a commit leaves no branch that names an empty file. Git before 2.36 ignores this."""
COMMIT: Final = re.compile("[0-9a-f]{40,64}")
NAME: Final = re.compile(r"[0-9a-f]{12}(-[0-9]{1,9})?")
SUBJECT_CHARACTERS_MAX: Final = 72
BRANCH_WORDS_BYTES_MAX: Final = 40
OTHER_REPOSITORY: Final = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR")
"""With these variables, which a git hook passes on, git would ignore the folder that it is given."""
AUTHOR: Final = {"GIT_AUTHOR_NAME": "recovery", "GIT_AUTHOR_EMAIL": "recovery@localhost"}
COMMITTER: Final = {"GIT_COMMITTER_NAME": "recovery", "GIT_COMMITTER_EMAIL": "recovery@localhost"}


class Head(NamedTuple):
    """What a worktree has checked out. `branch` is empty if HEAD is detached."""

    commit: str
    branch: str


@dataclass(frozen=True, slots=True)
class Worktree:
    """A worktree of a repository, with a branch for one task."""

    repository: Path
    folder: Path
    branch: str

    @classmethod
    def of_task(cls, repository: Path, task_id: str, subject: str) -> Worktree:
        """Return a worktree for a task that has none yet. The same id may occur in other databases."""
        names = (task_id[:12] + (f"-{number}" if number > 1 else "") for number in itertools.count(1))
        worktrees = (cls.named(repository, name, subject) for name in names)
        return next(worktree for worktree in worktrees if not (worktree.folder.exists() or worktree.has_branch()))

    @classmethod
    def named(cls, repository: Path, name: str, subject: str) -> Worktree:
        """Return the worktree with this name. It may not exist yet. A new branch begins with words of `subject`."""
        folder = data_folder() / "worktrees" / name  # Where earlier releases put it, for any repository.
        if not (
            folder.exists() and f"worktree {folder.resolve()}\n" in git(repository, "worktree", "list", "--porcelain")
        ):
            folder = folder.parent / folder_key(repository) / name
        patterns = (f"refs/heads/recovery/{name}", f"refs/heads/recovery/*-{name}")
        existing = git(repository, "for-each-ref", "--count=1", "--format=%(refname:lstrip=2)", *patterns)
        return cls(repository, folder, existing or f"recovery/{'-'.join([*_branch_words(subject), name])}")

    def has_branch(self) -> bool:
        """Whether its branch exists."""
        return git(self.repository, "branch", "--list", self.branch) != ""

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
        has_branch = self.has_branch()
        start = [self.branch] if has_branch else ["-b", self.branch, str(self.folder), commit or "HEAD"]
        write_synced(self._unfinished, "")
        git(self.repository, "worktree", "add", "--quiet", *([str(self.folder), *start] if has_branch else start))
        sync_file_systems(self.folder, self._git_folder())
        self._unfinished.unlink()

    @property
    def _unfinished(self) -> Path:
        """The file that exists while the worktree is being made or removed."""
        return self.folder.with_name(f"{self.folder.name}.new")

    def _git_folder(self) -> Path:
        return self.repository / git(self.repository, "rev-parse", "--git-common-dir")

    def is_damaged(self) -> bool:
        """Whether a kill or a power cut has left it half made, or so that git cannot read it."""
        if self._unfinished.exists() or not self.folder.exists():
            return self._unfinished.exists()
        if not (self.folder / ".git").exists():
            return True
        commands = (("--no-optional-locks", "status", "--porcelain"), ("rev-parse", "--verify", "HEAD^{tree}"))
        return not all(_succeeds(self.folder, *command) for command in commands)

    def may_have_work(self) -> bool:
        """Whether a damaged worktree may have something that its branch lacks."""
        return not self._unfinished.exists()

    def discard(self) -> None:
        """Make room for a new worktree in place of a damaged one."""
        git_folder = self._git_folder()
        if self.may_have_work():
            kept = self.folder.rename(tempfile.mkdtemp(prefix=f"{self.folder.name}.damaged-", dir=self.folder.parent))
            logger.warning("Warning: A worktree was damaged, and its task begins again. Its files are in %s", kept)
        shutil.rmtree(self.folder, ignore_errors=True)
        for entry in git_folder.glob(f"worktrees/{self.folder.name}*"):  # `git worktree prune` skips a locked one.
            if read_stream(entry / "gitdir").strip("\0\n") in ("", str(self.folder.resolve() / ".git")):
                shutil.rmtree(entry, ignore_errors=True)
        for file in git_folder.glob("objects/??/*"):  # Git would take an empty one for stored, and not write it again.
            with suppress(OSError):
                if not file.name.startswith("tmp") and file.stat().st_size == 0:
                    file.unlink()
        (git_folder / "refs" / "heads" / f"{self.branch}.lock").unlink(missing_ok=True)
        if not _succeeds(self.repository, "rev-list", "--quiet", "--objects", self.branch, "--not", "HEAD", "--"):
            (git_folder / "refs" / "heads" / self.branch).unlink(missing_ok=True)
        self._unfinished.unlink(missing_ok=True)

    def head(self) -> Head:
        """Return what is checked out."""
        return Head(git(self.folder, "rev-parse", "HEAD"), git(self.folder, "branch", "--show-current"))

    def commit(self, message: str) -> None:
        """Commit what the agent has left. None of its processes may be alive."""
        self._unlock_index()
        git(self.folder, "add", "--all")
        if git(self.folder, "status", "--porcelain"):
            git(self.folder, "commit", "--quiet", "--no-verify", "--cleanup=whitespace", "--message", message)

    def restore(self, head: Head) -> None:
        """Take back every change since a commit. Files that git ignores stay."""
        self._unlock_index()
        git(
            self.folder,
            "checkout",
            "--quiet",
            "--force",
            f"-B{head.branch}" if head.branch else "--detach",
            head.commit,
        )
        git(self.folder, "clean", "--quiet", "--force", "--force", "-d")
        sync_file_systems(self.folder, self._git_folder())

    def _unlock_index(self) -> None:
        """A git that was killed has left its lock."""
        (self.folder / git(self.folder, "rev-parse", "--git-path", "index.lock")).unlink(missing_ok=True)

    def close(self, message: str, *, keeps_branch: bool = False) -> dict[str, str]:
        """Commit what is left, remove the worktree, and return the commit and, if it has anything new, the branch."""
        self.commit(message)
        commit, branch = self.head()
        if not branch:  # The agent has detached HEAD, and nothing would keep its commits.
            branch = f"{self.branch}-{commit[:12]}"
            git(self.folder, "branch", "--force", branch)
        sync_file_systems(self._git_folder())  # Also the agent's own commits, before their only other copy goes.
        write_synced(self._unfinished, "")
        git(self.repository, "worktree", "remove", "--force", str(self.folder))
        self._unfinished.unlink()
        is_own = branch == self.branch and not keeps_branch
        if is_own and len(git(self.repository, "branch", "--contains", commit).splitlines()) > 1:
            git(self.repository, "branch", "--delete", "--force", self.branch)
            return {"commit": commit}
        return {"commit": commit, "branch": branch}


def subject_of(claim: Claim) -> str:
    """Return what a task has asked for, as the first line of a commit."""
    text = claim.title or asked_text(claim.payload) or label(claim)
    return as_title(text, SUBJECT_CHARACTERS_MAX) or f"Task {claim.task_id[:12]}"


def commit_message(claim: Claim) -> str:
    """Return the message for what an agent has left uncommitted. Its trailer names the task for `recovery show`."""
    return f"{subject_of(claim)}\n\nRecovery-Task: {claim.task_id[:12]}"


def _branch_words(subject: str) -> list[str]:
    """Return the first words of a text, with only letters and digits: these are safe in git and in a shell."""
    text = "".join(letter if unicodedata.category(letter)[0] in "LMN" else " " for letter in subject.lower())
    words = " ".join(text.split())
    start = words.encode()[:BRANCH_WORDS_BYTES_MAX].decode(errors="ignore")
    uncut_words = words[: len(start) + 1].rpartition(" ")[0] if start != words else words
    return unicodedata.normalize("NFC", uncut_words or start).split()


def folder_key(folder: Path) -> str:
    """Return a file name that stands for a folder."""
    return hashlib.sha256(os.fsencode(folder.resolve())).hexdigest()[:16]


def lock_of(place: Path) -> Path:
    """Return the file that a run locks while it works in a place."""
    return make_data_folder("places") / folder_key(place)


@contextmanager
def locked(repository: Path) -> Iterator[None]:
    """Open or close one worktree of a repository at a time: git fails if it meets one that is half made."""

    def try_lock() -> bool:
        with suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        return False

    with (make_data_folder("worktrees") / f"{folder_key(repository)}.lock").open("w") as lock:
        wait_until(try_lock, math.inf)
        yield


def checked_repository(path: str) -> Path:
    """Return the top folder of a git repository. Raises Misconfigured."""
    try:
        git(Path(path), "rev-parse", "--verify", "HEAD")
        return Path(git(Path(path), "rev-parse", "--show-toplevel"))
    except Failed as error:
        reason = str(error).removeprefix(f"{error.summary}: ")
        if owned := re.search("dubious ownership in repository at '(.*)'", reason):
            raise Misconfigured(
                f"Git reports dubious ownership: {path} belongs to another user. Run the worker as that user or, if "
                f"you trust the repository, run: git config --global --add safe.directory {shlex.quote(owned[1])}"
            ) from error
        raise Misconfigured(f"{path} is no git repository with a commit. Git says: {reason}") from error


def git(folder: Path, *arguments: str) -> str:
    """Run git, and return what it prints. Raises Failed."""
    environment = {**AUTHOR, **COMMITTER, **os.environ} if not _has_name(folder) else dict(os.environ)
    environment = {name: value for name, value in environment.items() if name not in OTHER_REPOSITORY}
    environment["LANGUAGE"] = "en"  # One of its messages is recognised.
    ran = subprocess.run(
        ["git", "-C", str(folder), *QUIET, *SYNCED, *arguments],
        env=environment,
        capture_output=True,
        errors="replace",
        check=False,
    )
    if ran.returncode != 0:
        raise Failed(f"git {arguments[0]} has failed", ran.stderr.strip())
    return ran.stdout.strip()


def _succeeds(folder: Path, *arguments: str) -> bool:
    try:
        git(folder, *arguments)
    except Failed:
        return False
    return True


def _has_name(folder: Path) -> bool:
    """Whether git knows who commits."""
    try:
        ran = subprocess.run(["git", "-C", str(folder), "config", "user.email"], capture_output=True, check=False)
    except FileNotFoundError as error:
        raise Misconfigured("A worktree needs git. Install it first.") from error
    return ran.returncode == 0
