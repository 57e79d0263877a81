"""Ends the programs that an interrupted attempt has started, and that would run on beside the next attempt."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def kill_programs(age_seconds_max: float) -> bool:
    """Kill the younger processes of this one's group, which also has those whose parent has ended.

    Return whether there were any. Without /proc, that cannot be told, so the answer is yes.
    """
    if not Path("/proc/self/stat").exists():
        return True
    programs = list(_started_since(time.clock_gettime(time.CLOCK_BOOTTIME) - age_seconds_max))
    for process_id in programs:
        with suppress(OSError):
            os.kill(process_id, signal.SIGKILL)
    return bool(programs)


def _started_since(boot_seconds: float) -> Iterator[int]:
    first_tick = boot_seconds * os.sysconf("SC_CLK_TCK") - 1
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            state, _parent, group, *others = file.read_bytes().rpartition(b")")[2].split()
            is_ours = int(group) == os.getpgrp() and int(file.parent.name) != os.getpid()
            if is_ours and state != b"Z" and int(others[16]) >= first_tick:
                yield int(file.parent.name)
