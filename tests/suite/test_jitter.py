"""`--jitter` reaches the processes of a worker, and says how to repeat its delays."""

import sys

import pytest

from recovery import Queue
from tests.package.environments import ROOT, run
from tests.plugins.commands import line, on_sqlite
from tests.plugins.fork_server import JITTER_VARIABLE
from tests.plugins.seeds import VARIABLE

pytestmark = pytest.mark.slow
HANDLER = """
import threading

def is_delayed(payload):
    return hasattr(threading.Event.set, "__wrapped__")
"""


@on_sqlite
@pytest.mark.parametrize("seed", ["7", None])
def test_the_processes_of_a_worker_are_delayed(command, seed):
    (command.folder / "probe.py").write_text(HANDLER)
    [task_id] = command.send(line("m-1"))
    ran = command.run("work", "--handler=probe:is_delayed", "--concurrency=2", "--drain", **{JITTER_VARIABLE: seed})
    assert ran.code == 0, ran.err
    with Queue.open(command.url) as queue:
        assert queue.result(task_id, timeout_seconds=0) is bool(seed)


def test_the_seed_is_printed():
    command = (
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "--jitter",
        "tests/storage/test_alarm.py",
    )
    assert f"{VARIABLE}=123 " in run(*command, cwd=ROOT, **{VARIABLE: "123"})
