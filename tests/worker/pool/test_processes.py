"""What `recovery work` does with the processes of a worker that has slots (clauses 4.14 and 4.15)."""

import contextlib
import signal
import socket
import urllib.request

import pytest

from recovery import Queue
from tests.plugins.commands import line, on_sqlite, wait_for

SHOP = """
import asyncio, atexit, os, time
from pathlib import Path
import recovery

app = recovery.App()
atexit.register(Path("exited").touch)
app.on_failure(lambda error, claim: Path("failed").write_text(f"{claim.payload}: {error}"))

@app.handler("default", slots=50, backoff=0)
async def kills(payload):
    await asyncio.sleep(0)
    if payload["n"] == 77:
        os.kill(os.getpid(), 9)

@app.handler("hangs", timeout_seconds=1, backoff=0)
def hangs(payload, claim):
    if claim.attempt == 1:
        Path("first").write_text(str(os.getpid()))
        time.sleep(600)
    return Path("/proc", Path("first").read_text()).exists()

@app.handler("neighbour")
async def neighbour(payload, claim):
    await asyncio.sleep(600 if claim.fence == 1 else 0)
"""


@pytest.fixture
def queue(command):
    (command.folder / "shop.py").write_text(SHOP)
    with Queue.open(command.url, principal="me") as queue:
        yield queue


@pytest.mark.slow
def test_4_15_one_task_in_200_kills_its_process(command, queue):
    """It fails, the others are done at their first attempt, and the last process runs `atexit`."""
    command.send(*(line(f"m-{n}", payload={"n": n}, max_attempts=2) for n in range(200)))
    assert command.run("work", "--app", "shop:app", "--drain").code == 1
    assert [task.message_id for task in queue.tasks(state="failed")] == ["m-77"]
    assert [task.attempts for task in queue.tasks(state="done", limit=200)] == [1] * 199
    assert (command.folder / "failed").read_text() == "{'n': 77}: the process of the handler was ended by SIGKILL"
    assert (command.folder / "exited").exists()


@pytest.mark.slow
def test_4_15_a_task_that_may_run_once_fails_beside_the_killer(command, queue):
    queue.send("neighbour", {}, max_attempts=1)
    queue.send("default", {"n": 77}, max_attempts=1)
    command.run("work", "--app", "shop:app", "--drain")
    assert [(task.state, task.fence, "SIGKILL" in task.last_error) for task in queue.tasks()] == [
        ("failed", 1, True)
    ] * 2


def test_4_14_a_thread_outlives_its_timeout(command, queue):
    """Its task runs again only when its process is dead, and its neighbour loses no attempt."""
    queue.send("neighbour", {})
    queue.send("hangs", {})
    assert command.run("work", "--app", "shop:app", "--drain", "--grace", 0).code == 0
    hung, neighbour = queue.tasks()
    assert (hung.result, hung.attempts, hung.last_error) == (False, 2, "timed out after 1 s")
    assert (neighbour.state, neighbour.attempts) == ("done", 1)


@on_sqlite
@pytest.mark.slow
def test_4_24_a_worker_that_is_killed_after_its_grace_is_not_listed(command, queue):
    """Its handler's thread goes on, so it cannot sign off by itself. The App comes from a factory."""
    (command.folder / "factory.py").write_text(
        "import pathlib, recovery, time\n"
        "def create():\n"
        "    app = recovery.App()\n"
        "    app.handler('default', slots=2)(lambda _: pathlib.Path('began').touch() or time.sleep(600))\n"
        "    return app\n"
    )
    task_id = queue.send("default", {}).task_id
    worker = command.start("work", "--app", "factory:create()", "--grace", 0)
    wait_for((command.folder / "began").exists)
    assert len(queue.workers()) == 1
    worker.terminate()
    assert command.end(worker).code == 0
    assert (queue.task(task_id).state, queue.workers()) == ("pending", [])


@on_sqlite
@pytest.mark.slow
def test_a_second_handler_is_refused(command):
    ran = command.run("work", "--handler", "work_of:ok", "--handler", "work_of:raises", "--drain")
    assert ran.code == 2
    assert "recovery.App" in ran.err


@on_sqlite
@pytest.mark.slow
def test_4_8_a_closed_terminal_costs_no_attempt(command, queue):
    queue.send("default", {})
    worker = command.working("waits", "--grace", 0, "--slots", 2)
    worker.send_signal(signal.SIGHUP)
    assert command.end(worker).code == 0
    assert [(task.state, task.attempts) for task in queue.tasks()] == [("pending", 0)]


@on_sqlite
@pytest.mark.slow
def test_changed_code(command, queue):
    """With --reload the new code runs, also after a syntax error. Without it, a failure says why it did not."""
    code = command.folder / "edited.py"
    code.write_text("def run(payload): return 1 / payload['n']")
    reloading = command.start("work", "--handler", "edited:run", "--queue", "new", "--reload")
    command.start("work", "--handler", "edited:run", "--queue", "old")

    def ended(name, n):
        return queue.wait(queue.send(name, {"n": n}, max_attempts=1).task_id, 60)

    assert ended("new", 1).result == ended("old", 1).result == 1
    code.write_text("def run(")
    assert any("SyntaxError" in text for text in reloading.stderr)
    code.write_text("def run(payload): return 2")
    assert ended("new", 0).result == 2
    assert "edited.py is newer than the worker" in ended("old", 0).reason


@on_sqlite
@pytest.mark.slow
def test_metrics_wait_for_their_port(command, queue):
    """The worker works meanwhile, and counts its attempts."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        worker = command.start("work", "--app", "shop:app", "--metrics", port)
        assert any("is in use" in text for text in worker.stderr)
        assert queue.wait(queue.send("default", {"n": 1}).task_id, 60).state == "done"

    def metrics():
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
            return answer.read().decode()
        return ""

    wait_for(lambda: 'recovery_running_seconds_count{queue="default"} 1.0' in metrics())
    assert 'recovery_attempts_total{outcome="done",queue="default"} 1.0' in metrics()
    assert 'recovery_waiting_seconds_count{queue="default"} 1.0' in metrics()


BATCHES = """
import os
import recovery

app = recovery.App()

@app.task(batch=10, max_attempts=2, backoff=0)
def kills(numbers: list[int]):
    if 3 in numbers:
        os.kill(os.getpid(), 9)
"""


@pytest.mark.slow
def test_4_42_a_crash_costs_each_task_of_its_call_an_attempt_and_fails_only_the_culprit(command, queue):
    (command.folder / "batches.py").write_text(BATCHES)
    for number in range(15):
        queue.send("default", {"recovery:function": "kills", "numbers": [number]})
    assert command.run("work", "--app", "batches:app", "--drain").code == 1
    tasks = queue.tasks(newest=False)
    assert [task.payload["numbers"] for task in tasks if task.state != "done"] == [[3]]
    assert [task.attempts for task in tasks] == [2] * 10 + [1] * 5
