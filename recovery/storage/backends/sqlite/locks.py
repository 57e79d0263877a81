"""Protect SQLite databases against the loss of their POSIX file locks. This works only on Linux.

SQLite marks its files as in use with POSIX locks. A process loses these locks when any of its code opens and closes one
of the files. A forked child does not inherit them either. Another process may then delete a write-ahead log that is
still in use.

This module therefore duplicates the locks as open file description (OFD) locks, which survive a close or a fork. It
borrows SQLite's file descriptors, because closing a descriptor of its own would drop SQLite's locks.

A read transaction's lock cannot be duplicated, because SQLite does not reveal which byte it locked. To detect its loss,
this module sets a *probe*: an extra POSIX lock that is lost whenever SQLite's locks are. If the probe is gone when a
read ends, the read is retried.
"""

from __future__ import annotations

import errno
import os
import secrets
import struct
import sys
import threading
import time
import weakref
from _thread import start_new_thread
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from recovery import system
from recovery.errors import Busy, Unavailable
from recovery.storage.backends.sqlite.drivers import execute, path_of
from recovery.storage.backends.sqlite.fork_gate import Children, alone, is_open, no_fork
from recovery.storage.forks import call_after_fork
from recovery.system import fcntl

DESCRIPTORS: Final = "/proc/self/fd"
SUPPORTED: Final = sys.platform == "linux" and Path(DESCRIPTORS).is_dir()
GET_LOCK: Final[int] = getattr(fcntl, "F_OFD_GETLK", 36)
SET_LOCK: Final[int] = getattr(fcntl, "F_OFD_SETLK", 37)
WAIT_FOR_LOCK: Final[int] = getattr(fcntl, "F_OFD_SETLKW", 38)
FLOCK: Final = struct.Struct("@hhqqi0q")
"""C's `struct flock` with 64-bit offsets: type, whence, start, length, and process id (0 for OFD locks)."""
DATABASE_BYTES: Final = (0x40000002, 510)
SHM_BYTES: Final = (128, 1)
"""`DATABASE_BYTES` and `SHM_BYTES` are the (start, length) ranges that SQLite locks while a connection is open."""
WRITER_BYTES: Final = (120, 1)
"""The range of the `-shm` file that is SQLite's write lock."""
PROBE_START: Final = secrets.randbits(62)
"""The offset of the probe byte is this number plus the process id."""
READERS_SECONDS: Final = 1.0
"""The longest time that `restore_locks` waits for other threads' transactions to end."""
FILES: Final = "recovery.files"
"""The key in `connection.info` for the connection's `LockedFiles`."""
FINALIZER: Final = "recovery.files_finalizer"
PATIENCE_SECONDS: Final = 5.0
FILES_REPLACED: Final = (
    "The database file was deleted or replaced while it was being opened. Nothing was changed. Try again."
)


Identity = tuple[int, int]
"""The device and inode numbers, which identify a file regardless of its path."""


@dataclass(frozen=True, slots=True, weakref_slot=True)
class LockedFiles:
    """The inodes of a SQLite database file and its `-shm` and `-wal` files, for detecting that one was replaced."""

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
"""The number of connections that this process has to each database.

In a forked child, the count permanently includes the parent's connections.
"""
_children: dict[Identity, Children] = {}
"""For each database, tracks the child processes that were forked since this process opened it."""
_probes: dict[Identity, int] = {}
"""For each `-shm` file, the file descriptor on which the probe lock was set."""
_reads: set[object] = set()
"""The library's read transactions and backups that are currently in progress."""
_restore_count = 0
_thread = threading.local()
call_after_fork(_reads.clear)


def lock_if_wal(driver: Any, info: dict[Any, Any]) -> None:
    """In WAL mode, lock a database's files, so that no other process deletes the write-ahead log.

    The locked files are recorded in the connection's `info` dict.
    """
    execute(driver, "PRAGMA schema_version")  # A connection detects a new journal mode only when it reads.
    if execute(driver, "PRAGMA journal_mode")[0] == "wal":
        info[FILES] = lock_files(path_of(driver))


def lock_until_dropped(path: str, info: dict[Any, Any]) -> None:
    """Lock a database's files for a connection that the application may never close, and record them in its `info`."""
    # They are unlocked at its garbage collection or at exit. Otherwise, SQLite would skip its last checkpoint.
    files = info[FILES] = lock_files(path)
    info[FINALIZER] = weakref.finalize(files, _unlock_dropped, replace(files), os.getpid())


def _unlock_dropped(files: LockedFiles, process_id: int) -> None:
    if process_id != os.getpid():
        return
    if is_open() and not _guard.locked():
        unlock_files(files)
    else:  # The garbage collector may have interrupted the very code that `unlock_files` would wait for.
        with suppress(RuntimeError):
            start_new_thread(unlock_files, (files,))


def take_files(info: dict[Any, Any]) -> LockedFiles | None:
    """Remove the files from the `info` of a connection that is closing. Return them if they are still locked."""
    finalizer = info.pop(FINALIZER, None)
    is_locked = finalizer is None or finalizer.detach() is not None
    files: LockedFiles | None = info.pop(FILES, None)
    return files if is_locked else None


def lock_files(path: str) -> LockedFiles:
    """Lock a database's files, to show other processes that they are in use.

    Call this after a connection's first read, with the path that SQLite reports for the database. Call `unlock_files`
    before closing the connection. Raises Busy on a timeout, and Unavailable if the files no longer exist.
    """
    until = time.monotonic() + PATIENCE_SECONDS
    while True:
        with no_fork(), _guard:
            try:
                files = _identify_files(path)
                if SUPPORTED:
                    _lock(files, fcntl.F_RDLCK)
                    _check_current_files_open(files)
            except BlockingIOError as error:  # Another process is closing the file as its last user.
                if time.monotonic() > until:
                    raise Busy from error
            else:
                if SUPPORTED and files.shm not in _probes:
                    _lock_probe(files.shm)
                if system.CAN_FORK and files.database not in _children:
                    _children[files.database] = Children()
                _connections[files.database] += 1
                return files
        time.sleep(0.001)


def unlock_files(files: LockedFiles) -> bool:
    """Unlock the database files if this process is closing its last connection to them.

    Returns False if the files had to stay locked because a forked child may still be using them.
    """
    with no_fork(), _guard:
        _connections[files.database] -= 1
        if _connections[files.database] > 0:
            return True
        del _connections[files.database]
        _probes.pop(files.shm, None)
        if system.CAN_FORK and _children.pop(files.database).close():
            return False
        if not SUPPORTED:
            return True
        with suppress(OSError):  # On failure the log is kept, and the next connection to the file reads it.
            # Restore SQLite's POSIX locks first, because SQLite assumes that it still holds them.
            _lock(files, fcntl.F_RDLCK, fcntl.F_SETLK)
            _lock(files, fcntl.F_UNLCK)
        return True


def is_used_by_others(files: LockedFiles) -> bool:
    """Return whether another process is known to use a database: it has a transaction open, or runs this library."""
    if (descriptor := _probes.get(files.shm)) is None:
        return False
    # SQLite locks the bytes below SHM_BYTES during a transaction, and the probes lie above. Asking for that byte itself
    # would find this process's own OFD lock.
    ranges = ((0, SHM_BYTES[0]), (sum(SHM_BYTES), 0))
    questions = (FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, start, length, 0) for start, length in ranges)
    return any(FLOCK.unpack(fcntl.fcntl(descriptor, fcntl.F_GETLK, each))[0] != fcntl.F_UNLCK for each in questions)


def has_no_writer(files: LockedFiles) -> bool:
    """Return whether SQLite's write lock is known to be free, in this process too."""
    with suppress(KeyError, OSError):  # The database has no probe, or its descriptor was closed.
        descriptor = _probes[files.shm]
        answer = fcntl.fcntl(descriptor, GET_LOCK, FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, *WRITER_BYTES, 0))
        return bool(FLOCK.unpack(answer)[0] == fcntl.F_UNLCK)
    return False


def has_lost_locks() -> bool:
    """Return whether SQLite has lost its file locks, which happens if other code in this process closes its files."""
    # The result stays True until `restore_locks` succeeds.
    try:
        return any(
            FLOCK.unpack(fcntl.fcntl(descriptor, GET_LOCK, _probe(fcntl.F_WRLCK)))[0] == fcntl.F_UNLCK
            for descriptor in list(_probes.values())
        )
    except OSError:  # The descriptor was the one that was closed.
        return True


def had_lost_locks() -> bool:
    """Return whether SQLite lost its file locks since this thread last called `restore_locks`.

    The result is True even if another thread has restored the locks in the meantime.
    """
    return has_lost_locks() or getattr(_thread, "restore_count", _restore_count) != _restore_count


def restore_locks() -> None:
    """Let SQLite regain its file locks if it has lost them. Call this before each read transaction.

    The locks are lost when other code in this process opens and closes one of the database's files.
    """
    global _restore_count
    if has_lost_locks():
        # Wait for other threads' transactions to end, because SQLite reacquires its own locks only when no transaction
        # is open. Then set the probe locks again.
        with alone(READERS_SECONDS):
            if has_lost_locks() and not _reads:
                _restore_count += 1
                for shm in list(_probes):
                    _lock_probe(shm)
    _thread.restore_count = _restore_count


def begin_read(reader: object) -> None:
    """Record that a read transaction has started. Call `restore_locks` first.

    A read is unreliable if SQLite loses its file locks meanwhile. Restoring the locks would hide that from the reader,
    so no thread restores them before `end_read`.
    """
    # The data that is read is consistent unless `has_lost_locks` returns True when the read ends.
    _reads.add(reader)


def end_read(reader: object) -> None:
    """Record that a read transaction has ended. Does nothing if `begin_read` was not called for it."""
    _reads.discard(reader)


def is_replaced(files: LockedFiles) -> bool:
    """Return whether the database file or its write-ahead log was deleted or replaced since it was opened."""
    try:
        return _identity(files.path) != files.database or _identity(files.log) != files.wal
    except OSError:
        return True


def remove_old_log(files: LockedFiles) -> None:
    """Delete the `-wal` and `-shm` files of a replaced database, so that SQLite does not apply them to the new file.

    Run a WAL checkpoint first. Otherwise, an old database that was merely renamed would lose its latest commits.
    """
    if not SUPPORTED:
        return
    with no_fork(), _guard, suppress(OSError):
        for descriptor in _open_files(files.wal)[files.wal][:1]:
            # Only one process at a time may do this, so that the new database's log is never deleted.
            fcntl.fcntl(descriptor, WAIT_FOR_LOCK, FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 1, 0))
            if _identity(files.log) == files.wal:
                Path(f"{files.path}-shm").unlink(missing_ok=True)
                Path(files.log).unlink()
            fcntl.fcntl(descriptor, SET_LOCK, FLOCK.pack(fcntl.F_UNLCK, os.SEEK_SET, 0, 1, 0))


def _identity(path: str) -> Identity:
    status = os.stat(path)  # noqa: PTH116 - runs before every transaction, and Path takes three times as long
    return status.st_dev, status.st_ino


def _identify_files(path: str) -> LockedFiles:
    try:
        return LockedFiles(path, _identity(path), _identity(f"{path}-shm"), _identity(f"{path}-wal"))
    except OSError as error:
        raise Unavailable(FILES_REPLACED) from error


def _probe(kind: int) -> bytes:
    return FLOCK.pack(kind, os.SEEK_SET, PROBE_START + os.getpid(), 1, 0)


def _lock_probe(shm: Identity) -> None:
    """Set an extra lock on the `-shm` file, to detect later whether SQLite has lost its file locks.

    POSIX drops all of a process's locks on a file together, so this lock disappears whenever SQLite's do.
    """
    # The file stays untracked if this process no longer has it open.
    _probes.pop(shm, None)
    for descriptor in _open_files(shm)[shm]:
        with suppress(OSError):  # The descriptor was closed in the meantime.
            fcntl.fcntl(descriptor, fcntl.F_SETLK, _probe(fcntl.F_RDLCK))
            _probes[shm] = descriptor
            return


def _open_files(*files: Identity) -> dict[Identity, list[int]]:
    """Return this process's open file descriptors for each of the given files."""
    # Most of them belong to SQLite. It is harmless to lock a descriptor that belongs to other code.
    descriptors: dict[Identity, list[int]] = {file: [] for file in files}
    for name in os.listdir(DESCRIPTORS):  # noqa: PTH208 - only names are needed
        with suppress(OSError, KeyError):  # The descriptor was closed in the meantime, or is for another file.
            status = os.fstat(int(name))
            descriptors[status.st_dev, status.st_ino].append(int(name))
    return descriptors


def _check_current_files_open(files: LockedFiles) -> None:
    """Raise Unavailable if the `-shm` or `-wal` file was replaced after SQLite opened it."""
    if os.access(files.log, os.W_OK):
        descriptors = _open_files(files.shm, files.wal)
        if not all(any(map(_is_open_to_write, file_descriptors)) for file_descriptors in descriptors.values()):
            raise Unavailable(FILES_REPLACED)


def _is_open_to_write(descriptor: int) -> bool:
    """Return whether a file descriptor is open for both reading and writing, as SQLite's own descriptors are."""
    try:
        return fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
    except OSError:  # The descriptor was closed in the meantime.
        return False


def _lock(files: LockedFiles, kind: int, command: int = SET_LOCK) -> None:
    """Lock or unlock the database and its `-shm` file, on every descriptor that this process has open for them.

    Raises BlockingIOError if another process holds a conflicting lock.
    """
    descriptors = _open_files(files.database, files.shm)
    for file, (start, length) in ((files.database, DATABASE_BYTES), (files.shm, SHM_BYTES)):
        for descriptor in descriptors[file]:
            try:
                fcntl.fcntl(descriptor, command, FLOCK.pack(kind, os.SEEK_SET, start, length, 0))
            except OSError as error:
                if error.errno != errno.EBADF:  # EBADF: the descriptor is closed or write-only, so not SQLite's.
                    raise
