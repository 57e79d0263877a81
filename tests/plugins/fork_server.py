"""Runs `python -m recovery` in a fork of a process that has done the imports, which are most of a short command.

`python fork_server.py SOCKET ARGUMENT…` stands in for the command. It hands its arguments, folder, environment and
standard streams to the server, and ends as the fork does. If it is killed, so is the fork. No other signal is passed
on: send those to the fork itself, whose process id is written to the descriptor in PID_VARIABLE.
"""

import json
import os
import signal
import socket
import sys

PID_VARIABLE = "FORK_SERVER_PID_FD"
JITTER_VARIABLE = "RECOVERY_TEST_JITTER"
"""With `--jitter`, the seed of the command's delays. The processes of a worker inherit those."""


def stand_in(path, arguments):
    """Let the server run a command, and end with its exit code or by its signal."""
    pid_descriptor = os.environ.pop(PID_VARIABLE, None)
    with socket.socket(socket.AF_UNIX) as server, server.makefile("rwb") as lines:
        server.connect(path)
        socket.send_fds(server, [b"."], [0, 1, 2])
        lines.write(json.dumps([arguments, os.getcwd(), dict(os.environ)]).encode() + b"\n")  # noqa: PTH109 - quicker
        lines.flush()
        pid = lines.readline()
        if pid_descriptor:
            os.write(int(pid_descriptor), pid)
        code = int(lines.readline())
    if code < 0:
        if -code != signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    sys.exit(code)


def serve(listener, modules):
    """Fork for each connection until the input ends. The fork ends as any Python program does."""
    import runpy

    import_commands(modules)
    with accept_in_fork(listener) as client, client.makefile("rb") as lines:
        streams = socket.recv_fds(client, 1, 3)[1]
        arguments, folder, environment = json.loads(lines.readline())
        if command := os.fork():
            report_end(command, client)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    if seed := environment.get(JITTER_VARIABLE):
        from tests.plugins.delays import delay_handovers

        delay_handovers(seed)
    sys.path.insert(0, folder)
    sys.argv[1:] = arguments
    show_as([sys.executable, "-m", "recovery", *arguments])
    runpy.run_module("recovery", run_name="__main__", alter_sys=True)


def show_as(words):
    """Overwrite the command line that `ps` shows. The server was started with a long argument to make room."""
    import ctypes
    from pathlib import Path

    start, end = map(int, Path("/proc/self/stat").read_text().rpartition(")")[2].split()[45:47])
    ctypes.memmove(start, os.fsencode("\0".join(words))[: end - start - 1].ljust(end - start, b"\0"), end - start)


def import_commands(modules):
    """Import what `work` and `deliver` need on both databases, and these modules."""
    import contextlib
    import gc
    import importlib
    import io

    import psycopg  # noqa: F401
    import sqlalchemy.dialects.sqlite  # noqa: F401

    from recovery.cli.app import app

    for name in ("work", "deliver"):
        with contextlib.redirect_stdout(io.StringIO()), contextlib.suppress(SystemExit):
            app([name, "--help"])
    for module in ("ctypes", *modules):
        importlib.import_module(module)
    gc.freeze()  # A collection would make each fork copy all these pages.


def accept_in_fork(listener):
    """Return a connection in a new process for each. The server itself never returns."""
    import select

    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # Nobody waits for them.
    with listener:
        while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
            client = listener.accept()[0]
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return client
            client.close()
    sys.exit()


def report_end(command, client):
    """Tell the client how the command has ended, or kill it if the client ends first. Never returns."""
    import threading

    def kill_after_client():
        client.recv(1)
        os.kill(command, signal.SIGKILL)

    try:
        client.sendall(b"%d\n" % command)
        threading.Thread(target=kill_after_client, daemon=True).start()
        client.sendall(b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(command, 0)[1]))
    finally:
        os._exit(0)


if __name__ == "__main__":
    if sys.argv[1] == "--serve":
        serve(socket.socket(fileno=int(sys.argv[2])), sys.argv[3].split())
    else:
        stand_in(sys.argv[1], sys.argv[2:])
