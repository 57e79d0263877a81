"""The guide's embedded workers under real servers, through restarts and a kill (clause 4.39)."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request

import pytest

from recovery import Queue
from recovery.worker.loop import background_thread
from tests.plugins.commands import ROOT, on_sqlite, wait_for
from tests.plugins.ports import free_port

pytestmark = pytest.mark.release(part="web")
RESTARTS = 10
JOBS = """
import os, time, recovery
app = recovery.App(principal="shop", lease_seconds=6)

@app.task
def export(user_id: int):
    time.sleep(0.3 if user_id or os.path.exists("mended") else 600)
    return os.getpid()
"""
SERVERS = {"uvicorn": "uvicorn api:api --port={port}", "gunicorn": "gunicorn web:serve() --bind=127.0.0.1:{port}"}


@pytest.fixture
def start(tmp_path, database_url):
    page = (ROOT / "docs/web/embedded.md").read_text()
    for text, name in re.findall(r"```python\n(# (\w+\.py)\n.*?)```", page, re.DOTALL):
        (tmp_path / name).write_text(text.replace("slots=8", "slots=8, grace_seconds=1"))
    (tmp_path / "jobs.py").write_text(JOBS)
    variables = os.environ | {"RECOVERY_URL": database_url, "HOME": str(tmp_path)}
    servers = []

    def start(command, **options):
        words = [sys.executable, "-m", *command.split()]
        servers.append(subprocess.Popen(words, cwd=tmp_path, env=variables, start_new_session=True, **options))
        return servers[-1]

    yield start
    for server in servers:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait()


def export(port, user_id):
    with (
        contextlib.suppress(OSError),
        urllib.request.urlopen(f"http://127.0.0.1:{port}/exports/{user_id}", b"") as body,
    ):
        return json.load(body)["task"]


@pytest.mark.parametrize("processes", [1, 2])
@pytest.mark.parametrize("server", SERVERS)
def test_4_39_restarts_cost_no_attempt_and_a_kill_loses_nothing(start, tmp_path, database_url, server, processes):
    port = free_port()
    command = f"{SERVERS[server].format(port=port)} --workers={processes}"
    answered = set()
    exit_seconds = []

    def send(has_ended):
        while not has_ended.wait(0.1):
            answered.add(export(port, 1))

    def start_and_work():
        process = start(command)
        count = len(answered)
        wait_for(lambda: len(answered) > count + 3 and queue.task(stuck).state == "running")
        wait_for(lambda: len(queue.workers()) >= processes)
        return process

    with Queue.open(database_url, principal="shop") as queue:
        stuck = queue.send("default", {"recovery:function": "export", "user_id": 0}).task_id
        with background_thread("traffic", send):
            for _ in range(RESTARTS):
                process = start_and_work()
                began_at = time.monotonic()
                process.terminate()
                process.wait(25)
                exit_seconds.append(time.monotonic() - began_at)
                assert {(task.state, task.attempts) for task in queue.tasks()} <= {("pending", 0), ("done", 1)}
                assert queue.task(stuck).attempts == 0
            os.killpg(start_and_work().pid, signal.SIGKILL)
        (tmp_path / "mended").touch()
        start(command)
        assert {queue.wait(task_id, 60).state for task_id in answered - {None} | {stuck}} == {"done"}
    sys.stdout.write(f"The longest exit took {max(exit_seconds):.1f} s, with a grace period of 1 s.\n")


@on_sqlite
def test_4_39_preloading_says_what_to_do(start):
    server = start(SERVERS["gunicorn"].format(port=free_port()) + " --preload", stderr=subprocess.PIPE, text=True)
    assert "post_worker_init" in server.communicate(timeout=60)[1]


@on_sqlite
def test_4_39_the_reloader_runs_no_old_code(start, database_url):
    port = free_port()
    reloader = start(f"flask --app web:serve() run --debug --port={port}")
    wait_for(lambda: export(port, 1))
    with Queue.open(database_url) as queue:
        task_ids = [export(port, 1) for _ in range(20)]
        assert reloader.pid not in {queue.result(task_id, 60) for task_id in task_ids}
