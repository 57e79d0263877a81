"""Run jobs in processes of their own, start them again when they die, and end them with this one.

Each process leads a group, which has what it starts in turn. It gets no input, and no signal from the terminal: this
process passes on the first one, and kills the groups at the second. If this process dies, however it dies, the others
notice at once that the pipe from it has ended, and kill themselves.
"""

from __future__ import annotations

import atexit
import fcntl
import mmap
import os
import select
import signal
import struct
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NoReturn

from recovery.errors import Misconfigured, RecoveryError
from recovery.worker.loop import SIGNALS, logger, stop_signals

POLL_SECONDS: Final = 0.2
LOOK_SECONDS: Final = POLL_SECONDS
"""Its name in earlier releases."""
RESTART_SECONDS: Final = 1.0
AFTER_DEATH_SECONDS: Final = 20.0
"""How long it may take during a stop to end the attempts of a process, which can need an import of the application."""
KILL_SECONDS: Final = 4.0
"""How long the processes may take to end after their grace."""
LAST_SECONDS: Final = 2.0
"""How long it may take to give tasks back after a second signal."""
UNUSABLE: Final = 78
"""The exit code for a database or an option that cannot be used: to start again would not help."""
REPLACE: Final = 75
"""The exit code of a process that wants a new one to take over."""
NOTE_BYTES: Final = 4_096
LENGTH: Final = struct.Struct("=I")


class Note:
    """Bytes that a process leaves behind, whatever ends it."""

    def __init__(self, size_bytes: int = NOTE_BYTES) -> None:
        self._size_bytes = size_bytes
        self.memory = mmap.mmap(-1, size_bytes + LENGTH.size)  # Shared with the processes that are forked.

    def set_length(self, length: int) -> None:
        """Say how much of `memory` is in use."""
        self.memory[self._size_bytes :] = LENGTH.pack(length)

    def write(self, data: bytes) -> None:
        """Replace what is noted."""
        self.take()
        self.memory[: len(data)] = data
        self.set_length(len(data))

    def read(self) -> bytes:
        """Return what was noted last."""
        (length,) = LENGTH.unpack_from(self.memory, self._size_bytes)
        return self.memory[:length]

    def take(self) -> bytes:
        """Return what was noted last, and forget it."""
        data = self.read()
        self.set_length(0)
        self.memory[: len(data)] = bytes(len(data))
        return data


def write_lines(descriptor: int, lines: Iterable[bytes]) -> None:
    """Write lines in few pieces, each so short that a pipe does not mix it with those of other processes."""
    pieces = [bytearray()]
    for line in lines:
        if len(pieces[-1]) + len(line) > select.PIPE_BUF:
            pieces.append(bytearray())
        pieces[-1] += line
    for piece in pieces:
        while piece:
            del piece[: os.write(descriptor, piece)]


@dataclass(eq=False)
class Job:
    """What one process does: it calls `run(note)`, which returns the exit code.

    It is started again if it is killed or fails, and every `every_seconds`, if that is set. `after_death(note, signal)`
    runs in a process too, if something was noted when the process died. `signal` is empty if this program has killed
    it.
    """

    run: Callable[[Note], int]
    after_death: Callable[[bytes, str], int] | None = None
    every_seconds: float | None = None
    restarts: bool = False
    """Whether it is started again however it ends, but for what is unusable."""
    note: Note = field(default_factory=Note)
    start_at: float = 0.0
    is_over: bool = False


class Processes:
    """Runs jobs until all are over, or a signal comes."""

    _is_nested = False
    """Whether this process is itself a job, whose parent speaks to the terminal."""

    def __init__(self, jobs: list[Job], *, grace_seconds: float, once: bool = False) -> None:
        self._jobs = jobs
        self._grace_seconds = grace_seconds
        self._once = once
        self._running: dict[int, Job | None] = {}
        """The jobs by process id. None is what runs after a death."""
        self._code = 0
        self._refusal = ""
        self._signal = 0
        self._signalled_at = self._last_death_at = 0.0
        self._must_end_at = float("inf")
        self._is_alive = os.pipe()
        self._stop_signals = stop_signals()

    def run(self) -> int:
        """Return the highest exit code, or 130 after Ctrl-C. Raises Misconfigured if a job cannot be done at all."""
        previous = {number: signal.signal(number, self._on_signal) for number in self._stop_signals}
        previous[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If ignored, exit codes are lost.
        try:
            while self._go_on():
                self._reap()
                self._pause()
        finally:
            self._signal_all(signal.SIGKILL)
            for number, handler in previous.items():
                signal.signal(number, handler)
        if self._refusal:
            raise Misconfigured(self._refusal)
        return 128 + signal.SIGINT if self._signal == signal.SIGINT else self._code

    def _pause(self) -> None:
        time.sleep(POLL_SECONDS)

    def _go_on(self) -> bool:
        """Start what is to be started. Return False when nothing is left to do."""
        now = time.monotonic()
        if now > self._must_end_at:
            return False
        if self._signal or self._refusal:
            kill_at = self._signalled_at + self._grace_seconds + KILL_SECONDS
            for process_id, job in self._running.items():
                if now > (kill_at if job is not None else max(kill_at, self._last_death_at + AFTER_DEATH_SECONDS)):
                    with suppress(OSError):
                        os.killpg(process_id, signal.SIGKILL)
            return bool(self._running)
        for job in self._jobs:
            if not job.is_over and now >= job.start_at and job not in self._running.values():
                self._start(job, lambda job=job: job.run(job.note))  # type: ignore[misc]
        is_open = any(not job.is_over for job in self._jobs if job.every_seconds is None)
        return is_open or None in self._running.values()

    def _start(self, job: Job | None, work: Callable[[], int]) -> None:
        sys.stdout.flush()
        sys.stderr.flush()
        before = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        if job is None or not self._signal:
            process_id = os.fork()
            if process_id == 0:
                self._be_child(work, job.note if job else Note())
            self._running[process_id] = job
        signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def _be_child(self, work: Callable[[], int], note: Note) -> NoReturn:
        """Work, and end the process whatever happens."""
        code = 1
        Processes._is_nested = True
        try:
            os.setsid()  # Without a terminal: a program that asks there would stop the whole group.
            for number in self._stop_signals:
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
            os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            read_end, write_end = self._is_alive
            os.close(write_end)
            _kill_group_at_end(read_end)
            threading.Thread(target=_die_with_parent, args=(read_end,), daemon=True).start()
            code = work()
        except RecoveryError as error:
            note.write(str(error).encode(errors="backslashreplace")[:NOTE_BYTES])
            code = UNUSABLE
        except BaseException:  # noqa: BLE001 - the process ends here
            traceback.print_exc()
        finally:
            with suppress(Exception):
                atexit._run_exitfuncs()  # `os._exit` leaves them out.
                sys.stdout.flush()
                sys.stderr.flush()
            os._exit(code)

    def _reap(self) -> None:
        """Look which processes have ended, and decide what follows."""
        while self._running:
            process_id, status = os.waitpid(-1, os.WNOHANG)
            if process_id == 0:
                return
            if process_id not in self._running:
                continue
            job = self._running.pop(process_id)
            code = os.waitstatus_to_exitcode(status)
            with suppress(OSError):  # What it has started, and left behind.
                os.killpg(process_id, signal.SIGKILL)
            if job is not None:
                self._after(job, code)

    def _after(self, job: Job, code: int) -> None:
        note = job.note.take()
        if code == UNUSABLE:  # The same is true of the other jobs, and one sentence is enough.
            self._refusal = self._refusal or note.decode(errors="replace") or "A worker process could not run."
            self._stop()
        elif note and job.after_death is not None:
            after_death = job.after_death
            name = signal.Signals(-code).name if code < 0 else f"exit code {code}"
            if (self._signal or self._refusal) and {-code, code - 128} & {signal.SIGKILL, *SIGNALS}:
                name = ""
            self._start(None, lambda: after_death(note, name))
            self._last_death_at = time.monotonic()
        if job.every_seconds is not None:
            job.start_at = time.monotonic() + job.every_seconds
        elif code == UNUSABLE or (code in (0, 1) and not note and not job.restarts) or self._once:
            job.is_over = True
            self._code = max(self._code, int(code not in (0, REPLACE)))
        else:
            job.start_at = time.monotonic() + (0 if code == REPLACE and not note else RESTART_SECONDS)
        if code < 0 and not (job.is_over or self._signal or self._refusal):
            self._report_kill(-code)

    def _report_kill(self, number: int) -> None:
        """Say that a process was killed, as by lack of memory. If it was idle, no task's error shows that."""
        logger.warning("A process was killed by signal %d, and will be replaced.", number)

    def _on_signal(self, number: int, _frame: object) -> None:
        if not self._signal:
            self._signal = number
            self._stop()
            if number != signal.SIGHUP and sys.stderr.isatty() and self._grace_seconds and not self._is_nested:
                text = f"\nWaiting up to {self._grace_seconds:g} s for running tasks. Press Ctrl-C again to stop now."
                print(text, file=sys.stderr, flush=True)  # noqa: T201 - for whoever has pressed it
        # A terminal and `make` both send the first one. A third would kill what gives the tasks back.
        elif time.monotonic() - self._signalled_at > 1 and self._must_end_at == float("inf"):
            self._must_end_at = time.monotonic() + LAST_SECONDS
            self._end_now()

    def _end_now(self) -> None:
        self._signal_all(signal.SIGKILL)

    def _stop(self) -> None:
        self._signalled_at = time.monotonic()
        self._signal_all(signal.SIGTERM)

    def _signal_all(self, number: int) -> None:
        for process_id in list(self._running):
            if number != signal.SIGKILL and self._running[process_id] is None:
                continue  # It ends by itself.
            with suppress(OSError):
                (os.killpg if number == signal.SIGKILL else os.kill)(process_id, number)


def _kill_group_at_end(read_end: int) -> None:
    """Let Linux kill this group when the pipe ends: no thread can, while a handler does not let others run."""
    if sys.platform == "linux":
        end = os.open(f"/proc/self/fd/{read_end}", os.O_RDONLY | os.O_NONBLOCK)  # A lock of its own for each process.
        fcntl.fcntl(end, fcntl.F_SETOWN, -os.getpgrp())
        fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)


def _die_with_parent(read_end: int) -> None:
    """Wait until the parent's end of the pipe is closed. Nobody writes to it."""
    os.read(read_end, 1)
    os.killpg(0, signal.SIGKILL)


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
