"""The command without a fork (9.28). These tests use nothing that Windows lacks, and run on every system."""

import json
import os
import socket
import subprocess
import sys
import time
from contextlib import suppress

import pytest
import urllib3

from recovery import Queue
from recovery.model.messages import FUNCTION_KEY
from tests.plugins.commands import PATIENCE_SECONDS, ROOT, wait_for
from tests.plugins.databases import only_sqlite
from tests.plugins.windows import IS_WINDOWS

pytestmark = pytest.mark.slow
only_windows = pytest.mark.skipif(not IS_WINDOWS, reason="This is about what Windows lacks.")
JOBS = """
import asyncio, os, socket, time, recovery
from pathlib import Path

app = recovery.App(principal="shop", backoff=0)
VERSION = 1

@app.task(queue="jobs")
def version():
    return VERSION

@app.task(queue="jobs")
async def meet(count: int):
    Path(f"met-{os.getpid()}").touch()
    while len(list(Path().glob("met-*"))) < count:
        await asyncio.sleep(0.02)

@app.task(queue="jobs")
def crash():
    if recovery.current_claim().attempt == 1:
        os._exit(7)

@app.task(queue="jobs", timeout_seconds=0.2)
def hang():
    while recovery.current_claim().attempt == 1:
        try:
            time.sleep(60)
        except BaseException:
            pass

@app.task(queue="jobs", timeout_seconds=0.2, max_attempts=1)
async def sleep():
    await asyncio.sleep(60)

@app.task(queue="jobs")
async def shell():
    return await (await asyncio.create_subprocess_shell("exit 3")).wait()

@app.task(queue="jobs")
def wait():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        Path("port.part").write_text(str(listener.getsockname()[1]))
        Path("port.part").replace("port")
        while not Path("go").exists():
            time.sleep(0.02)
"""
# A test cannot press a key. This raises the key's signal in the command once the file `signal` exists.
WITH_KEYBOARD = """
import os, signal, sys, threading, time
from recovery.cli.app import main

def press():
    while not os.path.exists("signal"):
        time.sleep(0.02)
    signal.raise_signal(getattr(signal, os.environ["KEY"]))

threading.Thread(target=press, daemon=True).start()
main()
"""


@pytest.fixture
def start(database_url, tmp_path):
    """Start the command in a folder that has the module `jobs`."""
    (tmp_path / "jobs.py").write_text(JOBS)
    processes = []

    def start_command(*arguments, program=("-m", "recovery"), **variables):
        environment = os.environ | {"PYTHONPATH": str(ROOT), "RECOVERY_URL": database_url} | variables
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        command = [sys.executable, *program, *map(str, arguments)]
        processes.append(subprocess.Popen(command, cwd=tmp_path, env=environment, encoding="utf-8", **pipes))
        return processes[-1]

    yield start_command
    for process in processes:
        process.kill()
        with process:
            pass


@pytest.fixture
def queue(database_url):
    with Queue.open(database_url, principal="shop") as opened:
        yield opened


def ended(process):
    output = process.communicate(timeout=PATIENCE_SECONDS)[0]
    return process.returncode, output


def send(queue, function, **arguments):
    return queue.send("jobs", {FUNCTION_KEY: function, **arguments}).task_id


def is_listening(port):
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=5):
        return True
    return False


def test_9_28_several_processes_drain_a_queue(start, queue):
    for _ in range(2):
        send(queue, "meet", count=2)
    code, output = ended(start("work", "--app", "jobs:app", "--concurrency", 2, "--drain"))
    assert (code, output.count("done"), queue.count_tasks(state="done")) == (0, 2, 2), output


@only_sqlite
@pytest.mark.parametrize(("function", "error"), [("crash", "exit code 7"), ("hang", "timed out")])
def test_9_28_a_process_that_dies_or_hangs_is_replaced(start, queue, function, error):
    task_id = send(queue, function)
    code, output = ended(start("work", "--app", "jobs:app", "--drain"))
    assert (code, queue.task(task_id).state, queue.task(task_id).attempts) == (0, "done", 2), output
    assert error in str(queue.explain(task_id))


@only_sqlite
@pytest.mark.parametrize(
    ("key", "ends_in_time"), [("SIGINT", True), ("SIGINT", False), pytest.param("SIGBREAK", True, marks=only_windows)]
)
def test_9_28_a_stop_gives_the_grace_period_and_then_releases(start, queue, tmp_path, key, ends_in_time):
    task_id = send(queue, "wait")
    grace = 30 if ends_in_time else 0.2
    worker = start("work", "--app", "jobs:app", "--grace", grace, program=("-c", WITH_KEYBOARD), KEY=key)
    wait_for((tmp_path / "port").exists)
    (tmp_path / "signal").touch()
    if ends_in_time:
        time.sleep(1)  # The stop reaches the worker while its task still runs.
        (tmp_path / "go").touch()
    code, output = ended(worker)
    assert (code, output.count("Waiting for tasks")) == (130 if key == "SIGINT" else 0, 1), output
    task = queue.task(task_id)
    assert (task.state, task.attempts, queue.workers()) == (*(("done", 1) if ends_in_time else ("pending", 0)), [])


@only_sqlite
def test_9_28_a_timeout_keeps_the_process_and_an_async_task_can_start_a_subprocess(start, queue):
    task_ids = [send(queue, function) for function in ("sleep", "shell")]
    _, output = ended(start("work", "--app", "jobs:app", "--drain"))
    assert (queue.task(task_ids[1]).result, "subprocesses" in output) == (3, False), output


@only_windows
@only_sqlite
def test_9_28_an_idle_process_that_task_manager_ends_is_replaced(start, queue, tmp_path):
    (tmp_path / "jobs.py").write_text(f"{JOBS}\napp.on_start(lambda: Path(f'started-{{os.getpid()}}').touch())\n")
    start("work", "--app", "jobs:app")
    wait_for(queue.workers)
    import _winapi

    process_id = int(next(tmp_path.glob("started-*")).name.partition("-")[2])
    _winapi.TerminateProcess(_winapi.OpenProcess(_winapi.PROCESS_ALL_ACCESS, False, process_id), 1)
    assert queue.result(send(queue, "version"), 60) == 1


@only_sqlite
def test_9_28_no_child_outlives_a_killed_parent(start, queue, tmp_path):
    send(queue, "wait")
    worker = start("work", "--app", "jobs:app")
    wait_for((tmp_path / "port").exists)
    port = int((tmp_path / "port").read_text())
    assert is_listening(port)
    worker.kill()
    wait_for(lambda: not is_listening(port))


@only_sqlite
def test_9_28_reload_runs_the_new_code(start, queue, tmp_path):
    start("work", "--app", "jobs:app", "--reload", "--slots", 2)
    assert queue.result(send(queue, "version"), 60) == 1
    (tmp_path / "jobs.py").write_text(JOBS.replace("VERSION = 1", "VERSION = 22"))
    wait_for(lambda: queue.result(send(queue, "version"), 60) == 22)


def test_9_28_the_demo_runs(start, database_url):
    code, output = ended(start("demo", "--url", database_url))
    assert (code, "8. In the end there is one result" in output) == (0, True), output


@only_sqlite
def test_9_28_the_service_starts_and_stops(start, queue, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    token = queue.create_token("robot", sends_to=["jobs"])
    service = start("serve", "--port", port, program=("-c", WITH_KEYBOARD), KEY="SIGINT")
    wait_for(lambda: is_listening(port))
    address = f"http://127.0.0.1:{port}"
    code, output = ended(start("send", "--url", address, "--to", "jobs", "hello", RECOVERY_TOKEN=token))
    assert (code, queue.count_tasks(state="open")) == (0, 1), output
    (tmp_path / "signal").touch()
    assert ended(service)[0] == 130


@only_sqlite
def test_9_28_any_text_survives_powershells_files_and_a_redirect(start, queue, tmp_path):
    text = "Grüße, 世界 😀"
    verbatim = "~5 $PATH %PATH% 100%% *.py"
    line = json.dumps({"message_id": "m", "payload": {"text": text}, "title": text}, ensure_ascii=False)
    (tmp_path / "messages.jsonl").write_text(f"{line}\n", encoding="utf-16")
    code, output = ended(start("send", "--as", "shop", "messages.jsonl"))
    assert (code, queue.tasks()[0].payload) == (0, {"text": text}), output
    assert text in ended(start("list"))[1]
    assert (ended(start("send", "--as", "shop", "--text", verbatim))[0], queue.tasks()[0].payload) == (
        0,
        {"prompt": verbatim},
    )
    assert ended(start("list", PYTHONIOENCODING="ascii"))[0] == 0


@only_sqlite
@pytest.mark.skipif(sys.platform != "win32", reason="Elsewhere, the shell replaces the tilde.")
def test_9_28_a_path_may_begin_with_a_tilde(start, queue, tmp_path):
    code, output = ended(start("backup", "~\\copy.db", USERPROFILE=str(tmp_path)))
    assert (code, (tmp_path / "copy.db").exists()) == (0, True), output


@only_sqlite
def test_9_28_a_file_with_spaces_and_accents_is_migrated_backed_up_and_moved(start, tmp_path):
    folder = tmp_path / "Zoë's files"
    folder.mkdir()
    url = f"sqlite:///{folder / 'my queue.db'}"
    for arguments in (
        ["migrate"],
        ["send", "--as", "me", "hello"],
        ["backup", folder / "copy.db"],
        ["restore", folder / "copy.db"],
        ["move", "--to", f"sqlite:///{folder / 'new.db'}"],
    ):
        code, output = ended(start(*arguments, "--url", url))
        assert code == 0, output
    assert "%5C" not in output
    with Queue.open(f"sqlite:///{folder / 'new.db'}") as moved:
        assert (moved.count_tasks(state="open"), [item for item in moved.doctor() if "chmod" in item.command]) == (
            1,
            [],
        )


SERVERS = {
    "uvicorn": ("import uvicorn; uvicorn.run('api:api', port={port})", "# api.py"),
    "waitress": ("import waitress, web; waitress.serve(web.serve(), host='127.0.0.1', port={port})", "# web.py"),
}


@only_sqlite
@pytest.mark.parametrize("server", SERVERS)
def test_9_28_the_guides_embedded_workers_start_work_and_stop(start, queue, tmp_path, server):
    pytest.importorskip(server)
    program, heading = SERVERS[server]
    guide = (ROOT / "docs/web/embedded.md").read_text("utf-8")
    (tmp_path / heading.removeprefix("# ")).write_text(guide.partition(f"{heading}\n")[2].partition("```")[0])
    (tmp_path / "jobs.py").write_text(f"{JOBS}\n@app.task\ndef export(user_id: int):\n    return user_id\n")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    script = WITH_KEYBOARD.replace("\nmain()", f"\n{program.format(port=port)}")
    site = start(program=("-c", script), KEY="SIGINT")
    wait_for(lambda: is_listening(port))
    with urllib3.PoolManager() as client:
        answer = json.loads(client.request("POST", f"http://127.0.0.1:{port}/exports/7").data)
    assert queue.result(answer["task"], 60) == 7
    (tmp_path / "signal").touch()
    code, output = ended(site)
    assert (code, queue.workers()) == (0, []), output


@only_windows
@only_sqlite
def test_9_29_what_needs_posix_names_wsl(start):
    for arguments in (
        ["up"],
        ["bench", "contention"],
        ["torture"],
        ["demo", "--team"],
        ["work", "--", "sort"],
        ["work", "--agent", "claude"],
        ["work", "--app", "jobs:app", "--metrics", 9000],
    ):
        code, output = ended(start(*arguments))
        assert (code, "WSL" in output, len(output.splitlines())) == (2, True, 1), output
    assert "WSL" in ended(start(program=("-c", "import jobs; jobs.app.work()")))[1]
