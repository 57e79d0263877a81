"""Helpers that flush files to disk and delete folders.

Import only the standard library here: `supervisor.py` loads this file without the rest of the package.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import stat
import sys
import uuid
from contextlib import suppress
from pathlib import Path


def sync(file: Path) -> None:
    """Flush a file and its directory entry to disk."""
    if sys.platform == "win32":  # Windows cannot flush a folder, or a file that is open only for reading.
        with file.open("r+b") as opened:
            os.fsync(opened.fileno())
        return
    for path in (file, file.absolute().parent):
        descriptor = os.open(path, os.O_RDONLY)
        with suppress(OSError):  # Some file systems cannot fsync a folder.
            os.fsync(descriptor)
            if sys.platform == "darwin":
                import fcntl

                fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        os.close(descriptor)


def write_synced(file: Path, text: str) -> None:
    """Write a text file atomically and durably, so that even a power cut cannot leave it half written."""
    part = file.with_name(f"{file.name}.{uuid.uuid4().hex}.part")  # Several processes may write the same file.
    part.write_text(text, encoding="utf-8")
    sync(part)
    part.replace(file)
    sync(file)


def sync_file_systems(*folders: Path) -> None:
    """Flush the file systems that contain the given folders to disk, including writes by other programs such as git."""
    for folder in {folder.stat().st_dev: folder for folder in folders}.values():
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            if sys.platform != "linux" or ctypes.CDLL(None).syncfs(descriptor) != 0:
                os.sync()
                sync(folder)
        finally:
            os.close(descriptor)


def remove_folder(folder: Path) -> None:
    """Delete a folder as far as possible, even if a tool has made parts of it read-only."""
    shutil.rmtree(folder, ignore_errors=True)
    for parent, names, _ in os.walk(folder):
        for child in (Path(parent, name) for name in names):
            with suppress(OSError):
                if not child.is_symlink():
                    child.chmod(stat.S_IRWXU)
    shutil.rmtree(folder, ignore_errors=True)
