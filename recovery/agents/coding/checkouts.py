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
from recovery.agents.coding.places import CHECKOUT_PREFIX, WORKTREES, locked
from recovery.agents.coding.uncommitted import files_for_check
from recovery.handlers import Failed
from recovery.model.encoding.display import one_line
from recovery.storage.disk import remove_folder
from recovery.storage.log import warn_once
from recovery.storage.settings import data_folder, make_data_folder

BUILD_RECORDS: Final = ("node_modules/.cache", "*.tsbuildinfo")
"""These would tell a build that its output, which the checkout lacks, is up to date."""
LINK_WARNING: Final = (
    "{link} is a link into your own checkout, so the check may test that code, and not the commit. "
    "Install the dependencies in the command of --check."
)
RELOCATED: Final = ("bin/*", "site-packages/*.pth", "site-packages/*.egg-link", "site-packages/__editable__*.py")
"""The files in which Python's installers write the absolute path of an environment or of a project."""
RELOCATED_BYTES_MAX: Final = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Checkout:
    """A second worktree at a task's commit. The repository does not list it, so deleting `home` removes all of it."""

    worktree: Path
    home: Path
    """The folder that has the checkout, and beside it git's files for it."""
    patterns: Sequence[str]
    """The values of `--check-copy`."""

    @classmethod
    def for_run(cls, agent_run: Path, worktree: Path, patterns: Sequence[str]) -> Checkout:
        """Return a checkout in a new, empty folder. It lies as deep as the worktree, so relative links still work."""
        home = tempfile.mkdtemp(prefix=_prefix(agent_run), dir=make_data_folder(WORKTREES))
        return cls(worktree.resolve(), Path(home).resolve(), patterns)

    @property
    def folder(self) -> Path:
        """The folder with the files. It has the worktree's name, from which some tools take the project's."""
        return self.home / self.worktree.name

    def create(self, repository: Path, commit: str) -> None:
        """Check a commit out, with the worktree's submodules and dependencies."""
        git_folder = self.home / "git"
        with locked(repository):
            git(self.worktree, "worktree", "add", "--quiet", "--detach", "--no-checkout", str(self.folder), commit)
            shutil.move(git(self.folder, "rev-parse", "--absolute-git-dir"), git_folder)
        (git_folder / "commondir").write_bytes(os.fsencode(common_folder(repository).resolve()))
        (git_folder / "gitdir").write_bytes(os.fsencode(self.folder / ".git"))
        (self.folder / ".git").write_bytes(b"gitdir: " + os.fsencode(git_folder))
        git(self.folder, "reset", "--quiet", "--hard", "--no-recurse-submodules")
        for path in self._fill(Path()):
            if path.is_symlink() and Path(os.path.realpath(path)).is_relative_to(repository.resolve()):
                warning = LINK_WARNING.format(link=one_line(str(path.relative_to(self.worktree))))
                warn_once(warning)
                handlers.log(f"[check] Warning: {warning}")

    def _fill(self, repository: Path) -> list[Path]:
        """Add the submodules and dependencies of the repository at this relative path. Return the dependencies."""
        source = self.worktree / repository
        target = self.folder / repository
        for name, commit in _submodules(target).items():
            if (source / name / ".git").exists():
                _clone(source / name, target / name, commit)
                self._fill(repository / name)
        paths = list(files_for_check(source, self.patterns, self.worktree))
        parents = {parent for path in paths for parent in path.parents if parent.is_relative_to(source)}
        missing_parents = [parent for parent in parents if not self._target_of(parent).exists()]
        for path in paths:
            self._copy(path)
        for parent in missing_parents:  # Git may list the contents of a `.venv`, and not the folder itself.
            shutil.copystat(parent, self._target_of(parent))
        return paths

    def _target_of(self, source: Path) -> Path:
        return self.folder / source.relative_to(self.worktree)

    def _copy(self, source: Path) -> None:
        """Copy a file or a folder of the worktree. Links and scripts in the copy refer to the checkout instead."""
        handlers.raise_if_interrupted()
        target = self._target_of(source)
        status = source.lstat()
        if stat.S_ISDIR(status.st_mode):
            target.mkdir(parents=True, exist_ok=True)
            for child in source.iterdir():
                if not any(map(child.match, BUILD_RECORDS)) or any(map(child.match, self.patterns)):
                    self._copy(child)
            shutil.copystat(source, target)  # With a new time, `make` would take old dependencies for up to date.
            return
        target.parent.mkdir(parents=True, exist_ok=True)
        if stat.S_ISLNK(status.st_mode):
            target.symlink_to(os.fsdecode(self._relocated(os.fsencode(source.readlink()))))
        elif stat.S_ISREG(status.st_mode):
            may_name_worktree = status.st_size <= RELOCATED_BYTES_MAX and any(map(source.match, RELOCATED))
            if may_name_worktree and b"\0" not in (text := source.read_bytes()):
                target.write_bytes(self._relocated(text))
                shutil.copystat(source, target)
            else:
                shutil.copy2(source, target)

    def _relocated(self, text: bytes) -> bytes:
        return text.replace(os.fsencode(self.worktree), os.fsencode(self.folder))


def _clone(source: Path, target: Path, commit: str) -> None:
    """Check a submodule out in a clone. In a second worktree, `git submodule update` would reconfigure the first."""
    git(source, "clone", "--quiet", "--shared", "--no-checkout", "--origin=origin", ".", str(target))
    git(target, "checkout", "--quiet", "--detach", "--no-recurse-submodules", commit)
    with suppress(Failed):  # The URLs of its own submodules may be relative to this one.
        git(target, "config", "remote.origin.url", git(source, "config", "remote.origin.url"))


def _submodules(top: Path) -> dict[str, str]:
    """Return the commit of each submodule, by its path. A nested clone is left out, because a fresh clone lacks it."""
    query = ("config", "-z", "--file", ".gitmodules", "--get-regexp", r"^submodule\..*\.path$")
    paths = {record.partition("\n")[2] for record in git_records(top, *query)} if git_succeeds(top, *query) else set()
    return {path: commit for path, commit in gitlinks(top).items() if path in paths} if paths else {}


def _prefix(agent_run: Path) -> str:
    return f"{CHECKOUT_PREFIX}{agent_run.name}-"


def remove_checkouts(agent_run: Path) -> None:
    """Delete the checkouts that interrupted checks of a run have left."""
    for folder in (data_folder() / WORKTREES).glob(f"{_prefix(agent_run)}*"):
        remove_folder(folder)
