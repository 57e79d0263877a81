"""Processes that a test forks."""

from __future__ import annotations

import os
import signal
import time
import traceback
import warnings
from collections.abc import Callable

import psutil

PATIENCE_SECONDS = 60.0


def fork(work: Callable[[], object]) -> int:
    """Do some work in a child of this process, and return its process id."""
    with warnings.catch_warnings():
        # From Python 3.12 on, it warns if there are other threads. The tests want to know what happens then.
        warnings.simplefilter("ignore", DeprecationWarning)
        child = os.fork()
    if child != 0:
        return child
    status = 1
    try:
        work()
        status = 0
    except BaseException:  # noqa: BLE001 - nothing may return into the copy of pytest
        traceback.print_exc()
    finally:
        os._exit(status)


def exit_code(child: int) -> int:
    """Wait for a child: 0, 1 after an error, or minus the number of a signal. A child that hangs is killed."""
    end = time.monotonic() + PATIENCE_SECONDS
    while (ended := os.waitpid(child, os.WNOHANG))[0] == 0:
        if time.monotonic() > end:
            os.kill(child, signal.SIGKILL)
            end = float("inf")
        time.sleep(0.002)
    return os.waitstatus_to_exitcode(ended[1])


def is_alive(process_id: int) -> bool:
    """Whether a process runs. One that has ended, but was not waited for, does not."""
    try:
        return psutil.Process(process_id).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
