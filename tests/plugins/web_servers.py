"""Runs a real web server for the length of a `with` block."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys

from tests.plugins.commands import wait_for
from tests.plugins.ports import free_port


@contextlib.contextmanager
def serving(folder, command, **variables):
    """Start a server, and yield its address. In the command, `{address}` stands for that."""
    log, port = folder / "server.log", free_port()
    with log.open("w") as output:
        server = subprocess.Popen(
            [word.format(address=f"127.0.0.1:{port}") for word in command],
            cwd=folder,
            env=os.environ | variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        wait_for(listens)
        yield f"127.0.0.1:{port}"
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()
        sys.stdout.write(log.read_text()[-5000:])  # Shown if the test fails.
    assert not re.search("Traceback|Warning: |DAMN|TIMEOUT", log.read_text())
