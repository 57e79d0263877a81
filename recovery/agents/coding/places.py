"""Where an agent works: a git worktree of its own for each task, or a folder that tasks take turns to use."""

from __future__ import annotations

import fcntl
import hashlib
import itertools
import math
import os
import re
import shlex
import shutil
import tempfile
import time
import unicodedata
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

from recovery.agents.coding.git import common_folder, git, git_records, git_succeeds, gitlinks
from recovery.agents.coding.uncommitted import unpushed_submodules, unsaved_work
from recovery.agents.programs.runs import KEPT_SECONDS, is_locked, read_stream, wait_until
from recovery.errors import Misconfigured
from recovery.handlers import Failed
from recovery.model.fields import as_title
from recovery.model.labels import asked_text, label
from recovery.model.messages import Claim
from recovery.storage.disk import remove_folder, sync_file_systems, write_synced
from recovery.storage.settings import data_folder, make_data_folder
from recovery.worker.loop import logger

NAME: Final = re.compile(r"[0-9a-f]{12}(-[0-9]{1,9})?")
SUBJECT_CHARACTERS_MAX: Final = 72
BRANCH_WORDS_BYTES_MAX: Final = 40
LISTED_FILES_MAX: Final = 100
WORKTREES: Final = "worktrees"
CHECKOUT_PREFIX: Final = "checkout-"
"""How the folders of checks begin, beside those that have each repository's worktrees."""
NO_CHANGES: Final = "no changes"


class Changes(NamedTuple):
    """The commit with a task's work, and the files in which it differs from the task's first commit."""

    commit: str
    files: list[str]

    def as_result(self) -> dict[str, Any]:
        """Return the fields that tell the reader of a result what was done."""
        count = len(self.files)
        summary = f"{count} file{'' if count == 1 else 's'} changed" if count else NO_CHANGES
        return {"commit": self.commit, "changes": summary, "changed_files": listed(self.files)}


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
        folder = data_folder() / WORKTREES / name  # Where earlier releases put it, for any repository.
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

    def open(self, commit: str | None) -> bool:
        """Create it from a commit, by default HEAD, unless its folder or branch exists. Return whether it is new."""
        is_new = False
        if not (self.folder / ".git").exists():
            is_new = self._create(commit)
        elif self._kept.exists():
            self._return_to_branch()
        self._kept.unlink(missing_ok=True)
        return is_new

    def _return_to_branch(self) -> None:
        """Check the branch out again in a kept worktree. The user may have committed in either place since."""
        is_untouched = self.head() == read_stream(self._kept)
        if not self.has_branch() or (not is_untouched and self._is_ancestor(self.branch, "HEAD")):
            git(self.folder, "branch", "--force", self.branch)
        elif not is_untouched and not self._is_ancestor("HEAD", self.branch):
            raise Failed(
                f"The branch {self.branch} and the kept worktree {self.folder} both have new commits. Merge the branch "
                "in that worktree, then run the task again.",
                retryable=False,
            )
        try:
            self._remove_files_that_the_branch_has()
            git(self.folder, "checkout", "--quiet", "--no-overwrite-ignore", "--no-recurse-submodules", self.branch)
            self._update_stale_submodules(read_stream(self._kept))
        except Failed as error:
            remedy = f"The kept worktree {self.folder} cannot follow the branch {self.branch}. Update it by hand."
            raise Failed(remedy, str(error), retryable=False) from error

    def _remove_files_that_the_branch_has(self) -> None:
        """Delete the uncommitted files that the user has since committed unchanged, because they block the checkout."""
        added = ("diff-tree", "-r", "-z", "--name-only", "--diff-filter=A", "HEAD", self.branch, "--")
        for name in git_records(self.folder, *added):
            if (self.folder / name).is_file():
                stored = git(self.folder, "rev-parse", f"{self.branch}:{name}")
                if git(self.folder, "hash-object", "--", name) == stored:
                    (self.folder / name).unlink()

    def _update_stale_submodules(self, kept_commit: str) -> None:
        """Update the submodules that the branch has moved since `kept_commit`. The next commit would revert them."""
        for name, commit in self._initialized_submodules().items():
            checked_out = git(self.folder / name, "rev-parse", "HEAD")
            if checked_out != commit and checked_out in git(self.folder, "ls-tree", kept_commit, "--", name):
                git(self.folder, "submodule", "--quiet", "update", "--checkout", "--recursive", "--", name)

    def _initialized_submodules(self) -> dict[str, str]:
        """Return the commit that the index has for each submodule that is checked out, by its path."""
        return {
            name: commit for name, commit in gitlinks(self.folder).items() if (self.folder / name / ".git").exists()
        }

    def _is_ancestor(self, older: str, newer: str) -> bool:
        return git_succeeds(self.folder, "merge-base", "--is-ancestor", older, newer)

    def _create(self, commit: str | None) -> bool:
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
        sync_file_systems(self.folder, common_folder(self.repository))
        self._unfinished.unlink()
        return not has_branch

    @property
    def _unfinished(self) -> Path:
        """The file that exists while the worktree is being made or removed."""
        return self.folder.with_name(f"{self.folder.name}.new")

    @property
    def _kept(self) -> Path:
        """The file that exists while the worktree of a finished task is kept. It names the last commit."""
        return self.folder.with_name(f"{self.folder.name}.kept")

    def is_damaged(self) -> bool:
        """Whether a kill or a power cut has left it half made, or so that git cannot read it."""
        if self._unfinished.exists() or not self.folder.exists():
            return self._unfinished.exists()
        if not (self.folder / ".git").exists():
            return True
        commands = (("--no-optional-locks", "status", "--porcelain"), ("rev-parse", "--verify", "HEAD^{tree}"))
        return not all(git_succeeds(self.folder, *command) for command in commands)

    def may_have_work(self) -> bool:
        """Whether a damaged worktree may have something that its branch lacks."""
        return not self._unfinished.exists()

    def discard(self) -> None:
        """Make room for a new worktree in place of a damaged one."""
        git_folder = common_folder(self.repository)
        if self.may_have_work():
            kept = self.folder.rename(tempfile.mkdtemp(prefix=f"{self.folder.name}.damaged-", dir=self.folder.parent))
            logger.warning("Warning: A worktree was damaged, and its task begins again. Its files are in %s", kept)
        remove_folder(self.folder)
        for entry in git_folder.glob(f"worktrees/{self.folder.name}*"):  # `git worktree prune` skips a locked one.
            if read_stream(entry / "gitdir").strip("\0\n") in ("", str(self.folder.resolve() / ".git")):
                shutil.rmtree(entry, ignore_errors=True)
        for file in git_folder.glob("objects/??/*"):  # Git would take an empty one for stored, and not write it again.
            with suppress(OSError):
                if not file.name.startswith("tmp") and file.stat().st_size == 0:
                    file.unlink()
        (git_folder / "refs" / "heads" / f"{self.branch}.lock").unlink(missing_ok=True)
        if not git_succeeds(self.repository, "rev-list", "--quiet", "--objects", self.branch, "--not", "HEAD", "--"):
            (git_folder / "refs" / "heads" / self.branch).unlink(missing_ok=True)
        self._unfinished.unlink(missing_ok=True)

    def head(self) -> str:
        """Return the commit that is checked out."""
        return git(self.folder, "rev-parse", "HEAD")

    def fork_point(self) -> str:
        """Return the last commit that it shares with the repository's own checkout, or else the head of that."""
        main = git(self.repository, "rev-parse", "HEAD")
        with suppress(Failed):
            return git(self.folder, "merge-base", "HEAD", main)
        return main

    def commit(self, message: str, first_commit: str) -> Changes:
        """Commit what the agent has left. None of its processes may be alive."""
        # A git that was killed has left its lock.
        (self.folder / git(self.folder, "rev-parse", "--git-path", "index.lock")).unlink(missing_ok=True)
        git(self.folder, "add", "--all")
        if submodules := self._initialized_submodules():  # Newer versions of git skip those with `ignore = all`.
            git(self.folder, "update-index", "--", *submodules)
        if not git_succeeds(self.folder, "diff-index", "--cached", "--quiet", "--ignore-submodules=none", "HEAD", "--"):
            options = ("--quiet", "--no-verify", "--allow-empty", "--cleanup=whitespace")
            git(self.folder, "commit", *options, "--message", message)
        commit = self.head()
        options = ("-r", "-z", "--name-only", "--ignore-submodules=none")
        return Changes(commit, git_records(self.folder, "diff-tree", *options, first_commit, commit))

    def _unsaved_paths(self) -> list[str]:
        """Return the first paths of the work that no commit holds."""
        paths = {*unsaved_work(self.folder), *unpushed_submodules(self.folder)}
        return listed(sorted(str(path.relative_to(self.folder)) for path in paths))

    def close(self, *, keeps_branch: bool = False) -> dict[str, Any]:
        """Remove the worktree, or keep it if it has work that no commit holds. Return what a result says about that.

        The result names the branch only if that has anything new, or if `keeps_branch` is true.
        """
        commit = self.head()
        branch = git(self.folder, "branch", "--show-current")
        if not branch:  # The agent has detached HEAD, and nothing would keep its commits.
            branch = f"{self.branch}-{commit[:12]}"
            git(self.folder, "branch", "--force", branch)
        if branch != self.branch:
            self._move_branch_to(commit)
        sync_file_systems(common_folder(self.repository))  # Also the agent's own commits, before their other copy goes.
        result: dict[str, Any] = {}
        if unsaved := self._unsaved_paths():
            write_synced(self._kept, commit)
            git(self.folder, "update-ref", "--no-deref", "HEAD", commit)  # The user may now check the branch out.
            result = {"kept_worktree": str(self.folder), "uncommitted": unsaved}
        else:
            write_synced(self._unfinished, "")
            _remove_worktree(self.repository, self.folder)
            self._unfinished.unlink()
        self._remove_expired()
        is_own = branch == self.branch and not keeps_branch
        if is_own and len(git(self.repository, "branch", "--contains", commit).splitlines()) > 1:
            git(self.repository, "branch", "--delete", "--force", self.branch)
            return result
        return result | {"branch": branch}

    def _move_branch_to(self, commit: str) -> None:
        """Point the task's branch at the work that the agent did on another one, because a follow-up starts from it."""
        with suppress(Failed):  # The agent may have deleted the branch, or somebody may have checked it out.
            tip = git(self.folder, "rev-parse", "--verify", f"refs/heads/{self.branch}")
            if not self._is_ancestor(tip, commit):
                git(self.folder, "branch", "--force", f"{self.branch}-{tip[:12]}", tip)
            git(self.folder, "branch", "--force", self.branch, commit)

    def _remove_expired(self) -> None:
        """Remove the repository's worktrees that have been kept for seven days, and checkouts as old as that."""
        for checkout in (data_folder() / WORKTREES).glob(f"{CHECKOUT_PREFIX}*"):
            with suppress(FileNotFoundError):  # Its check has just ended.
                if time.time() - checkout.stat().st_mtime > KEPT_SECONDS:
                    remove_folder(checkout)
        for marker in (data_folder() / WORKTREES / folder_key(self.repository)).glob("*.kept"):
            if time.time() - marker.stat().st_mtime > KEPT_SECONDS:
                folder = marker.with_suffix("")
                with suppress(Failed):  # Somebody may have committed there by hand.
                    if git(folder, "rev-parse", "HEAD") != read_stream(marker) and (folder / ".git").exists():
                        git(folder, "branch", f"recovery/kept/{folder.name}")
                _remove_worktree(self.repository, folder)
                marker.unlink()


def _remove_worktree(repository: Path, folder: Path) -> None:
    """Delete a worktree's files, which git cannot do if some are read-only, and then its entry in the repository."""
    remove_folder(folder)
    if not git_succeeds(repository, "worktree", "remove", "--force", str(folder)) and folder.exists():
        logger.warning("Warning: A worktree could not be deleted. Its remaining files are in %s", folder)


def listed(paths: Sequence[str]) -> list[str]:
    """Return the first paths as text that JSON can hold."""
    return [os.fsencode(path).decode(errors="replace") for path in paths[:LISTED_FILES_MAX]]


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


def last_run_in(place: Path) -> Path:
    """Return the folder of the run that has most recently locked a place. Its supervisor has recorded that."""
    return Path(os.fsdecode(lock_of(place).read_bytes()))


@contextmanager
def reserved(place: Path, earlier_run: Path | None) -> Iterator[None]:
    """Keep other tasks out of a folder, from before an agent's turn until after its check.

    A run that has outlived its worker still locks the place. Only the attempt that takes it over may enter then.
    """

    def try_reserve() -> bool:
        if not _try_lock(reservation):
            return False
        with lock_of(place).open("a") as lock:
            if _try_lock(lock) or (earlier_run is not None and is_locked(earlier_run)):
                return True
        fcntl.flock(reservation, fcntl.LOCK_UN)
        return False

    with lock_of(place).with_suffix(".reserved").open("a") as reservation:
        wait_until(try_reserve, math.inf)
        yield


def _try_lock(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def locked(repository: Path) -> Iterator[None]:
    """Open or close one worktree of a repository at a time: git fails if it meets one that is half made."""
    with (make_data_folder(WORKTREES) / f"{folder_key(repository)}.lock").open("w") as lock:
        wait_until(lambda: _try_lock(lock), math.inf)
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
