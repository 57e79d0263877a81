"""The throwaway checkout of a commit in which a check runs (clause 15.18)."""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from recovery import handlers
from recovery.agents.coding.git import common_folder, git, git_records, git_succeeds, gitlinks
from recovery.agents.coding.uncommitted import files_for_check

PREFIX: Final = "checkout-"
RELOCATED: Final = ("bin/*", "site-packages/*.pth", "site-packages/*.egg-link", "site-packages/__editable__*.py")
"""The files in which Python's installers write the absolute path of an environment or of a project."""
RELOCATED_BYTES_MAX: Final = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Checkout:
    """A copy of a worktree's commit. It is a clone, so deleting its folder leaves no trace in the repository."""

    worktree: Path
    folder: Path
    patterns: Sequence[str]
    """The values of `--check-copy`."""

    @classmethod
    def create(cls, worktree: Path, commit: str, patterns: Sequence[str], parent: Path) -> Checkout:
        """Check a commit out in a new folder below `parent`, with the worktree's submodules and dependencies."""
        checkout = cls(worktree.resolve(), Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent)).resolve(), patterns)
        checkout._fill(Path(), commit)
        return checkout

    def _fill(self, repository: Path, commit: str) -> None:
        """Check out one repository, given by its path in the worktree, with its submodules and its dependencies."""
        source = self.worktree / repository
        target = self.folder / repository
        _clone(source, target, commit)
        for name, pinned_commit in _submodules(target).items():
            if (source / name / ".git").exists():
                self._fill(repository / name, pinned_commit)
        for path in files_for_check(source, self.patterns, self.worktree):
            self._copy(path)

    def _copy(self, source: Path) -> None:
        """Copy a file or a folder of the worktree. Links and scripts in the copy refer to the checkout instead."""
        handlers.raise_if_interrupted()
        target = self.folder / source.relative_to(self.worktree)
        status = source.lstat()
        if stat.S_ISDIR(status.st_mode):
            target.mkdir(parents=True, exist_ok=True)
            for child in source.iterdir():
                self._copy(child)
            return
        target.parent.mkdir(parents=True, exist_ok=True)
        if stat.S_ISLNK(status.st_mode):
            target.symlink_to(os.fsdecode(self._relocated(os.fsencode(source.readlink()))))
        elif stat.S_ISREG(status.st_mode):
            may_name_worktree = status.st_size <= RELOCATED_BYTES_MAX and any(map(source.match, RELOCATED))
            if may_name_worktree and b"\0" not in (text := source.read_bytes()):
                target.write_bytes(self._relocated(text))
                shutil.copymode(source, target)
            else:
                shutil.copy2(source, target)

    def _relocated(self, text: bytes) -> bytes:
        return text.replace(os.fsencode(self.worktree), os.fsencode(self.folder))


def _clone(source: Path, target: Path, commit: str) -> None:
    """Check out a commit in a clone that has the source's refs and configuration, but writes only to itself."""
    original = common_folder(source).resolve()
    git_folder = target / ".git"
    git(source, "clone", "--quiet", "--shared", "--mirror", ".", str(git_folder))
    config = ("config", "--file", str(git_folder / "config"))
    git(source, *config, "--remove-section", "remote.origin")
    git(source, *config, "core.bare", "false")
    git(source, *config, "lfs.storage", str(original / "lfs"))
    git(source, *config, "include.path", str(original / "config"))
    (git_folder / "info").mkdir(exist_ok=True)
    for name in ("info/attributes", "info/exclude"):
        with suppress(FileNotFoundError):
            shutil.copyfile(original / name, git_folder / name)
    git(target, "checkout", "--quiet", "--force", "--detach", "--no-recurse-submodules", commit)


def _submodules(top: Path) -> dict[str, str]:
    """Return the commit of each submodule, by its path. A nested clone is left out, because a fresh clone lacks it."""
    query = ("config", "-z", "--file", ".gitmodules", "--get-regexp", r"^submodule\..*\.path$")
    paths = {record.partition("\n")[2] for record in git_records(top, *query)} if git_succeeds(top, *query) else set()
    return {path: commit for path, commit in gitlinks(top).items() if path in paths} if paths else {}


def remove_checkouts(parent: Path) -> None:
    """Delete the checkouts that interrupted checks have left in a folder."""
    for folder in parent.glob(f"{PREFIX}*"):
        remove_folder(folder)


def remove_folder(folder: Path) -> None:
    """Delete a folder as far as possible, even if a tool has made parts of it read-only."""
    shutil.rmtree(folder, ignore_errors=True)
    for parent, names, _ in os.walk(folder):
        for child in (Path(parent, name) for name in names):
            with suppress(OSError):
                if not child.is_symlink():
                    child.chmod(stat.S_IRWXU)
    shutil.rmtree(folder, ignore_errors=True)
