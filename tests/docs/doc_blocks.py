"""Finds and runs the code blocks of the documentation. `test_code_blocks.py` describes their conventions."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from shutil import which

from tests.plugins.commands import ROOT, STARTS_PROCESSES, forked_command

PATIENCE_SECONDS = 120.0
BLOCK = re.compile(r"^```(console|python)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"# (\w+\.py)\n")
INSTEAD = {
    "make": 'exec {make} --dry-run --directory="$ROOT" "$@" > /dev/null',
    "pip": '[ "$1" = install ]',
    "recovery": """case $1 in
        bench|torture) exec {short_command} "$@" --help > /dev/null;;
        {long_verbs}) exec {recovery} "$@";;
        *) exec {short_command} "$@";;
    esac""",
}
"""Programs that stand in for others, so that nothing is installed or measured."""


def run(language, text, folder, *, use_fork_server=False):
    """Run a block, and return its output. Its background processes are killed when it ends.

    With `use_fork_server`, short commands are forked from a running process, which saves Python's start-up time.
    """
    programs = folder / ".programs"
    programs.mkdir(exist_ok=True)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    recovery = which("recovery", path=path)
    words = {
        "make": which("make"),
        "recovery": recovery,
        "short_command": shlex.join(forked_command()) if use_fork_server else recovery,
        "long_verbs": "|".join(STARTS_PROCESSES),
    }
    for name, script in INSTEAD.items():
        (programs / name).write_text(f"#!/bin/sh\n{script.format_map(words)}\n")
        (programs / name).chmod(0o700)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RECOVERY_", "COLUMNS"))}
    environment |= {
        "HOME": str(folder),
        "PATH": f"{programs}:{path}",
        "PYTHONPATH": str(ROOT),
        "ROOT": str(ROOT),
    }
    command = [sys.executable, "-c", text] if language == "python" else ["bash", "-euc", text]
    with (folder / ".printed").open("w+") as printed:
        process = subprocess.Popen(
            command, cwd=folder, env=environment, stdout=printed, stderr=printed, stdin=subprocess.DEVNULL,
            start_new_session=True,
        )  # fmt: skip
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(PATIENCE_SECONDS)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        code = process.wait()
        printed.seek(0)
        output = printed.read()
    assert code == 0, f"{text}\n{output}"
    return output
