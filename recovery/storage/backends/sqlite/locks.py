"""Keep a SQLite file marked as in use for as long as a connection of this library uses it.

SQLite marks its files by POSIX locks, which belong to the process. Any `close()` of the file, anywhere in the process,
drops them all, and a forked child has none. Another process that closes the file then takes itself for the last user,
and deletes the write-ahead log that others still write to.

So the same bytes are locked once more, by locks that belong to the open file and not to the process. They are set on
the descriptors that SQLite has opened: this module never opens a database file, because closing it would drop SQLite's
locks. A forked child shares these locks. Only Linux has them; elsewhere nothing is locked here.

A transaction that reads also has a POSIX lock, which keeps other processes from overwriting the pages that it needs.
This module cannot lock the same byte, because only SQLite knows which one it is. Instead, it sets a POSIX lock on a
byte of the `-shm` that SQLite does not use. If this lock is gone, SQLite has lost its locks too, and the read is
repeated. It is never set again while a read is open, so a read only has to look at its end.
"""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import struct
import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from recovery.errors import Busy, Unavailable
from recovery.storage.backends.sqlite.drivers import execute, path_of
from recovery.storage.backends.sqlite.forks import Children, alone, no_fork
from recovery.storage.forks import call_after_fork

DESCRIPTORS: Final = "/proc/self/fd"
SUPPORTED: Final = sys.platform == "linux" and Path(DESCRIPTORS).is_dir()
GET_LOCK: Final[int] = getattr(fcntl, "F_OFD_GETLK", 36)
SET_LOCK: Final[int] = getattr(fcntl, "F_OFD_SETLK", 37)
WAIT_FOR_LOCK: Final[int] = getattr(fcntl, "F_OFD_SETLKW", 38)
FLOCK: Final = struct.Struct("@hhqqi0q")
"""C's `struct flock` with 64-bit offsets: type, whence, start, length, process (0 for these locks)."""
DATABASE_BYTES: Final = (0x40000002, 510)
SHM_BYTES: Final = (128, 1)
"""Start and length of what SQLite locks for as long as a connection is open, in the database and in its `-shm`."""
PROBE_START: Final = secrets.randbits(62)
"""This number plus the process id is the byte whose lock shows whether SQLite still has its own locks."""
READERS_SECONDS: Final = 1.0
"""How long to wait for transactions that have lost their locks."""
FILES: Final = "recovery.files"
"""Where a connection keeps its `LockedFiles`."""
PATIENCE_SECONDS: Final = 5.0
FILES_REPLACED: Final = (
    "The database file was deleted or replaced while it was being opened. Nothing was changed. Call again."
)


Identity = tuple[int, int]
"""Device and inode: what a file is, by whatever name."""


@dataclass(frozen=True, slots=True)
class LockedFiles:
    """The files of one connection: the database, its `-shm`, and its `-wal`, each as it was when it was opened."""

    path: str
    database: Identity
    shm: Identity
    wal: Identity

    @property
    def log(self) -> str:
        """The path of the write-ahead log."""
        return f"{self.path}-wal"


_guard = threading.Lock()
_connections: Counter[Identity] = Counter()
"""How many connections of this process hold each database. In a forked child it counts the parent's too, for ever."""
_children: dict[Identity, Children] = {}
"""Those that were forked since this process began to hold a database."""
_probes: dict[Identity, int] = {}
"""For each `-shm`, the descriptor that was used to lock this byte."""
_reads: set[object] = set()
"""The reads and backups of the library that are open now."""
_restore_count = 0
_thread = threading.local()
call_after_fork(_reads.clear)


def lock_if_wal(driver: Any, info: dict[Any, Any]) -> None:
    """If the database is in WAL mode by now, lock its files, and note them in the connection's `info`."""
    execute(driver, "PRAGMA schema_version")  # A connection learns of a new journal mode only when it reads.
    if execute(driver, "PRAGMA journal_mode")[0] == "wal":
        info[FILES] = lock_files(path_of(driver))


def lock_files(path: str) -> LockedFiles:
    """Lock the files of a new connection, which has read from the database once. `path` is the name that SQLite uses.

    Call `unlock_files` before the connection is closed. Raises Busy, or Unavailable if the files are gone.
    """
    until = time.monotonic() + PATIENCE_SECONDS
    while True:
        with no_fork(), _guard:
            try:
                files = _identified(path)
                _lock(files, fcntl.F_RDLCK)
                _check_use(files)
            except BlockingIOError as error:  # Another process is closing the file, and believes that it is the last.
                if time.monotonic() > until:
                    raise Busy from error
            else:
                if SUPPORTED and files.shm not in _probes:
                    _lock_probe(files.shm)
                if files.database not in _children:
                    _children[files.database] = Children()
                _connections[files.database] += 1
                return files
        time.sleep(0.001)


def unlock_files(files: LockedFiles) -> bool:
    """Unlock the files before a connection is closed. Return False if they stay locked.

    Only the last connection of this process unlocks them. SQLite believes that it still has its own locks, so these are
    set again first. While a forked child runs, the files stay locked, because it may have no other locks.
    """
    with no_fork(), _guard:
        _connections[files.database] -= 1
        if _connections[files.database] > 0:
            return True
        del _connections[files.database]
        _probes.pop(files.shm, None)
        if _children.pop(files.database).close():
            return False
        with suppress(OSError):  # Then the log stays, and the next one who opens the file reads it.
            _lock(files, fcntl.F_RDLCK, fcntl.F_SETLK)
            _lock(files, fcntl.F_UNLCK)
        return True


def has_lost_locks() -> bool:
    """Whether this process has closed a `-shm` since the last `restore_locks`. Then SQLite has lost its locks on it."""
    try:
        return any(
            FLOCK.unpack(fcntl.fcntl(descriptor, GET_LOCK, _probe(fcntl.F_WRLCK)))[0] == fcntl.F_UNLCK
            for descriptor in list(_probes.values())
        )
    except OSError:  # The descriptor was the one that was closed.
        return True


def had_lost_locks() -> bool:
    """Whether they were lost since this thread last called `restore_locks`. Another one may have restored them."""
    return has_lost_locks() or getattr(_thread, "restore_count", _restore_count) != _restore_count


def restore_locks() -> None:
    """Call before a transaction that reads. After a loss it waits until no other one runs: then SQLite locks anew."""
    global _restore_count
    if has_lost_locks():
        with alone(READERS_SECONDS):
            if has_lost_locks() and not _reads:
                _restore_count += 1
                for shm in list(_probes):
                    _lock_probe(shm)
    _thread.restore_count = _restore_count


def begin_read(reader: object) -> None:
    """Call after `restore_locks`. What is read from now on is right unless `has_lost_locks` is true at its end."""
    _reads.add(reader)


def end_read(reader: object) -> None:
    """Call when a read has ended. Does nothing if none has begun."""
    _reads.discard(reader)


def is_replaced(files: LockedFiles) -> bool:
    """Whether the database or its log was deleted, or another file has taken its name."""
    try:
        return _identity(files.path) != files.database or _identity(files.log) != files.wal
    except OSError:
        return True


def remove_old_log(files: LockedFiles) -> None:
    """Remove the log of a database that was replaced: SQLite would read it into the new file.

    Call it after a checkpoint, so that a file that was only moved is complete. The lock lets one process at a time
    through, and each leaves a log alone that belongs to the new file.
    """
    with no_fork(), _guard, suppress(OSError):
        for descriptor in _open_files(files.wal)[files.wal][:1]:
            fcntl.fcntl(descriptor, WAIT_FOR_LOCK, FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 1, 0))
            if _identity(files.log) == files.wal:
                Path(f"{files.path}-shm").unlink(missing_ok=True)
                Path(files.log).unlink()
            fcntl.fcntl(descriptor, SET_LOCK, FLOCK.pack(fcntl.F_UNLCK, os.SEEK_SET, 0, 1, 0))


def _identity(path: str) -> Identity:
    found = os.stat(path)  # noqa: PTH116 - asked before every transaction, and Path takes three times as long
    return found.st_dev, found.st_ino


def _identified(path: str) -> LockedFiles:
    try:
        return LockedFiles(path, _identity(path), _identity(f"{path}-shm"), _identity(f"{path}-wal"))
    except OSError as error:
        raise Unavailable(FILES_REPLACED) from error


def _probe(kind: int) -> bytes:
    return FLOCK.pack(kind, os.SEEK_SET, PROBE_START + os.getpid(), 1, 0)


def _lock_probe(shm: Identity) -> None:
    """Lock the byte. If this process no longer has the file open, forget the file."""
    _probes.pop(shm, None)
    for descriptor in _open_files(shm)[shm]:
        with suppress(OSError):  # Closed since.
            fcntl.fcntl(descriptor, fcntl.F_SETLK, _probe(fcntl.F_RDLCK))
            _probes[shm] = descriptor
            return


def _open_files(*files: Identity) -> dict[Identity, list[int]]:
    """Where this process has files open. Mostly that is SQLite; to lock somebody else's descriptor does no harm."""
    found: dict[Identity, list[int]] = {file: [] for file in files}
    for name in os.listdir(DESCRIPTORS):  # noqa: PTH208 - only names are needed
        with suppress(OSError, KeyError):  # Closed since, or another file.
            status = os.fstat(int(name))
            found[status.st_dev, status.st_ino].append(int(name))
    return found


def _check_use(files: LockedFiles) -> None:
    """Raise Unavailable unless SQLite has these very files open, and not older ones that were deleted meanwhile."""
    if SUPPORTED and os.access(files.log, os.W_OK):
        descriptors = _open_files(files.shm, files.wal)
        if not all(any(map(_is_open_to_write, found)) for found in descriptors.values()):
            raise Unavailable(FILES_REPLACED)


def _is_open_to_write(descriptor: int) -> bool:
    """SQLite opens its files to write. Whoever only reads the folder does not."""
    try:
        return fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
    except OSError:  # Closed since.
        return False


def _lock(files: LockedFiles, kind: int, command: int = SET_LOCK) -> None:
    """Lock or unlock both files wherever they are open. Raises BlockingIOError if another process is in the way."""
    if not SUPPORTED:
        return
    descriptors = _open_files(files.database, files.shm)
    for file, (start, length) in ((files.database, DATABASE_BYTES), (files.shm, SHM_BYTES)):
        for descriptor in descriptors[file]:
            try:
                fcntl.fcntl(descriptor, command, FLOCK.pack(kind, os.SEEK_SET, start, length, 0))
            except OSError as error:
                if error.errno != errno.EBADF:  # Closed since, or open for writing only: not SQLite's.
                    raise
