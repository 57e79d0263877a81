"""The faults: their timetable, the log of those that happened, and how the less obvious ones are caused."""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, dataclass, field
from multiprocessing.context import ForkProcess
from pathlib import Path
from typing import Any

import sqlalchemy as sa

from recovery import Misconfigured, RecoveryError

from ..harness.databases import Tables

PER_SECOND = {"kill": 1.0, "stop": 1.0, "status": 0.1, "tenant": 0.3, "terminate": 0.2, "crash": 0.05, "full": 0.2}
FULL_SECONDS = 1.0
STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}
CLONE_NEWNS = 0x20000


@dataclass(frozen=True)
class Fault:
    """What is to happen when, and a number from 0 to 1 that says to whom."""

    at: float
    kind: str
    target: float


def timetable(seed: int, seconds: float, kinds: Iterable[str]) -> list[Fault]:
    """The faults of one run, at least one of each kind. The same seed plans the same ones."""
    faults = []
    for kind in kinds:
        chance = random.Random(f"{seed}:{kind}")
        count = max(1, round(seconds * PER_SECOND[kind]))
        faults += [Fault(seconds * chance.uniform(0.1, 0.95), kind, chance.random()) for _ in range(count)]
    return sorted(faults, key=lambda fault: fault.at)


@dataclass(frozen=True)
class Event:
    """A fault that happened. `life` is the process that it hit."""

    kind: str
    life: str = ""
    detail: str = ""
    at: float = field(default_factory=time.time)


@dataclass(frozen=True)
class FaultLog:
    """A file to which every process adds the faults that it causes."""

    file: Path

    def add(self, kind: str, life: str = "", detail: str = "") -> None:
        with self.file.open("a") as log:
            log.write(json.dumps(asdict(Event(kind, life, detail))) + "\n")

    def read(self) -> list[Event]:
        self.file.touch()
        return [Event(**json.loads(line)) for line in self.file.read_text().splitlines()]


def fork(work: Callable[[], object]) -> ForkProcess:
    """Start a process in a group of its own: Ctrl-C does not reach it, and its children get its signals."""

    def run() -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        os.setpgid(0, 0)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        work()

    process = ForkProcess(target=run)
    # Python ignores an exception in the callbacks of a fork, so a stop signal has to wait until they have run.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        process.start()
        assert process.pid
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.setpgid(process.pid, 0)  # Here too, in case a signal is sent before the child runs.
        if signal.sigpending() & STOP_SIGNALS:
            process.kill()  # The caller will never get this process.
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return process


def exit_at_a_commit(log: FaultLog, name: str, chance: random.Random, first: sa.Connection) -> None:
    """End this process just before or just after a later commit of the engine whose `first` connection this is."""
    commit, numbers = first.dialect.do_commit, itertools.count()
    last, moment = chance.randrange(5, 100), chance.choice(("before", "after"))

    def do_commit(connection: Any) -> None:
        is_last = next(numbers) == last
        if not (is_last and moment == "before"):
            commit(connection)
        if is_last:
            log.add("exit", name, moment)
            os._exit(0)

    vars(first.dialect)["do_commit"] = do_commit


def shift_clock(log: FaultLog, name: str, chance: random.Random) -> None:
    """Set Python's clock in this process an hour forward or back."""
    true_time, seconds = time.time, chance.choice((-3600, 3600))
    vars(time)["time"] = lambda: true_time() + seconds
    log.add("jump", name)


def terminate_sessions(tables: Tables) -> None:
    """Let PostgreSQL end about half of the torture's own sessions, listening ones too."""
    query = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = :name AND random() < 0.5"
    with contextlib.suppress(sa.exc.DBAPIError, RecoveryError), tables.begin() as connection:  # It may be down.
        connection.execute(sa.text(query), {"name": tables.prefix})


@contextlib.contextmanager
def small_disk(megabytes: int) -> Iterator[Path]:
    """A file system in memory that only this process and its children see. Raises Misconfigured."""
    if sys.platform != "linux" or ctypes.CDLL(None).unshare(CLONE_NEWNS):
        raise Misconfigured("--full-disk mounts a small file system. Run it on Linux, as root with the right to mount.")
    with tempfile.TemporaryDirectory(prefix="recovery-disk-") as folder:
        for arguments in (("--make-rprivate", "/"), ("-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", folder)):
            mount = subprocess.run(["mount", *arguments], capture_output=True, text=True, check=False)
            if mount.returncode:
                raise Misconfigured(f"--full-disk could not mount a file system: {mount.stderr.strip()}")
        try:
            yield Path(folder)
        finally:
            subprocess.run(["umount", "--lazy", folder], check=False)


def fill(disk: Path) -> None:
    """Take all free space of a small disk for a while."""
    with tempfile.TemporaryFile(dir=disk, buffering=0) as file:
        with contextlib.suppress(OSError):
            while file.write(bytes(1024 * 1024)):
                pass
        time.sleep(FULL_SECONDS)
