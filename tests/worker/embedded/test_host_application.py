"""An embedded worker does not harm the application around it (clauses 4.39 and 9.30)."""

import asyncio
import signal
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

from recovery import App, Misconfigured, Queue
from recovery.worker import EmbeddedWorker
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_sqlite
from tests.plugins.earlier_warnings import _no_earlier_warnings as _no_earlier_warnings
from tests.plugins.ports import free_port

READER = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1])
database.execute("BEGIN")
print(database.execute("SELECT count(*) FROM tasks").fetchone(), flush=True)
sys.stdin.read()
"""
BOT = """
import asyncio, logging, os, signal, sys, recovery
from recovery.worker import EmbeddedWorker
recovery.worker.embedded.embedded_worker.SERVER_START_SECONDS = 0
app = recovery.App(url=sys.argv[1], principal="shop")
app.on_stop(lambda: print("on_stop", flush=True))
worker = EmbeddedWorker(app)

class Obedient(logging.Handler):
    def emit(self, record):
        exec(record.getMessage().partition("call: ")[2])
        is_handled.set()

@app.task
async def export():
    await is_handled.wait()
    for _ in range(2):
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(0.2)

async def work():
    async with worker:
        await export.send_async()
        await asyncio.sleep(60)

async def main():
    await asyncio.gather(work(), asyncio.sleep(60), return_exceptions=True)

is_handled = asyncio.Event()
logging.getLogger("recovery").addHandler(Obedient())
asyncio.run(main())
"""
only_linux = pytest.mark.skipif(sys.platform != "linux", reason="Only Linux tells who else is using a file.")


def in_copy(url, tmp_path, query="SELECT state FROM tasks ORDER BY number"):
    """Query a copy of the database file alone. Another process copies it, so that this one keeps its locks."""
    copy = tmp_path / "copy.db"
    program = "import shutil, sys; shutil.copy(*sys.argv[1:])"
    subprocess.run([sys.executable, "-S", "-c", program, sa.make_url(url).database, copy], check=True)
    with closing(sqlite3.connect(copy)) as database:
        return [value for (value,) in database.execute(query)]


def is_open(connection):
    try:
        connection.cursor()
    except sqlite3.ProgrammingError:
        return False
    return True


@only_sqlite
def test_9_30_after_a_stop_the_file_has_what_the_tasks_and_the_stop_hooks_wrote(app, database_url, tmp_path, caplog):
    export = app.task(lambda: None, name="export")
    app.on_stop(export.send)
    with EmbeddedWorker(app):
        app.get_queue().result(export.send().task_id, 30)
    assert (in_copy(database_url, tmp_path), caplog.text) == (["done", "pending"], "")


@pytest.mark.slow
@only_sqlite
def test_9_30_beside_a_worker_the_log_of_a_quiet_file_is_emptied(app, database_url, tmp_path):
    export = app.task(lambda: None, name="export")
    log = Path(f"{sa.make_url(database_url).database}-wal")
    with EmbeddedWorker(app):
        app.get_queue().result(export.send().task_id, 30)
        wait_for(lambda: log.stat().st_size == 0)
        assert in_copy(database_url, tmp_path) == ["done"]


@pytest.mark.slow
@only_sqlite
def test_9_30_a_thread_that_ends_after_the_stop_is_in_the_file_too(app, database_url, tmp_path):
    began = threading.Event()
    may_end = threading.Event()
    app.task(lambda: began.set() or may_end.wait(30), name="export").send()
    with EmbeddedWorker(app, grace_seconds=0):
        assert began.wait(30)
    may_end.set()
    wait_for(lambda: not any(thread.name == "recovery-scheduler" for thread in threading.enumerate()))
    assert in_copy(database_url, tmp_path) == ["done"]


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("is_closed_before", [True, False], ids=["before", "meanwhile"])
def test_9_30_the_checkpoint_leaves_no_connection_of_a_closed_queue_open(app, is_closed_before):
    app.task(lambda: None, name="export")
    queue = app.database.current_queue()
    connections = set()
    has_stopped = threading.Event()
    app.on_stop(has_stopped.set)
    if is_closed_before:
        app.on_stop(queue.close)

    @sa.event.listens_for(queue.engine, "checkout")
    def close_during_checkpoint(connection, *_):
        if has_stopped.is_set():
            connections.add(connection)
            queue.close()

    with EmbeddedWorker(app):
        pass
    assert connections
    wait_for(lambda: not any(map(is_open, connections)))  # The connection that watched for tasks closes a moment later.


@pytest.mark.slow
@only_sqlite
def test_9_30_an_open_read_of_this_process_gets_a_warning(app, database_url, caplog):
    export = app.task(lambda: None, name="export")
    with closing(sqlite3.connect(sa.make_url(database_url).database)) as reader, EmbeddedWorker(app):
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM tasks").fetchall()
        export.send()
    assert "remain in its -wal file" in caplog.text


@pytest.mark.slow
@only_linux
@only_sqlite
def test_9_30_another_process_with_the_file_open_is_no_reason_to_warn(app, database_url, caplog):
    export = app.task(lambda: None, name="export")
    command = [sys.executable, "-S", "-c", READER, sa.make_url(database_url).database]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader, EmbeddedWorker(app):
        reader.stdout.readline()
        export.send()
    assert caplog.text == ""


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("verb", ["work", "serve"])
def test_9_30_the_commands_leave_a_complete_file_while_the_application_is_connected(command, tmp_path, verb):
    options = ("--handler", "work_of:ok") if verb == "work" else ("--port", free_port())
    with Queue.open(command.url, principal="shop") as queue:
        process = command.start(verb, *options)
        process.stderr.readline()
        wait_for(lambda: verb == "serve" or queue.workers())
        queue.send("other", {})
        process.terminate()
        ran = command.end(process)
        assert (ran.code, in_copy(command.url, tmp_path)) == (0, ["pending"]), ran.err


@pytest.mark.parametrize(("slots", "is_warned"), [(7, False), (8, True)])
def test_4_39_slots_that_can_empty_the_pool_get_a_warning(plain_engine, caplog, slots, is_warned):
    jobs = App(session=sessionmaker(plain_engine), principal="shop")
    for name in ("imports", "mail"):
        jobs.task(lambda session: None, name=name, queue=name, session=True)
    jobs.task(lambda: None, name="ping", queue="without sessions")
    with closing(jobs.database.current_queue()), EmbeddedWorker(jobs, slots=slots):
        assert ("16 slots for functions with sessions" in caplog.text and "pool_size=21" in caplog.text) == is_warned
        assert bool(caplog.text) == is_warned


@only_sqlite
@pytest.mark.parametrize("is_async", [False, True])
def test_4_39_start_in_an_event_loop_gets_a_warning_if_there_are_async_functions(app, caplog, is_async):
    async def awaited():
        pass

    async def main():
        EmbeddedWorker(app).start().stop()

    app.task(awaited if is_async else lambda: None, name="export")
    asyncio.run(main())
    assert ("async with worker" in caplog.text) == is_async


@pytest.mark.slow
@only_sqlite
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGTERM that a process could handle.")
def test_4_39_in_an_event_loop_the_advice_about_sigterm_lets_async_tasks_finish(app, database_url):
    """The worker is not in the main task, and the signal comes twice."""
    ran = subprocess.run(
        [sys.executable, "-c", BOT, database_url], capture_output=True, text=True, timeout=60, check=False
    )
    assert (ran.returncode, ran.stdout, ran.stderr) == (-signal.SIGTERM, "on_stop\n", "")
    assert [task.state for task in app.get_queue().tasks()] == ["done"]


@pytest.mark.slow
def test_4_39_a_stop_with_release_gives_back_the_tasks_of_running_threads(app):
    began = threading.Semaphore(0)
    may_end = threading.Event()
    export = app.task(lambda: began.release() or may_end.wait(30), name="export")
    task_ids = [function.send().task_id for function in (export, export.using(max_attempts=1))]
    worker = EmbeddedWorker(app, slots=2, grace_seconds=0.1).start()
    assert all(began.acquire(timeout=30) for _ in task_ids)
    worker.stop(release=True)
    tasks = [app.get_queue().task(task_id) for task_id in task_ids]
    may_end.set()
    assert [(task.state, task.attempts) for task in tasks] == [("pending", 0), ("failed", 1)]


@only_sqlite
def test_4_39_a_stop_with_release_does_not_block_the_loop_of_its_tasks(app):
    app.task(lambda: None, name="export")

    async def main():
        async with EmbeddedWorker(app) as worker:
            with pytest.raises(Misconfigured, match="to_thread"):
                worker.stop(release=True)
            assert worker.is_working
            await asyncio.to_thread(worker.stop, release=True)
            assert not worker.is_working

    asyncio.run(main())
