"""The workflow step commands for scripts: `recovery call`, `ask`, `wait-for`, `sleep` and `once`.

Each command passes its step to the worker, which executes it. The commands must start quickly, because a script repeats
them on every replay. This file therefore runs standalone, and imports only the standard library.

The commands communicate with the worker through files in the run's `steps` folder. If the worker dies, its successor
can read the same files:

- `N.request`: the request for step N
- `N.reply`: the output and exit code for the command of step N. A step that suspends the task gets no reply.
- `N.run`: created by the worker if a `once` step has no stored value, so that its command must be run
- `N.output`, `N.outcome`: the output and the exit code of the command that `once` ran
- `error`: the reason why the task must fail
- `waiting-PID`: exists while a command waits for the worker. A script that has to be stopped during that time gets
  SIGKILL, because it could trap SIGTERM and continue without the step's result.
"""

from __future__ import annotations

import argparse
import io
import json
import os
import signal
import sys
import time
from itertools import islice
from pathlib import Path
from typing import Any, Final, NoReturn

if sys.platform != "win32":  # Windows uses only this module's helpers.
    import fcntl

DESCRIPTIONS: Final = {
    "call": "Run a task, and print its result, or only its `answer` field. Exits with 65 if it does not succeed.",
    "ask": "Ask a person, wait, and print the answer. Exits with 65 if the question expires or is cancelled.",
    "wait-for": "Wait for an event, and print its payload. Exits with 65 if no event arrives in time.",
    "sleep": "Wait without occupying a worker.",
    "once": "Run a command, and store its output. A replay prints the stored output instead of running it again.",
}
EACH_BYTES_MAX: Final = 256 * 1024 * 1024
BATCH_MAX: Final = 10_000
JSON_DEPTH_MAX: Final = 32
"""A copy of the nesting limit in `recovery.model.validation`, which this file cannot import."""
REPLAYED: Final = (
    "This command is a step in a script run by `recovery work`. After each wait, the script runs again "
    "from the top, and completed steps print their stored results immediately."
)
OVERLAP: Final = (
    "Two steps ran at the same time. Take one at a time: not in the background, in one pipeline or inside `recovery "
    "once`. For parallel tasks, use `recovery call --each`."
)
POLL_SECONDS: Final = (0.002, 0.05)
COPY: Final = "trap '' TERM INT HUP; command -p cat"
COPY_SECONDS: Final = 5.0
"""How long to wait for the end of a command's output, which a daemon may be keeping open."""
NOT_STARTED: Final = 127


class Parser(argparse.ArgumentParser):
    """An argument parser that raises ValueError instead of exiting, so that a usage error can fail the task.

    If `recovery call` just exited with an error code, its script might think that the called task had failed.
    """

    def error(self, message: str) -> NoReturn:
        raise ValueError(message)


def make_parser(verb: str) -> Parser:
    """Return the argument parser for a step command, such as `call` or `ask`."""
    parser = Parser(f"recovery {verb}", None, DESCRIPTIONS[verb], REPLAYED, allow_abbrev=False, add_help=False)
    add = parser.add_argument
    if verb == "call":
        add("to", metavar="QUEUE", help="The queue for the task.")
        add("text", metavar="TEXT", nargs="?", help='The prompt. It becomes the payload {"prompt": TEXT}.')
        add("--payload", metavar="JSON", help="Send this JSON object instead of TEXT.")
        add("--each", metavar="FILE", help="Send one task per line of JSON, in parallel. Use - for standard input.")
        add("--title", metavar="TEXT", help="One line that names the task in lists.")
        add(
            "--max-attempts", metavar="NUMBER", type=int, help="The maximum number of attempts per task. By default, 3."
        )
        add("--priority", metavar="NUMBER", type=int, help="From 0 to 9. Higher priorities run first.")
        add("--delay", metavar="TIME", help="Delay the task by this long.")
    elif verb == "ask":
        add("to", metavar="PERSON", help="The person who may answer.")
        add("question", metavar="QUESTION", help="The text of the question.")
        add("choices", metavar="CHOICE", nargs="*", default=[], help="The possible answers. By default, any text.")
    elif verb == "wait-for":
        add(
            "events",
            metavar="EVENT",
            nargs="+",
            help="The event's name. With several, print the name and payload of the first event.",
        )
        add("--sender", metavar="NAME", required=True, help="Accept events only from this sender.")
    elif verb == "sleep":
        add("span", metavar="TIME", help="Seconds, or a duration such as 5m, 2h or 1d.")
    else:
        parser.usage = "recovery once [--name NAME] -- COMMAND [ARGUMENT ...]"
        add("command", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)
    add("--name", metavar="NAME", help="Identify the step by this name instead of its position in the script.")
    if verb in ("call", "ask", "wait-for"):
        add("--expires", metavar="TIME", help="Give up after this long, such as 30m or 2d.")
        add("--json", action="store_true", help="Print the task's id, state, result, reason and any comment as JSON.")
    return parser


def read_request(verb: str, arguments: list[str]) -> dict[str, Any]:
    """Parse the arguments of a command such as `recovery call` into a dictionary to send to the worker.

    Raises ValueError or OSError.
    """
    parser = make_parser(verb)
    parse = parser.parse_args if verb == "once" or "--" in arguments else parser.parse_intermixed_args
    request = vars(parse(arguments)) | {"verb": verb}
    if verb == "once":
        command = arguments[0 if request["name"] is None else 1 + (arguments[0] == "--name") :]
        request["command"] = command[command[:1] == ["--"] :]
        if not request["command"]:
            raise ValueError("name a command after --")
    if verb == "call":
        text, payload, file = (request.pop(name) for name in ("text", "payload", "each"))
        if [text, payload, file].count(None) != 2:
            raise ValueError("give one of TEXT, --payload and --each")
        request["is_each"] = file is not None
        if file is not None:
            request["payloads"] = [parse_payload(line, f"line {number} of --each") for number, line in read_lines(file)]
        else:
            request["payloads"] = [parse_payload(payload, "--payload") if text is None else {"prompt": text}]
    return request


def read_lines(file: str) -> list[tuple[int, bytes]]:
    """Return the numbered, non-blank lines of FILE in `recovery call --each FILE`. Raises ValueError or OSError."""
    with sys.stdin.buffer if file == "-" else Path(file).open("rb") as stream:
        content = stream.read(EACH_BYTES_MAX + 1)
    if len(content) > EACH_BYTES_MAX:
        raise ValueError(f"--each takes at most {EACH_BYTES_MAX} bytes")
    text = io.TextIOWrapper(io.BytesIO(content), json.detect_encoding(content))
    numbered = ((number, line.rstrip().encode()) for number, line in enumerate(text, 1) if not line.isspace())
    try:
        lines = list(islice(numbered, BATCH_MAX + 1))
    except UnicodeError:
        raise ValueError("the --each file is not UTF-8 text") from None
    if len(lines) > BATCH_MAX:
        raise ValueError(f"--each takes at most {BATCH_MAX} lines. Split them among several steps")
    return lines


def parse_payload(text: str | bytes, place: str) -> Any:
    """Parse a payload as JSON, and leave further validation to the worker. Raises ValueError for invalid JSON."""
    # `place` names the source of the text in the error messages.
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:
        raise ValueError(f"{place} must be a JSON object on one line (see column {error.colno})") from None
    except RecursionError:
        raise ValueError(f"{place} must have at most {JSON_DEPTH_MAX} levels") from None
    except ValueError:
        raise ValueError(f"{place} has a number with too many digits: the largest is about 1.8e308") from None


def write_json(file: Path, value: object) -> None:
    """Write a value to a JSON file atomically, so that readers never see a partial file."""
    part = file.with_name(f"{file.name}.{os.getpid()}.part")
    part.write_text(json.dumps(value))
    part.rename(file)


def write_and_wait(file: Path, value: object, *answers: Path) -> Path:
    """Write `value` to a file for the worker, then wait for one of the `answers` files to appear, and return it."""
    waiting = file.with_name(f"waiting-{os.getpid()}")
    waiting.touch()
    write_json(file, value)
    pause_seconds, longest = POLL_SECONDS
    # Without `answers`, this blocks until the process is killed.
    while (answer := next(filter(Path.exists, answers), None)) is None:
        time.sleep(pause_seconds := min(1.1 * pause_seconds, longest))
    waiting.unlink()
    return answer


def run_command(command: list[str], output: Path) -> int:
    """Run the command given to `recovery once`, save its standard output in a file, and return its exit code."""
    import subprocess  # Imported late, so that replayed steps start faster.

    # Use a pipe, because a write to /dev/stdout would truncate a file. A separate process copies from it, so that a
    # daemon that the command has started can keep writing.
    with output.open("wb") as stream:
        copier = subprocess.Popen(
            ["/bin/sh", "-c", COPY], stdin=subprocess.PIPE, stdout=stream, stderr=subprocess.DEVNULL
        )
    try:
        code = subprocess.call(command, stdout=copier.stdin)
    except OSError as error:
        sys.stderr.write(f"{command[0]}: {error.strerror}\n")
        code = NOT_STARTED
    try:
        copier.communicate(timeout=COPY_SECONDS)
    except subprocess.TimeoutExpired:
        return code
    return code or copier.returncode


def take_step(steps: Path, request: dict[str, Any]) -> dict[str, Any]:
    """Ask the worker to execute a workflow step, and return its response."""
    with (steps / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            write_and_wait(steps / "error", OVERLAP)
        file = (steps / str(len(list(steps.glob("*.request"))))).with_suffix
        if write_and_wait(file(".request"), request, file(".reply"), file(".run")) == file(".run"):
            write_and_wait(file(".outcome"), run_command(request["command"], file(".output")), file(".reply"))
        reply: dict[str, Any] = json.loads(file(".reply").read_text())
    return reply


def main(verb: str, arguments: list[str]) -> int:
    """Run a step command, such as `recovery call` or `recovery ask`, and return its exit code."""
    steps = Path(os.environ.get("RECOVERY_RUN") or os.devnull, "steps")
    if arguments[:1] in (["-h"], ["--help"]):
        make_parser(verb).print_help()
        return 0
    if not steps.is_dir():
        sys.stderr.write(
            f"Error: `recovery {verb}` works only in a program that a worker runs: recovery work --as NAME -- ./script"
            "\nA coding agent uses its tools call_tasks and ask_person instead.\n"
        )
        return 2
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):  # Unlike SIG_IGN, a handler is not inherited.
        signal.signal(number, lambda *_: None)
    try:
        try:
            reply = take_step(steps, read_request(verb, arguments))
        except (ValueError, OSError) as error:
            write_and_wait(steps / "error", f"recovery {verb}: {error}. See: recovery {verb} --help")
    except OSError:  # The error cannot be reported, as on a full disk, but the script must still stop.
        os.killpg(0, signal.SIGKILL)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    sys.stdout.buffer.write(reply["output"].encode())
    sys.stderr.write(reply["errors"])
    return int(reply["code"])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2:]))
