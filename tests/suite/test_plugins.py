"""A test that hangs or fails holds up no other, and leaves no process behind."""

import os
import signal
import subprocess
import sys

import pytest

from tests.package.environments import ROOT
from tests.plugins.commands import wait_for
from tests.plugins.leftovers import leftover
from tests.plugins.processes import is_alive

pytestmark = pytest.mark.slow
TESTS = """
import contextlib, pathlib, subprocess, threading, pytest

@pytest.fixture
def hangs_at_the_end():
    yield
    threading.Event().wait()

@pytest.mark.timeout(1)
def test_hangs(hangs_at_the_end):
    with contextlib.suppress(BaseException):
        threading.Event().wait()
    threading.Event().wait()

def test_leaves_an_orphan():
    subprocess.run("setsid sleep 600 > /dev/null 2>&1 & echo $! > pid", shell=True)
    assert False

def test_passes():
    pass
"""


def test_the_next_test_runs_and_nothing_is_left(tmp_path, monkeypatch):
    (tmp_path / "test_bad.py").write_text(TESTS)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    plugins = ("-p", "timeout", "-p", "tests.plugins.time_limits", "-p", "tests.plugins.leftovers")
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", *plugins]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "2 failed, 1 passed, 1 error" in ran.stdout, ran.stdout + ran.stderr
    wait_for(lambda: not is_alive(int((tmp_path / "pid").read_text())))


def test_an_orphan_is_found_while_it_starts_another_program():
    """Each `env` replaces itself with the next, and Linux shows no environment for a moment each time."""
    for _ in range(20):
        pid = int(subprocess.check_output(["sh", "-c", f"{'env ' * 100} sleep 600 > /dev/null 2>&1 & echo $!"]))
        try:
            assert all(leftover(pid) for _ in range(20))
        finally:
            os.kill(pid, signal.SIGKILL)
