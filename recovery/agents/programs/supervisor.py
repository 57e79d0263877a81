"""Start a program, and end every process that it leaves behind: `python supervisor.py FOLDER`.

It is a process of its own, so that somebody looks after the program when its worker dies. It uses only Python's
standard library. The folder has these files:

- `run.json`: what to do, written by the worker
- `input`, `output`, `errors`: the standard streams of the program; of a long `errors`, only the end is kept
- `lock`: locked for as long as this process lives
- `alive`: touched by the worker while it lives; if that stops, and no other worker takes over, the program ends
- `stop`: created by the worker if the program must end
- `mcp.json`: what the tools of an agent need, also the password of the database; removed at the end
- `bin`, `steps`: for a program that can take steps, the first folder of its PATH, and the files of `step_commands`
- `end.json`: written last, when no process of the program lives any more, and what it has written is on the disk
- `check-*`: the same kind of folder for each check of an agent's work
"""

from __future__ import annotations

import ctypes
import fcntl
import json
import os
import runpy
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

POLL_SECONDS = 0.05
POLITE_SECONDS = 1.0
"""How long processes may take to end after SIGTERM."""
LOG_BYTES = 1024 * 1024
"""At least this much of the end of standard error is kept, and at most twice as much."""
SIGNALS = (signal.SIGTERM, signal.SIGINT)
SUBREAPER = 36
"""PR_SET_CHILD_SUBREAPER of Linux: orphans below this process become its children."""
MARK = "RECOVERY_RUN"
"""The variable by which a process shows to which run it belongs."""


def main(folder: Path) -> None:
    """Run the program to its end."""
    lock = (folder / "lock").open("w")
    fcntl.flock(lock, fcntl.LOCK_EX)
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(SUBREAPER, 1, 0, 0, 0)
    signals: list[int] = []
    for number in SIGNALS:  # Unlike SIG_IGN, a handler is not passed on to the program.
        signal.signal(number, lambda received, _: signals.append(received))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
    run = json.loads((folder / "run.json").read_text())
    program = code = None
    cannot_start = False
    try:
        why = reason_to_end(folder, run) or wait_for_place(folder, run)
        program = None if why else start(folder, run)
    except OSError as error:
        why = error.strerror
        cannot_start = True
    if program is not None:
        code, why = supervise(program, folder, run)
    (folder / "mcp.json").unlink(missing_ok=True)
    was_signalled = bool(signals) or any(code in (-number, 128 + number) for number in SIGNALS)
    text = json.dumps({"code": code, "why": why, "cannot_start": cannot_start, "was_signalled": was_signalled})
    disk = runpy.run_path(str(Path(__file__).parents[2] / "storage" / "disk.py"))  # The package is slow to import.
    if program is not None and why is None:  # Only then does a later attempt take the run over.
        disk["sync"](folder / "output")
        if run.get("syncs_cwd"):
            with suppress(FileNotFoundError):
                disk["sync_file_systems"](Path(run["cwd"]), folder)
    disk["write_synced"](folder / "end.json", text)


def supervise(program: subprocess.Popen[bytes], folder: Path, run: dict[str, Any]) -> tuple[int, str | None]:
    """Wait until no process of the program lives. Return its exit code, and the reason if it was made to end."""
    log = threading.Thread(target=keep_end, args=[program.stderr, folder / "errors"], daemon=True)
    log.start()
    why = None
    while program.poll() is None and (why := reason_to_end(folder, run)) is None:
        time.sleep(POLL_SECONDS)
    if why is not None and run.get("cancel_seconds"):
        program.terminate()
        with suppress(subprocess.TimeoutExpired):
            program.wait(run["cancel_seconds"])
    end_all(str(folder), program.pid, with_children=True)
    log.join(POLITE_SECONDS)
    return program.wait(), why


def keep_end(stream: IO[bytes], file: Path) -> None:
    """Copy a stream to a file, and drop its beginning whenever the file has grown too long."""
    while chunk := os.read(stream.fileno(), LOG_BYTES):
        with suppress(OSError), file.open("a+b") as log:  # Even with a full disk, the program must not block.
            if log.tell() + len(chunk) > 2 * LOG_BYTES:
                log.seek(-LOG_BYTES, os.SEEK_END)
                chunk = log.read() + chunk
                log.truncate(0)
            log.write(chunk)


def wait_for_place(folder: Path, run: dict[str, Any]) -> str | None:
    """Lock the place where the program works, if any, and record this run there. Return why it must end before."""
    if run.get("place") is None:
        return None
    place = Path(run["place"]).open("ab", buffering=0)  # noqa: SIM115 - locked for as long as this process lives
    while (why := reason_to_end(folder, run)) is None:
        try:
            fcntl.flock(place, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            time.sleep(POLL_SECONDS)
        else:
            run["locked"] = place
            place.truncate(0)
            place.write(os.fsencode(folder))
            return None
    return why


def start(folder: Path, run: dict[str, Any]) -> subprocess.Popen[bytes]:
    """Start the program in a session of its own."""
    inherited = {name: value for name, value in os.environ.items() if name not in run.get("unset", ())}
    environment = {**inherited, **run["environment"], MARK: str(folder)}
    if (folder / "bin").exists() and os.pathsep not in str(folder):
        environment["PATH"] = os.pathsep.join([str(folder / "bin"), *os.get_exec_path(environment)])
    with (folder / "input").open("rb") as given, (folder / "output").open("wb") as out:
        return subprocess.Popen(
            run["command"],
            cwd=run["cwd"],
            env=environment,
            stdin=given,
            stdout=out,
            stderr=subprocess.PIPE,
            start_new_session=True,
            restore_signals=True,
        )


def reason_to_end(folder: Path, run: dict[str, Any]) -> str | None:
    """Say why the program must end, or return None."""
    if (folder / "stop").exists():
        return "it was stopped"
    if seconds_without_worker(folder, run) > run["silence_seconds"]:
        return "its worker has died, and no other has taken over"
    if (folder / "output").exists() and (folder / "output").stat().st_size > run["bytes_max"]:
        return f"it has written more than {run['bytes_max']} bytes to its standard output"
    return None


def seconds_without_worker(folder: Path, run: dict[str, Any]) -> float:
    """Return for how long no worker has been there. While this computer or this process sleeps, no time passes."""
    seen_at = (folder / "alive").stat().st_mtime_ns
    now = time.monotonic()
    if seen_at != run.get("seen_at"):
        run["seen_at"] = seen_at
        run["silence"] = 0.0
    run["silence"] += min(now - run.get("looked_at", now), 1.0)
    run["looked_at"] = now
    return float(run["silence"])


def end_all(mark: str, group: int, *, with_children: bool) -> None:
    """End every process that the program has left, at first politely.

    These are the processes in its group, those with its mark, and, from its supervisor, all below that. A program
    that waits in a step gets no warning: after a trapped SIGTERM, a script would run on without its answer.
    """
    until = time.monotonic() + POLITE_SECONDS
    number = signal.SIGTERM
    while left := living(mark, group, with_children=with_children):
        if time.monotonic() > until or any(Path(mark, "steps").glob("waiting-*")):
            number = signal.SIGKILL
            left = [-group, *left] if group > 0 else left
        for process_id in left:
            with suppress(OSError):
                os.kill(process_id, number)
        with suppress(ChildProcessError):
            # In a worker, this would take the exit codes of other tasks' processes.
            while with_children and os.waitpid(-1, os.WNOHANG)[0]:
                pass
        time.sleep(POLL_SECONDS)


def living(mark: str, group: int, *, with_children: bool) -> list[int]:
    """Return the processes of a run, each before its children, so that none sees a child die.

    On macOS, this is only the group.
    """
    if not Path("/proc/self/stat").exists():
        try:
            os.killpg(group, 0)
        except OSError:
            return []
        return [-group] if group > 0 else []
    parents = {}
    found = set()
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                state, parent, its_group = (entry / "stat").read_bytes().rpartition(b")")[2].split()[:3]
                if state != b"Z":
                    parents[int(entry.name)] = int(parent)
                    if int(its_group) == group or f"{MARK}={mark}".encode() in (entry / "environ").read_bytes().split(
                        b"\0"
                    ):
                        found.add(int(entry.name))
    own = os.getpid()
    found |= {process_id for process_id in parents if with_children and own in ancestors(process_id, parents)}
    return sorted(found - {own}, key=lambda process_id: len(ancestors(process_id, parents)))


def ancestors(process_id: int, parents: dict[int, int]) -> set[int]:
    """Return the processes above one."""
    above = set()
    while (process_id := parents.get(process_id, 0)) and process_id not in above:
        above.add(process_id)
    return above


if __name__ == "__main__":
    main(Path(sys.argv[1]))
