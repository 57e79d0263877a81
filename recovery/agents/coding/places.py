"""Manage an agent's working directory: either a separate git worktree per task, or a shared folder with a lock."""

from __future__ import annotations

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

from recovery.agents.coding.git import common_folder, git, git_records, git_succeeds, gitlinks, is_sparse, submodules
from recovery.agents.coding.uncommitted import (
    holds_unpushed_commits,
    repositories_without_commit,
    unpushed_submodules,
    unsaved_work,
)
from recovery.agents.programs.runs import KEPT_SECONDS, is_locked, read_stream, wait_until
from recovery.errors import Misconfigured
from recovery.handlers import Failed, log
from recovery.model.fields import as_title
from recovery.model.labels import asked_text, label
from recovery.model.messages import Claim
from recovery.short_ids import short_id
from recovery.storage.disk import remove_folder, sync_file_systems, write_synced
from recovery.storage.folders import data_folder, make_data_folder
from recovery.system import fcntl, try_to_lock
from recovery.worker.loop import logger

AGENT_SETTINGS: Final = (".claude/settings.json", ".codex/config.toml")
"""The settings that agents read from their worktree. Claude Code finds `settings.local.json` in the main checkout."""
NAME: Final = re.compile(r"[0-9a-f]{12}(-[0-9]{1,9})?")
SUBJECT_CHARACTERS_MAX: Final = 72
BRANCH_WORDS_BYTES_MAX: Final = 40
LISTED_FILES_MAX: Final = 100
WORKTREES: Final = "worktrees"
CHECKOUT_PREFIX: Final = "c-"
"""The name prefix of the temporary checkout folders for checks, which are created in the `WORKTREES` folder."""
NO_CHANGES: Final = "no changes"


class Changes(NamedTuple):
    """The commit that contains a task's work, and the files that changed since the task's starting commit."""

    first_commit: str
    commit: str
    files: list[str]

    def as_result(self) -> dict[str, Any]:
        """Return the `commit`, `changes` and `changed_files` fields for the task's result."""
        count = len(self.files)
        summary = f"{count} file{'' if count == 1 else 's'} changed" if count else NO_CHANGES
        return {"commit": self.commit, "changes": summary, "changed_files": first_paths(self.files)}


@dataclass(frozen=True, slots=True)
class Worktree:
    """A git worktree and branch in which an agent works on one task."""

    repository: Path
    folder: Path
    branch: str

    @classmethod
    def of_task(cls, repository: Path, task_id: str, subject: str) -> Worktree:
        """Choose an unused worktree name for a task, and return the `Worktree` without creating it on disk."""
        # The name is the start of the task id, plus a number if it is taken. That can happen because tasks in different
        # databases can have the same id.
        names = (short_id(task_id) + (f"-{number}" if number > 1 else "") for number in itertools.count(1))
        worktrees = (cls.named(repository, name, subject) for name in names)
        return next(worktree for worktree in worktrees if not (worktree.folder.exists() or worktree.has_branch()))

    @classmethod
    def named(cls, repository: Path, name: str, subject: str) -> Worktree:
        """Return the worktree with this name, which may not exist yet."""
        folder = data_folder() / WORKTREES / name  # A kept worktree may lie here, without its repository's folder.
        if not (
            folder.exists() and f"worktree {folder.resolve()}\n" in git(repository, "worktree", "list", "--porcelain")
        ):
            folder = folder.parent / folder_key(repository) / name
        patterns = (f"refs/heads/recovery/{name}", f"refs/heads/recovery/*-{name}")
        existing = git(repository, "for-each-ref", "--count=1", "--format=%(refname:lstrip=2)", *patterns)
        # A new branch is named after the first words of `subject`, followed by `name`.
        return cls(repository, folder, existing or f"recovery/{'-'.join([*_branch_words(subject), name])}")

    def has_branch(self) -> bool:
        """Return whether the worktree's branch exists."""
        return git(self.repository, "branch", "--list", self.branch) != ""

    def open(self, commit: str | None) -> bool:
        """Create the worktree if it does not exist, and return whether a new branch was created for it.

        A new branch starts at the given commit, or at HEAD if none is given.
        """
        is_new = False
        if not (self.folder / ".git").exists():
            is_new = self._create(commit)
        elif self._kept.exists():
            self._return_to_branch()
        self._kept.unlink(missing_ok=True)
        return is_new

    def _return_to_branch(self) -> None:
        """Prepare an earlier task's worktree for reuse, by checking out its branch again.

        Raises Failed if different commits have since been added to the worktree and to the branch.
        """
        is_untouched = self.head() == read_stream(self._kept)
        if not self.has_branch() or (not is_untouched and self._is_ancestor(self.branch, "HEAD")):
            if self.current_branch() != self.branch:
                git(self.folder, "branch", "--force", self.branch)
        elif not is_untouched and not self._is_ancestor("HEAD", self.branch):
            raise Failed(
                f"The branch {self.branch} and the kept worktree {self.folder} both have new commits. Merge the branch "
                "in that worktree, then run the task again.",
                retryable=False,
            )
        try:
            self._remove_files_added_on_branch()
            git(self.folder, "checkout", "--quiet", "--no-overwrite-ignore", "--no-recurse-submodules", self.branch)
            self._update_stale_submodules(read_stream(self._kept))
        except Failed as error:
            remedy = f"Fix this, then retry: the kept worktree {self.folder} cannot follow the branch {self.branch}"
            raise Failed(remedy, str(error), retryable=False) from error

    def _remove_files_added_on_branch(self) -> None:
        """Delete untracked files that are identical on the branch, because they would make `git checkout` fail."""
        added = ("diff-tree", "-r", "-z", "--name-only", "--diff-filter=A", "HEAD", self.branch, "--")
        for name in git_records(self.folder, *added):
            if (self.folder / name).is_file():
                stored = git(self.folder, "rev-parse", f"{self.branch}:{name}")
                if git(self.folder, "hash-object", "--", name) == stored:
                    (self.folder / name).unlink()

    def _update_stale_submodules(self, earlier_commit: str, *, keeps_rollbacks: bool = False) -> None:
        """Update the submodules that are still at their old version, the one in `earlier_commit`.

        Git does not do this after a merge or checkout, so the next commit would downgrade them by accident.
        `keeps_rollbacks=True` skips those that the agent downgraded on purpose.
        """
        for name, commit in self._initialized_submodules().items():
            checked_out = git(self.folder / name, "rev-parse", "HEAD")
            if checked_out == commit or checked_out not in git(self.folder, "ls-tree", earlier_commit, "--", name):
                continue
            # The oldest entry is that of the clone, which checks nothing out.
            visited = git(self.folder / name, "reflog", "--format=%H").split()[:-1]
            if not (keeps_rollbacks and commit in visited):
                git(self.folder, "submodule", "--quiet", "update", "--checkout", "--recursive", "--", name)

    def _remove_empty_clones(self) -> None:
        """Undo any `git submodule update --init` that failed halfway, so that it is not committed as a change."""
        for name in self._initialized_submodules():
            submodule = self.folder / name
            index = submodule / git(submodule, "rev-parse", "--git-path", "index")
            if (submodule / ".git").is_file() and not index.exists():
                (submodule / ".git").unlink()

    def _forget_former_clones(self) -> None:
        """Unregister nested repositories that no longer have a `.git` folder, so that their files are committed."""
        for name in gitlinks(self.folder).keys() - submodules(self.folder).keys():
            if any((self.folder / name).glob("*")) and not (self.folder / name / ".git").exists():
                git(self.folder, "update-index", "--force-remove", "--", name)

    def _initialized_submodules(self) -> dict[str, str]:
        """Return `{path: commit id that git expects}` for each submodule that is checked out."""
        return {
            name: commit for name, commit in gitlinks(self.folder).items() if (self.folder / name / ".git").exists()
        }

    def _is_ancestor(self, older: str, newer: str) -> bool:
        return git_succeeds(self.folder, "merge-base", "--is-ancestor", older, newer)

    def _create(self, commit: str | None) -> bool:
        self.folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._unregister()
        if commit is not None and not git(self.repository, "rev-list", "--ignore-missing", "--max-count=1", commit):
            raise Failed(
                f"The commit {commit[:12]} is not in this repository: another machine has made it. Fetch it, then run "
                "the task again. If it belongs to a different project, send the task anew, without a parent.",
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
        """The marker file that exists while the worktree is being created or removed."""
        return self.folder.with_name(f"{self.folder.name}.new")

    @property
    def _kept(self) -> Path:
        """The marker file of a worktree that was kept because it has unsaved work.

        The file stores the task's last commit id, to detect whether anyone has committed since.
        """
        return self.folder.with_name(f"{self.folder.name}.kept")

    def is_damaged(self) -> bool:
        """Return whether the worktree is incomplete or unreadable by git, as after a crash or a power failure."""
        if self._unfinished.exists() or not self.folder.exists():
            return self._unfinished.exists()
        if not (self.folder / ".git").exists():
            return True
        commands = (("--no-optional-locks", "status", "--porcelain"), ("rev-parse", "--verify", "HEAD^{tree}"))
        return not all(git_succeeds(self.folder, *command) for command in commands)

    def may_have_work(self) -> bool:
        """Return whether a damaged worktree may contain work that is not on its branch."""
        return not self._unfinished.exists()

    def discard(self) -> None:
        """Remove a damaged worktree, so that it can be created again.

        If the worktree may hold uncommitted work, its folder is renamed instead of deleted.
        """
        git_folder = common_folder(self.repository)
        if self.may_have_work():
            kept = self.folder.rename(tempfile.mkdtemp(prefix=f"{self.folder.name}.damaged-", dir=self.folder.parent))
            logger.warning("Warning: A worktree was damaged, and its task starts over. Its files are in %s", kept)
        remove_folder(self.folder)
        self._unregister()
        # Git would treat an empty object file as stored, and never rewrite it.
        for file in git_folder.glob("objects/??/*"):
            with suppress(OSError):
                if not file.name.startswith("tmp") and file.stat().st_size == 0:
                    file.unlink()
        (git_folder / "refs" / "heads" / f"{self.branch}.lock").unlink(missing_ok=True)
        if not git_succeeds(self.repository, "rev-list", "--quiet", "--objects", self.branch, "--not", "HEAD", "--"):
            (git_folder / "refs" / "heads" / self.branch).unlink(missing_ok=True)
        self._unfinished.unlink(missing_ok=True)

    def _unregister(self) -> None:
        """Make git forget this worktree, whose folder is gone."""
        # `git worktree prune` would skip a locked one, and also forget the user's worktrees on an unmounted disk.
        for entry in common_folder(self.repository).glob(f"worktrees/{self.folder.name}*"):
            link = read_stream(entry / "gitdir").strip("\0\n")
            if not link or not (entry / link).exists():
                shutil.rmtree(entry, ignore_errors=True)

    def head(self) -> str:
        """Return the commit that is checked out."""
        return git(self.folder, "rev-parse", "HEAD")

    def current_branch(self) -> str:
        """Return the branch that is checked out, or "" if there is none. The agent may have left the task's branch."""
        with suppress(Failed):
            return git(self.folder, "branch", "--show-current")
        return ""

    def fork_point(self) -> str:
        """Return the last commit that this worktree shares with the user's working copy.

        If they share none, return the user's current commit.
        """
        main = git(self.repository, "rev-parse", "HEAD")
        with suppress(Failed):
            return git(self.folder, "merge-base", "HEAD", main)
        return main

    def commit(self, message: str, first_commit: str) -> Changes:
        """Commit the agent's uncommitted files, and return everything that has changed since the task began.

        All of the agent's processes must have exited before this is called.
        """
        # A git process that was killed may have left its lock file behind.
        (self.folder / git(self.folder, "rev-parse", "--git-path", "index.lock")).unlink(missing_ok=True)
        self._leave_other_branch()
        self._remove_empty_clones()
        self._forget_former_clones()
        self._update_stale_submodules(first_commit, keeps_rollbacks=True)
        excluded = [f":(exclude,literal){name}" for name in repositories_without_commit(self.folder)]
        sparse = ["--sparse"] if is_sparse(self.folder) else []
        git(self.folder, "add", "--all", *sparse, "--", *excluded)
        if initialized := self._initialized_submodules():  # Newer versions of git skip those with `ignore = all`.
            git(self.folder, "update-index", "--", *initialized)
        comparison = ("diff-index", "--cached", "--quiet", "--ignore-submodules=none", "HEAD", "--")
        is_merging = git_succeeds(self.folder, "rev-parse", "--verify", "MERGE_HEAD")
        if is_merging or not git_succeeds(self.folder, *comparison):
            options = ("--quiet", "--no-verify", "--allow-empty", "--cleanup=whitespace")
            git(self.folder, "commit", *options, "--message", message)
        commit = self.head()
        options = ("-r", "-z", "--name-only", "--ignore-submodules=none")
        return Changes(first_commit, commit, git_records(self.folder, "diff-tree", *options, first_commit, commit))

    def _leave_other_branch(self) -> None:
        """If the agent has switched to another branch, which may be the user's, bring its work to the task's branch."""
        if self.current_branch() in ("", self.branch) or not git_succeeds(self.folder, "rev-parse", "--verify", "HEAD"):
            return
        commit = self.head()
        git(self.folder, "update-ref", "--no-deref", "HEAD", commit)
        if self._move_branch_to(commit):
            git(self.folder, "symbolic-ref", "HEAD", f"refs/heads/{self.branch}")

    def files_with_own_path(self, changes: Changes) -> list[str]:
        """Return the changed files that mention this worktree's absolute path, and so may break once it is deleted."""
        search = ("diff-tree", "-r", "-z", "--name-only", f"-S{self.folder.resolve()}")
        return git_records(self.folder, *search, changes.first_commit, changes.commit)

    def _unsaved_paths(self) -> list[str]:
        """Return the first few paths whose contents would be lost if the worktree were deleted."""
        paths = {*unsaved_work(self.folder), *unpushed_submodules(self.folder)}
        return first_paths(sorted(str(path.relative_to(self.folder)) for path in paths))

    def close(self, *, keeps_branch: bool = False) -> dict[str, Any]:
        """Clean up the worktree and its branch, and return fields for the task's result, such as `branch`.

        The worktree stays if it has unsaved work. The branch stays if it has new commits or `keeps_branch` is set.
        """
        commit = self.head()
        branch = self.current_branch()
        if branch != self.branch and self._move_branch_to(commit):
            branch = self.branch
        if not branch:  # The agent detached HEAD, so its commits need a branch to keep them.
            branch = f"{self.branch}-{commit[:12]}"
            git(self.folder, "branch", "--force", branch)
        # Sync all commits, including the agent's own, before the worktree's files are deleted.
        sync_file_systems(common_folder(self.repository))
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

    def _move_branch_to(self, commit: str) -> bool:
        """Point the task's branch at a commit that the agent made on another branch. Return whether that worked.

        A later task may continue from the task's branch, and must find the agent's work there.
        """
        with suppress(Failed):  # The agent may have deleted the branch, or somebody may have checked it out.
            tip = git(self.folder, "rev-parse", "--verify", f"refs/heads/{self.branch}")
            if not self._is_ancestor(tip, commit):
                side_branch = f"{self.branch}-{tip[:12]}"
                git(self.folder, "branch", "--force", side_branch, tip)
                log(f"[git] Warning: The result lacks commits of the task's branch. They are now on {side_branch}.")
            git(self.folder, "branch", "--force", self.branch, commit)
            return True
        return False

    def _remove_expired(self) -> None:
        """Delete leftover worktrees and temporary checkouts, once they have been kept for more than seven days."""
        for checkout in (data_folder() / WORKTREES).glob(f"{CHECKOUT_PREFIX}*"):
            with suppress(FileNotFoundError):  # The check may have just finished and deleted the folder.
                if time.time() - checkout.stat().st_mtime > KEPT_SECONDS:
                    remove_folder(checkout)
        for marker in (data_folder() / WORKTREES / folder_key(self.repository)).glob("*.kept"):
            if time.time() - marker.stat().st_mtime > KEPT_SECONDS:
                folder = marker.with_suffix("")
                if holds_unpushed_commits(folder):
                    marker.touch()  # The search is slow, so it is repeated only after another seven days.
                    continue
                with suppress(Failed):  # Somebody may have locked the worktree, or committed there by hand.
                    if (folder / git(folder, "rev-parse", "--git-path", "locked")).exists():
                        continue
                    if git(folder, "rev-parse", "HEAD") != read_stream(marker) and (folder / ".git").exists():
                        git(folder, "branch", f"recovery/kept/{folder.name}")
                _remove_worktree(self.repository, folder)
                marker.unlink()


def _remove_worktree(repository: Path, folder: Path) -> None:
    """Delete a worktree's files, then unregister it from the repository."""
    # Delete the files first, because `git worktree remove` fails if some of them are read-only.
    remove_folder(folder)
    if not git_succeeds(repository, "worktree", "remove", "--force", str(folder)) and folder.exists():
        logger.warning("Warning: A worktree could not be deleted. Its remaining files are in %s", folder)


def first_paths(paths: Sequence[str]) -> list[str]:
    """Shorten a list of paths for a result or log, and replace invalid UTF-8, which JSON cannot store."""
    return [os.fsencode(path).decode(errors="replace") for path in paths[:LISTED_FILES_MAX]]


def subject_of(claim: Claim) -> str:
    """Return a one-line summary of the task, for use as a commit subject."""
    text = claim.title or asked_text(claim.payload) or label(claim)
    return as_title(text, SUBJECT_CHARACTERS_MAX) or f"Task {short_id(claim.task_id)}"


def commit_message(claim: Claim) -> str:
    """Build the message for committing an agent's work: a summary of the task, and its id for `recovery show`."""
    return f"{subject_of(claim)}\n\nRecovery-Task: {short_id(claim.task_id)}"


def _branch_words(subject: str) -> list[str]:
    """Return the first words of a task's summary, for use in a branch name.

    Only letters and digits are kept, because they are safe both in git and in a shell.
    """
    text = "".join(letter if unicodedata.category(letter)[0] in "LMN" else " " for letter in subject.lower())
    words = " ".join(text.split())
    start = words.encode()[:BRANCH_WORDS_BYTES_MAX].decode(errors="ignore")
    uncut_words = words[: len(start) + 1].rpartition(" ")[0] if start != words else words
    return unicodedata.normalize("NFC", uncut_words or start).split()


def folder_key(folder: Path) -> str:
    """Return a short hash of a folder's resolved path, for use as a file name."""
    return hashlib.sha256(os.fsencode(folder.resolve())).hexdigest()[:16]


def lock_of(place: Path) -> Path:
    """Return the path of the lock file that lets only one agent at a time work in a folder."""
    return make_data_folder("places") / folder_key(place)


def last_run_in(place: Path) -> Path:
    """Find the agent that last used a working directory, and return that agent's output folder."""
    # The run's supervisor recorded that folder in the lock file.
    return Path(os.fsdecode(lock_of(place).read_bytes()))


@contextmanager
def reserved(place: Path, earlier_run: Path | None) -> Iterator[None]:
    """Wait until a working folder is free, then keep other tasks out of it during the `with` block."""

    def try_reserve() -> bool:
        if not try_to_lock(reservation):
            return False
        with _lock_file(lock_of(place)) as lock:
            # A run whose worker has died still holds the folder's lock. In that case, only the attempt that takes over
            # the run gets the reservation.
            if try_to_lock(lock) or (earlier_run is not None and is_locked(earlier_run)):
                return True
        fcntl.flock(reservation, fcntl.LOCK_UN)
        return False

    with _lock_file(lock_of(place).with_suffix(".reserved")) as reservation:
        wait_until(try_reserve, math.inf)
        yield


@contextmanager
def _lock_file(path: Path) -> Iterator[IO[str]]:
    """Open a file for the caller to lock, and unlock it when the `with` block ends.

    Merely closing the file would leave it locked if the process has forked.
    """
    with path.open("a") as file:
        try:
            yield file
        finally:
            fcntl.flock(file, fcntl.LOCK_UN)


@contextmanager
def locked(repository: Path, worktree_name: str = "") -> Iterator[None]:
    """Lock a git repository against other workers. If `worktree_name` is given, lock only that worktree.

    Hold the repository's lock while adding or removing a worktree: git commands fail if they meet a half-made one.
    """
    with _lock_file(make_data_folder(WORKTREES) / f"{folder_key(repository)}{worktree_name}.lock") as lock:
        wait_until(lambda: try_to_lock(lock), math.inf)
        yield


def checked_repository(path: str) -> Path:
    """Return the root of the git repository at `path`. Raises Misconfigured if it is unusable or has no commits."""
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
        raise Misconfigured(f"{path} is not a git repository, or has no commits. Git says: {reason}") from error


def check_agent_settings(repository: Path, named_folder: Path, program: str) -> None:
    """Raise Misconfigured for settings that an agent would lack in a worktree: uncommitted ones, or a subfolder's."""
    subfolder = git(named_folder, "rev-parse", "--show-prefix")
    status = ("--no-optional-locks", "status", "--porcelain", "--ignored", "--untracked-files=all", "--")
    # Another program may be an adapter for either agent, or read its settings.
    for name in [name for name in AGENT_SETTINGS if name.startswith(f".{program}/")] or AGENT_SETTINGS:
        if (repository / name).exists() and git(repository, *status, name):
            raise Misconfigured(
                f"The current {name} is not committed, so its permissions and sandbox would not apply in a worktree. "
                "Commit it, or add --committed-settings to run without it."
            )
        if subfolder and (named_folder / name).exists():
            raise Misconfigured(
                f"The agent runs in the repository root, so {subfolder}{name} would not apply. Commit those settings "
                "in the root, or add --committed-settings to run without them."
            )
    if subfolder:
        logger.warning("Warning: The agent and the check run in the repository root, and not in %s", subfolder)
