"""Replace a fork on Windows by running the parent's command a second time.

The child repeats what its parent did, up to the point where the parent started it. On the way, both ask for the same
blocks of shared memory in the same order, and so each block can be named by its position.

Each child lives in a job object that only the parent holds open. When the parent closes it, or dies, Windows kills the
child and all of its subprocesses.
"""

from __future__ import annotations

import sys

assert sys.platform == "win32"  # Type checkers skip the rest on other systems.

import ctypes
import itertools
import mmap
import os
import pickle
import secrets
import signal
import subprocess
import threading
import time
from ctypes import wintypes
from pathlib import Path
from typing import Any, Final

VARIABLE: Final = "RECOVERY_SPAWNED"
"""The environment variable that gives a child the name of its family, its own number, and the size of its order."""
KILLED: Final = 128 + 9
POLL_SECONDS: Final = 0.05
EXTENDED_LIMITS: Final = 9
KILL_ON_CLOSE: Final = 0x2000
ASSIGN_PROCESS: Final = 0x0001
QUERY: Final = 0x0004
ACCOUNTING: Final = 1

_birth = os.environ.pop(VARIABLE, "").split()
_family = _birth[0] if _birth else f"recovery-{secrets.token_hex(16)}-{os.getpid()}"
_environment = dict(os.environ)  # As it was before the command hid its secrets from handlers.
_block_numbers = itertools.count()
_child_numbers = itertools.count()

_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel.CreateJobObjectW.restype = wintypes.HANDLE
_kernel.OpenJobObjectW.restype = wintypes.HANDLE
_kernel.GetCurrentProcess.restype = wintypes.HANDLE


class _BasicLimits(ctypes.Structure):
    """JOBOBJECT_BASIC_LIMIT_INFORMATION."""

    _fields_ = (
        ("time_limits", ctypes.c_int64 * 2),
        ("flags", wintypes.DWORD),
        ("working_set_sizes", ctypes.c_size_t * 2),
        ("active_processes", wintypes.DWORD),
        ("affinity", ctypes.c_size_t),
        ("classes", wintypes.DWORD * 2),
    )


class _Limits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION."""

    _fields_ = (("basic", _BasicLimits), ("io_counters", ctypes.c_uint64 * 6), ("memory", ctypes.c_size_t * 4))


class _Accounting(ctypes.Structure):
    """JOBOBJECT_BASIC_ACCOUNTING_INFORMATION."""

    _fields_ = (
        ("times", ctypes.c_int64 * 4),
        ("totals", wintypes.DWORD * 2),
        ("active_processes", wintypes.DWORD),
        ("terminated_processes", wintypes.DWORD),
    )


def may_have_subprocesses() -> bool:
    """Return False if this child is alone in its job."""
    job = wintypes.HANDLE(_kernel.OpenJobObjectW(QUERY, False, f"{_family}-job-{_birth[1]}"))
    counts = _Accounting()
    _kernel.QueryInformationJobObject(job, ACCOUNTING, ctypes.byref(counts), ctypes.sizeof(counts), None)
    _kernel.CloseHandle(job)
    return bool(counts.active_processes != 1)


def is_spawned() -> bool:
    """Return whether this process was started as a `Child`."""
    return bool(_birth)


def supervisor_id() -> int:
    """Return the id of the process that has started this child, or else of this process."""
    return int(_family.rpartition("-")[2])


def shared_memory(size_bytes: int) -> mmap.mmap:
    """Return the next block of the memory that a supervisor shares with its children."""
    return mmap.mmap(-1, size_bytes, f"{_family}-block-{next(_block_numbers)}")


class Child:
    """A process that runs this command again, and gets `order` from `take_order`."""

    def __init__(self, order: object) -> None:
        number = next(_child_numbers)
        data = b"\0" + pickle.dumps(order)  # The first byte becomes 1 when the child should stop.
        self._mailbox = mmap.mmap(-1, len(data), f"{_family}-mailbox-{number}")
        self._mailbox.write(data)
        self._job = wintypes.HANDLE(_checked(_kernel.CreateJobObjectW(None, f"{_family}-job-{number}")))
        limits = _Limits(_BasicLimits(flags=KILL_ON_CLOSE))
        _checked(
            _kernel.SetInformationJobObject(self._job, EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits))
        )
        # Without -P, a folder named recovery in the current one could hide the installed package.
        flags = [] if Path(__file__).parents[2] == Path.cwd() else ["-P"]
        flags += ["-Xutf8"] * sys.flags.utf8_mode
        self.process = subprocess.Popen(
            [sys.executable, *flags, "-m", "recovery", *sys.argv[1:]],
            env=_environment | {VARIABLE: f"{_family} {number} {len(data)}"},
            stdin=subprocess.DEVNULL,
            creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,  # Ctrl-C then reaches only the parent.
        )

    def stop(self) -> None:
        """Make the child raise SIGTERM in itself."""
        self._mailbox[0] = 1

    def kill(self) -> None:
        """Kill the child and its subprocesses."""
        _kernel.TerminateJobObject(self._job, KILLED)
        if self.process.poll() is None:  # It may not have joined its job yet.
            try:
                os.kill(self.process.pid, KILLED)
            except OSError:  # It is exiting already.
                return

    def close(self) -> None:
        """Kill what is left of the child's subprocesses."""
        _kernel.CloseHandle(self._job)
        self._mailbox.close()


def take_order() -> Any:
    """In a child, tie this process to its parent, and return the order that it was given."""
    _, number, size = _birth
    # The child joins the job itself, because in a virtual environment, the parent has started only a launcher.
    job = wintypes.HANDLE(_kernel.OpenJobObjectW(ASSIGN_PROCESS, False, f"{_family}-job-{number}"))
    if not job.value:  # The parent has died.
        os._exit(KILLED)
    mailbox = mmap.mmap(-1, int(size), f"{_family}-mailbox-{number}")
    _checked(_kernel.AssignProcessToJobObject(job, wintypes.HANDLE(_kernel.GetCurrentProcess())))
    _kernel.CloseHandle(job)

    def watch() -> None:
        while not mailbox[0]:
            time.sleep(POLL_SECONDS)
        if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
            os.kill(os.getpid(), 128 + signal.SIGTERM)
        signal.raise_signal(signal.SIGTERM)

    threading.Thread(target=watch, name="recovery-parent", daemon=True).start()
    return pickle.loads(mailbox[1:])


def _checked(result: int | None) -> int:
    if not result:
        raise ctypes.WinError(ctypes.get_last_error())
    return result
