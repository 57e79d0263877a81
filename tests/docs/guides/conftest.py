"""Runs the guides' examples at real size: 1,000 tasks of 20 tenants, four slots, shared rows and 1% of failures.

The code comes from the guides' own blocks. It gets the test's database, and `@unreliable` on each handler. A test adds
what its block leaves out, such as a provider, and compares the outcome with the true answer.
"""

import contextlib
import importlib.util
import os
import re
import subprocess
import sys
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
import sqlalchemy as sa

import recovery
from tests.docs.guides.examples import NUMBERS
from tests.docs.guides.probes import notes
from tests.plugins.commands import PATIENCE_SECONDS, ROOT, wait_for
from tests.plugins.ports import free_port

DECORATOR = re.compile(r"^@\w+\.(task|handler|on_abandoned)\b.*\n", re.MULTILINE)
IMPORTS = "from tests.docs.guides.examples import BAD, TENANTS\nfrom tests.docs.guides.probes import note, unreliable\n"


class Project:
    """A reader's application, in the current folder."""

    def __init__(self, url, stack):
        self.url = url
        self.stack = stack
        self.queue = stack.enter_context(recovery.Queue.open(url, principal="shop"))

    def save(self, module, *parts):
        code = "\n".join(map(textwrap.dedent, parts))
        code = re.sub(r'"sqlite:///(shop|reports)\.db"', lambda _: repr(self.url), code)
        Path(f"{module}.py").write_text(IMPORTS + DECORATOR.sub(r"\g<0>@unreliable\n", code))

    def load(self, module, *parts):
        """Save a module, and import it, so that the test can send tasks through it."""
        self.save(module, *parts)
        specification = importlib.util.spec_from_file_location(module, f"{module}.py")
        loaded = importlib.util.module_from_spec(specification)
        specification.loader.exec_module(loaded)
        if app := getattr(loaded, "app", None):
            self.stack.callback(lambda: app.get_queue().close())
            if app.session:
                self.stack.callback(app.session.kw["bind"].dispose)
        return loaded

    def start(self, command):
        """Start a program, which runs until the end of the test at most."""
        process = subprocess.Popen(f"exec {command}", shell=True, stdin=subprocess.DEVNULL)
        self.stack.callback(process.wait, PATIENCE_SECONDS)
        self.stack.callback(process.terminate)
        return process

    def work(self, options):
        """Start a worker, and wait until it is there, so that it competes with the senders."""
        before = len(self.queue.workers())
        worker = self.start(f"recovery work --slots 4 {options}")
        wait_for(lambda: len(self.queue.workers()) > before or worker.poll() is not None)
        assert worker.poll() in (None, 0)

    def serve(self, command):
        """Start a web server on a free `{port}`, and return a client for it."""
        port = free_port()
        self.start(command.format(port=port))
        transport = httpx.HTTPTransport(retries=8)  # Only attempts to connect are repeated.
        client = httpx.Client(base_url=f"http://127.0.0.1:{port}", transport=transport, timeout=PATIENCE_SECONDS)
        return self.stack.enter_context(client)

    def in_threads(self, function, values=NUMBERS):
        with ThreadPoolExecutor(4) as pool:
            return list(pool.map(function, values))

    def sql(self, statement, rows=None):
        with self.queue.engine.begin() as connection:
            result = connection.execute(sa.text(statement), rows)
            return result.all() if result.returns_rows else None

    def tasks(self, **filters):
        """Return all matching tasks, oldest first."""
        tasks = []
        while page := self.queue.tasks(**filters, newest=False, limit=1000, after=tasks[-1] if tasks else None):
            tasks += page
        return tasks

    def wait(self, *, left=0):
        """Wait until only so many tasks are open. When nothing else moves, skip the rest of each backoff."""
        before = None
        while (count := self.queue.count_tasks(state="open")) > left:
            if count == before:
                for task in self.tasks(state="pending"):
                    if task.attempts:
                        with contextlib.suppress(recovery.WrongState):  # A worker has claimed it meanwhile.
                            self.queue.run_now(task.task_id)
            before = count
            time.sleep(0.5)  # Rare polls leave the database to the workers.

    def finish(self, *, failed=0):
        """Wait for all tasks. Exactly `failed` must fail, and the others may lose only planned attempts."""
        self.wait()
        tasks = self.tasks()
        planned = notes("failures")
        repeated = [task for task in tasks if task.state == "done" and task.attempts > 1]
        assert [task.last_error for task in repeated if task.task_id not in planned] == []
        errors = [task.last_error for task in tasks if task.state not in ("done", "cancelled")]
        assert len(errors) == failed, errors
        assert planned or failed, "The run has met no failure."

    def results(self, acks):
        results = {task.task_id: task.result for task in self.tasks()}
        return [results[ack.task_id] for ack in acks]


@pytest.fixture
def new_project(new_migrated, tmp_path, monkeypatch):
    """Returns a project with a new database at each call."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    with contextlib.ExitStack() as stack:
        yield lambda: Project(new_migrated().replace("postgresql:", "postgresql+psycopg:"), stack)


@pytest.fixture
def project(new_project, monkeypatch):
    project = new_project()
    monkeypatch.setenv("RECOVERY_URL", project.url)
    monkeypatch.setenv("DATABASE_URL", project.url)
    return project
