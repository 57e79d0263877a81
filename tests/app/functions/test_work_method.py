"""`app.work()` runs `recovery work` from an application's own command (clause 4.37)."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from recovery import App, Misconfigured, Queue
from recovery.testing import redirect
from tests.plugins.commands import PATIENCE_SECONDS, on_sqlite, wait_for

MANAGE = """
import os, sys, tempfile, time, recovery, sqlalchemy as sa
from datetime import timedelta
from pathlib import Path
from sqlalchemy.orm import scoped_session, sessionmaker

engine = sa.create_engine(recovery.open_engine(sys.argv[1]).url)
Session = scoped_session(sessionmaker(engine))
app = recovery.App(session=Session, principal="shop")
sa.event.listen(engine, "connect", lambda _, record: record.info.update(opened_by=os.getpid()))

@app.task(session=True, max_attempts=1)
def export(session, is_bad: bool = False):
    assert not is_bad
    return [os.getppid(), session.connection().connection.info["opened_by"] == os.getpid()]

@app.task(queue="slow")
def sleep():
    Path("started").touch()
    time.sleep(600)  # Until the signal stops it.

Session.execute(sa.text("SELECT 1"))
"""


@pytest.fixture
def manage(database_url, tmp_path):
    """Start the application's command, which ends with the given lines."""
    processes = []

    def start(*lines, **variables):
        (tmp_path / "manage.py").write_text("\n".join([MANAGE, *lines]))
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        words = [sys.executable, "manage.py", database_url]
        processes.append(subprocess.Popen(words, cwd=tmp_path, env=os.environ | variables, **pipes))
        return processes[-1]

    yield start
    for process in processes:
        with process:
            process.kill()


def ending(process):
    output, _ = process.communicate(timeout=PATIENCE_SECONDS)
    return process.returncode, output


@pytest.mark.slow
def test_4_37_workers_run_in_processes_of_their_own_and_the_command_goes_on(manage, database_url):
    process = manage(
        "Session.remove()",
        "task_ids = [export.send().task_id for _ in range(6)]",
        "folder = tempfile.TemporaryDirectory()",
        'app.work(["--drain"], concurrency=2, queue=["default"], timeout=timedelta(minutes=1), principal="boss")',
        "assert [app.get_queue().result(task_id, 0) for task_id in task_ids] == [[os.getpid(), True]] * 6",
        "assert os.path.exists(folder.name) and os.environ['RECOVERY_URL'] == sys.argv[1]",
        "task_ids = [export.send().task_id]",
        "engine.connect().close()",
        "app.work(drain=True)",
        "assert app.get_queue().result(task_ids[0], 0) == [os.getpid(), True]",
        "export.send(is_bad=True)",
        "print('went on')",
        "app.work(drain=True)",
        RECOVERY_URL=database_url,
    )
    code, output = ending(process)
    assert (code, output.count("done     export()"), output.count("went on")) == (1, 7, 1), output
    assert "Warning" not in output
    assert "failed   export()" in output


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 0), (signal.SIGINT, 130)])
def test_4_37_a_signal_stops_it_and_releases_the_task(manage, database_url, tmp_path, number, code):
    process = manage("Session.remove()", "sleep.send()", "app.work(grace=0, queue='slow')")
    wait_for((tmp_path / "started").exists)
    process.send_signal(number)
    assert ending(process)[0] == code
    with Queue.open(database_url) as queue:
        assert [(task.state, task.attempts) for task in queue.tasks()] == [("pending", 0)]


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("app.work()", "A session has an open transaction"),
        ("Session.remove(); app.work(slot=2)", "--slots"),
        ("Session.remove(); app.work(reload=True)", "cannot reload your code"),
    ],
)
def test_4_37_a_mistake_is_explained(manage, line, text):
    code, output = ending(manage(line))
    assert code
    assert text in output


def test_4_37_it_needs_the_main_thread():
    with ThreadPoolExecutor(1) as thread, pytest.raises(Misconfigured, match="main thread"):
        thread.submit(App().work).result()


@pytest.mark.slow
@on_sqlite
def test_4_37_tasks_get_the_commands_setup_but_not_its_flask_context(manage):
    process = manage(
        "import decimal, flask, threading",
        "from opentelemetry import trace",
        "from opentelemetry.sdk.trace import TracerProvider, export",
        "trace.set_tracer_provider(provider := TracerProvider())",
        "exporter = export.ConsoleSpanExporter(formatter=lambda span: f'span of {span.attributes} ')",
        "provider.add_span_processor(export.BatchSpanProcessor(exporter))",
        "threading.Thread(target=time.sleep, args=[600], name='analytics', daemon=True).start()",
        "decimal.getcontext().prec = 7",
        "flask.Flask('shop').app_context().push()",
        "app.task(lambda: print(decimal.getcontext().prec, flask.has_app_context()), name='greet').send()",
        "Session.remove()",
        "app.work(drain=True)",
    )
    code, output = ending(process)
    assert (code, output.count("7 False"), output.count("'recovery.attempt': 1")) == (0, 1, 1), output
    assert "will not run in the worker's processes: analytics. " in output


def test_4_37_a_test_cannot_serve_the_real_database():
    app = App()
    engine = sa.create_engine("sqlite://")
    with redirect(app, engine), pytest.raises(Misconfigured, match="run_claimable"):
        app.work(drain=True)
    engine.dispose()
