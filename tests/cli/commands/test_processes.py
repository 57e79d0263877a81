"""What handlers do to their process, and signals at bad moments."""

from __future__ import annotations

import signal

import pytest

from tests.plugins.commands import Command, line, on_sqlite, wait_for

pytestmark = on_sqlite
HANDLERS = """
import multiprocessing, os, re, signal, sys, time
from pathlib import Path

def exits(payload):
    os._exit(payload["n"])

def forks(payload):
    child = os.fork()
    if child == 0:
        sys.exit(7)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

def pool(payload):
    for _ in range(30):  # Each ends its processes by a signal, perhaps before they have begun.
        with multiprocessing.get_context("fork").Pool(2) as workers:
            result = workers.map(abs, [-1, 2])
    return result

def ignores(payload):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    Path(f"{os.getpid()}.ignores").touch()
    time.sleep(60)  # Until it is killed.

def keeps_python(payload):
    re.match("(a+)+b", "a" * 60)
"""


@pytest.fixture(autouse=True)
def _handlers(command: Command) -> None:
    (command.folder / "odd.py").write_text(HANDLERS)


@pytest.mark.slow
@pytest.mark.parametrize("code", [0, 1, 2])
def test_a_handler_that_ends_its_process_does_not_end_the_worker(command: Command, code: int) -> None:
    command.send(*(line(f"m-{n}", payload={"n": code}, max_attempts=1) for n in range(2)))
    ran = command.run("work", "--handler", "odd:exits", "--drain")
    assert (ran.code, command.counts().ended["failed"]) == (1, 2)


@pytest.mark.slow
@pytest.mark.parametrize(("function", "result"), [("forks", 7), ("pool", [1, 2])])
def test_handlers_can_fork(command: Command, function: str, result: object) -> None:
    command.send(line("m-1"))
    command.run("work", "--handler", f"odd:{function}", "--once", "--timeout", "30")
    assert command.run("wait", "m-1", "--timeout", "0", "--json").json_lines()[0]["result"] == result


@pytest.mark.slow
def test_a_killed_handler_is_released_after_a_signal(command: Command) -> None:
    command.send(*(line(f"m-{n}") for n in range(3)))
    worker = command.start("work", "--handler", "odd:ignores", "--concurrency", "3", "--grace", "0")
    wait_for(lambda: command.counts().open["running"] == 3 and len(list(command.folder.glob("*.ignores"))) == 3)
    worker.send_signal(signal.SIGTERM)
    command.end(worker)
    assert command.counts().open["pending"] == 3


@pytest.mark.slow
def test_timeout_of_a_handler_that_lets_no_thread_run(command: Command) -> None:
    command.send(line("m-1", max_attempts=1))
    command.run("work", "--handler", "odd:keeps_python", "--once", "--timeout", "0.5")
    assert command.counts().ended["failed"] == 1
