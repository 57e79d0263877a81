"""Run a program, and terminate every process that it leaves behind: `python supervisor.py FOLDER`.

The supervisor is a separate process, so the program stays supervised if its worker dies. It uses only the standard
library. The run's folder contains these files:

- `run.json`: the command and its options, written by the worker
- `input`, `output`, `errors`: the program's standard streams; if `errors` grows too long, only its end is kept
- `lock`: locked while the supervisor is alive
- `alive`: touched regularly by the worker; if no worker touches it for too long, the program is terminated
- `stop`: created by the worker to request that the program be terminated
- `mcp.json`: the settings for an agent's MCP tools, including the database password; deleted when the run ends
- `bin`: a folder that is prepended to the program's PATH, if it may use workflow commands such as `recovery call`
- `steps`: a folder with the request and reply files that `step_commands` describes
- `end.json`: written last, after all of the program's processes have exited and its output is synced to disk
- `check-*`: a nested run folder for each check of an agent's work
"""

from __future__ import annotations

import ctypes
import json
import os
import runpy
import select
import signal
import stat
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

if sys.platform != "win32":  # Windows uses only this module's constants.
    import fcntl
    import termios

POLL_SECONDS = 0.05
POLITE_SECONDS = 1.0
"""The grace period between SIGTERM and SIGKILL."""
FILTER_SECONDS = 3.0
"""How long a leftover process, such as the filter in `exec > >(tee log)`, may keep writing the program's output."""
OUTPUT_CUT = "recovery: A leftover process still had the output open, and was stopped. The output may be incomplete.\n"
OUTPUT_SECONDS = 10.0
"""How long to wait for the end of standard output, which an unrelated process may be keeping open."""
COPYING = threading.Lock()
"""Held while some output is neither in the pipe nor in its file."""
LOG_BYTES = 1024 * 1024
"""How many bytes of standard error to keep when the file is truncated. The file can grow to twice this size."""
SIGNALS = (signal.SIGTERM, signal.SIGINT)
SUBREAPER = 36
"""Linux's PR_SET_CHILD_SUBREAPER option, which makes this process adopt its orphaned descendants."""
MARK = "RECOVERY_RUN"
"""The environment variable that identifies the run to which a process belongs. Its value is the run's folder."""


def main(folder: Path) -> None:
    """Run the program that the folder's `run.json` describes, and write the outcome to `end.json`."""
    lock = (folder / "lock").open("w")
    fcntl.flock(lock, fcntl.LOCK_EX)
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(SUBREAPER, 1, 0, 0, 0)
    signals: list[int] = []
    for number in SIGNALS:  # Unlike SIG_IGN, a signal handler is not inherited by the program.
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
    if program is not None and why is None:  # A later attempt reuses a run only if it ended by itself.
        disk["sync"](folder / "output")
        if run.get("syncs_cwd"):
            with suppress(FileNotFoundError):
                disk["sync_file_systems"](Path(run["cwd"]), folder)
    disk["write_synced"](folder / "end.json", text)


def supervise(program: subprocess.Popen[bytes], folder: Path, run: dict[str, Any]) -> tuple[int, str | None]:
    """Watch the program until it exits or has to be stopped, then terminate any processes that it left behind.

    Return its exit code and why it was stopped, which is None if it exited by itself.
    """
    log = threading.Thread(target=copy_tail, args=[program.stderr, folder / "errors"], daemon=True)
    log.start()
    output = threading.Thread(target=copy_output, args=[program.stdout, folder, run], daemon=True)
    output.start()
    why = None
    size = None
    while program.poll() is None and (why := reason_to_end(folder, run)) is None:
        reap_orphans(program.pid)
        time.sleep(POLL_SECONDS)
    if why is None:
        size = wait_for_output(output, program, folder)
        if output.is_alive():
            with suppress(OSError), (folder / "errors").open("a") as errors:
                errors.write(OUTPUT_CUT)
    elif run.get("cancel_seconds"):
        program.terminate()
        with suppress(subprocess.TimeoutExpired):
            program.wait(run["cancel_seconds"])
    end_all(str(folder), program.pid, with_children=True)
    log.join(POLITE_SECONDS)
    output.join(OUTPUT_SECONDS)
    if size is not None and "output_error" not in run:
        os.truncate(folder / "output", size)
    return program.wait(), why or run.get("output_error")


def wait_for_output(copying: threading.Thread, program: subprocess.Popen[bytes], folder: Path) -> int | None:
    """After the program has exited, wait for any filter of its output.

    Return the size of its result, or None to keep all output. What follows the result comes from a background process.
    """
    if program.stdout is None:
        return None
    size = output_size(program.stdout, folder)
    copying.join(POLL_SECONDS)
    if not copying.is_alive():
        return None
    remaining = living(str(folder), program.pid, with_children=True)
    others = [process_id for process_id in remaining if not may_be_filter(process_id)]
    if others != remaining:  # A quick filter has passed the result on by now.
        size = size or output_size(program.stdout, folder)
    if not size:
        copying.join(FILTER_SECONDS)
        return None
    if others == remaining and copying.is_alive():  # Otherwise, a filter may have ended just now.
        return size
    # Terminating the other processes would make a pipeline in the background flush its output into the result.
    send_signal(others, signal.SIGSTOP)
    copying.join(FILTER_SECONDS)
    filtered_size = output_size(program.stdout, folder)
    send_signal(others, signal.SIGCONT)
    output = (folder / "output").read_bytes()
    next_line = output[size:].lstrip().partition(b"\n")[0]
    # A filter would continue a JSON document only with another one.
    return size if is_document(output[:size]) and not is_document(next_line) else filtered_size


def output_size(stream: IO[bytes], folder: Path) -> int:
    """Return how many bytes have been written to the program's output, including those that are still in its pipe."""
    with COPYING:
        unread = fcntl.ioctl(stream, termios.FIONREAD, bytes(4))
        return (folder / "output").stat().st_size + int.from_bytes(unread, sys.byteorder)


def is_document(text: bytes) -> bool:
    """Return whether a text is a complete JSON object or array."""
    with suppress(ValueError, RecursionError):
        return isinstance(json.loads(text), dict | list)
    return False


def send_signal(process_ids: list[int], number: int) -> None:
    """Send a signal to those of the processes that still exist."""
    for process_id in process_ids:
        with suppress(OSError):
            os.kill(process_id, number)


def may_be_filter(process_id: int) -> bool:
    """Return whether a leftover process, or one that has started it, reads from a pipe. Without `/proc`, any may."""
    descriptors = Path(f"/proc/{process_id}/fd")
    read: set[int] = set()
    written: set[int] = set()
    with suppress(OSError):
        for descriptor in descriptors.iterdir():
            if descriptor.is_fifo():
                (written if descriptor.lstat().st_mode & stat.S_IWUSR else read).add(descriptor.stat().st_ino)
        if read - written or (descriptors / "0").is_socket():  # Node.js pipes through sockets.
            return True
        parent = int(descriptors.with_name("stat").read_bytes().rpartition(b")")[2].split()[1])
        return parent > 1 and parent != os.getpid() and may_be_filter(parent)
    return True


def reap_orphans(program_id: int) -> None:
    """Reap the adopted processes that have exited, which would otherwise look alive to the program."""
    if sys.platform == "linux":
        with suppress(ChildProcessError):
            while (
                child := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            ) and child.si_pid != program_id:
                os.waitpid(child.si_pid, 0)


def copy_output(stream: IO[bytes] | None, folder: Path, run: dict[str, Any]) -> None:
    """Copy the program's standard output to its file, if it is a pipe. If that fails, record why in `run`."""
    while stream is not None and select.select([stream], [], []):
        with COPYING:
            if not (chunk := os.read(stream.fileno(), LOG_BYTES)):
                return
            try:
                with (folder / "output").open("ab") as output:
                    output.write(chunk)
            except OSError as error:
                run["output_error"] = f"its output could not be stored ({error.strerror})"


def copy_tail(stream: IO[bytes], file: Path) -> None:
    """Copy a stream to a file, discarding the oldest output whenever the file grows too large."""
    while chunk := os.read(stream.fileno(), LOG_BYTES):
        with suppress(OSError), file.open("a+b") as log:  # Even with a full disk, the program must not block.
            if log.tell() + len(chunk) > 2 * LOG_BYTES:
                log.seek(-LOG_BYTES, os.SEEK_END)
                chunk = log.read() + chunk
                log.truncate(0)
            log.write(chunk)


def wait_for_place(folder: Path, run: dict[str, Any]) -> str | None:
    """Wait for the lock that keeps two agents from working in the same folder, if this program needs it.

    Return None when the program may start. If the wait is called off, as when the worker dies, return the reason.
    """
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
            # Record in the lock file which run holds it.
            place.truncate(0)
            place.write(os.fsencode(folder))
            return None
    return why


def start(folder: Path, run: dict[str, Any]) -> subprocess.Popen[bytes]:
    """Start the program in a new process session, with its standard input connected to a file."""
    inherited = {name: value for name, value in os.environ.items() if name not in run.get("unset", ())}
    environment = {**inherited, "PWD": run["cwd"], **run["environment"], MARK: str(folder)}
    if (folder / "bin").exists() and os.pathsep not in str(folder):
        environment["PATH"] = os.pathsep.join([str(folder / "bin"), *os.get_exec_path(environment)])
    with (folder / "input").open("rb") as stdin, (folder / "output").open("wb") as out:
        return subprocess.Popen(
            run["command"],
            cwd=run["cwd"],
            env=environment,
            stdin=stdin,
            # A script that writes to /dev/stdout would truncate a file.
            stdout=subprocess.PIPE if run.get("pipes_output") else out,
            stderr=subprocess.PIPE,
            start_new_session=True,
            restore_signals=True,
        )


def reason_to_end(folder: Path, run: dict[str, Any]) -> str | None:
    """Return the reason why the program must be stopped, or None if it may continue."""
    if (folder / "stop").exists():
        return "it was stopped"
    if seconds_without_worker(folder, run) > run["silence_seconds"]:
        return "its worker has died, and no other has taken over"
    if (folder / "output").exists() and (folder / "output").stat().st_size > run["bytes_max"]:
        return f"it has written more than {run['bytes_max']} bytes to its standard output"
    return None


def seconds_without_worker(folder: Path, run: dict[str, Any]) -> float:
    """Return for how many seconds the worker has shown no sign of life.

    Time during which the computer slept or this process was frozen does not count.
    """
    seen_at = (folder / "alive").stat().st_mtime_ns
    now = time.monotonic()
    if seen_at != run.get("seen_at"):
        run["seen_at"] = seen_at
        run["silence"] = 0.0
    run["silence"] += min(now - run.get("looked_at", now), 1.0)
    run["looked_at"] = now
    return float(run["silence"])


def end_all(mark: str, group: int, *, with_children: bool) -> None:
    """Terminate a program and every process that it started, with SIGTERM first and SIGKILL after a grace period."""
    until = time.monotonic() + POLITE_SECONDS
    number: int = signal.SIGTERM
    # This covers the process group `group`, every process whose RECOVERY_RUN variable equals `mark`, and, with
    # `with_children`, all descendants of the calling process.
    while remaining := living(mark, group, with_children=with_children):
        # Kill a program that is waiting in a step immediately. A script that traps SIGTERM would otherwise continue
        # without the step's result.
        if time.monotonic() > until or any(Path(mark, "steps").glob("waiting-*")):
            number = signal.SIGKILL
            remaining = [-group, *remaining] if group > 0 else remaining
        send_signal(remaining, number)
        if number == signal.SIGTERM:
            number = 0  # This sends nothing. A second SIGTERM would interrupt the program's cleanup.
        with suppress(ChildProcessError):
            # Only the supervisor reaps children. In a worker, this would steal other tasks' exit codes.
            while with_children and os.waitpid(-1, os.WNOHANG)[0]:
                pass
        time.sleep(POLL_SECONDS)


def living(mark: str, group: int, *, with_children: bool) -> list[int]:
    """Return the ids of a program's live processes, with parents before their children."""
    # On macOS, which has no `/proc`, return only the process group, as a negative id.
    if not Path("/proc/self/stat").exists():
        try:
            os.killpg(group, 0)
        except OSError:
            return []
        return [-group] if group > 0 else []
    parents = {}
    members = set()
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                state, parent, process_group = (entry / "stat").read_bytes().rpartition(b")")[2].split()[:3]
                if state != b"Z":
                    parents[int(entry.name)] = int(parent)
                    if int(process_group) == group or f"{MARK}={mark}".encode() in (
                        entry / "environ"
                    ).read_bytes().split(b"\0"):
                        members.add(int(entry.name))
    own = os.getpid()
    members |= {process_id for process_id in parents if with_children and own in ancestors(process_id, parents)}
    # Signalling the processes in this order keeps a parent from reacting to its child's death.
    return sorted(members - {own}, key=lambda process_id: len(ancestors(process_id, parents)))


def ancestors(process_id: int, parents: dict[int, int]) -> set[int]:
    """Return the ids of a process's ancestors, given a mapping from each process id to its parent's id."""
    ancestor_ids = set()
    while (process_id := parents.get(process_id, 0)) and process_id not in ancestor_ids:
        ancestor_ids.add(process_id)
    return ancestor_ids


if __name__ == "__main__":
    main(Path(sys.argv[1]))
