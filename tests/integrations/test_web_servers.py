"""The Flask example of the docs under uWSGI and gunicorn, and workers beside gevent (9.5, 9.19).

Needs uWSGI for the Python of the tests, on Debian: apt-get install uwsgi-core uwsgi-plugin-python3.
"""

import contextlib
import http.client
import json
import re
import shutil
import subprocess
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from recovery import Queue
from tests.package.environments import ROOT, run
from tests.plugins.commands import on_sqlite
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.web_servers import serving

pytestmark = pytest.mark.release(part="web")
ORDERS, CLIENTS = 1_000, 12
WSGI = """
from store import create_app, db, jobs

app = create_app()
with app.app_context():
    jobs.get_queue().counts()  # This gives the queue a connection before the server forks.


@app.after_request
def use_the_queues_own_connections(response):
    db.session.close()
    assert jobs.get_queue().tasks(limit=1)
    return response
"""
SENDER = """
import sys
if sys.argv[2] == "late":
    import psycopg
from gevent import monkey; monkey.patch_all()
import gevent, recovery

queue = recovery.Queue.open(sys.argv[1], principal="shop")
requests = [gevent.spawn(lambda: queue.task(queue.send("default", {}).task_id)) for _ in range(int(sys.argv[3]))]
gevent.joinall(requests, raise_error=True)
"""
WAITER = """
import sys
from gevent import monkey; monkey.patch_all({arguments})
import gevent, recovery

queue = recovery.Queue.open(sys.argv[1], principal="shop")
task_id = queue.send("default", {{}}).task_id
gevent.spawn_later(0.1, queue.cancel, task_id)
print(queue.wait(task_id, 10).state)
"""
PATCHES = """
from gevent import monkey; monkey.patch_all({arguments})
import time, recovery

app = recovery.App()
app.handler("default")(lambda payload: time.sleep(0.01))
"""


@pytest.fixture
def store(tmp_path, database_url):
    """A folder with the example, whose tables exist."""
    page = (ROOT / "docs/web/flask.md").read_text()
    (tmp_path / "store.py").write_text(re.search(r"```python\n(# store\.py\n.*?)```", page, re.DOTALL)[1])
    (tmp_path / "wsgi.py").write_text(WSGI)
    run(sys.executable, "-m", "flask", "--app", "store", "create-tables", cwd=tmp_path, DATABASE_URL=database_url)
    return tmp_path


def take_orders(address, database_url):
    """Each order must be answered, and have one task."""

    def order(_):
        with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
            connection.request("POST", "/orders")
            answer = connection.getresponse()
            assert answer.status == 200
            return json.load(answer)["order"]

    with ThreadPoolExecutor(CLIENTS) as clients:
        answered = sorted(clients.map(order, range(ORDERS)))
    engine = sa.create_engine(database_url.replace("postgresql:", "postgresql+psycopg:"), poolclass=sa.NullPool)
    with engine.connect() as connection:
        stored = connection.exec_driver_sql('SELECT id FROM "order" ORDER BY id').scalars().all()
        payloads = connection.exec_driver_sql("SELECT payload FROM inbox JOIN tasks USING (number)").scalars().all()
    assert len(stored) == ORDERS
    assert answered == stored == sorted(int(re.search(r'"order_id":(\d+)', payload)[1]) for payload in payloads)


def test_9_5_flask_under_uwsgi(store, database_url):
    program = shutil.which("uwsgi")
    assert program, "This test needs uWSGI: apt-get install uwsgi-core uwsgi-plugin-python3"
    python = ("--plugin", f"python{sys.version_info.major}{sys.version_info.minor}", "--module", "wsgi:app")
    paths = ("--pythonpath", str(ROOT), "--pythonpath", sysconfig.get_path("purelib"))
    workers = ("--master", "--processes", "3", "--threads", "2", "--need-app", "--disable-logging")
    command = (program, "--http-socket", "{address}", *python, *paths, *workers)
    with serving(store, command, DATABASE_URL=database_url) as address:
        take_orders(address, database_url)


@only_postgresql
def test_9_19_flask_under_gunicorn_with_gevent_behind_pgbouncer(store, database_url, pooled):
    command = (sys.executable, "-m", "gunicorn", "--bind={address}", "--worker-class=gevent", "--workers=2", "wsgi:app")
    options = json.dumps({"connect_args": {"prepare_threshold": None}})
    variables = {"DATABASE_URL": pooled(database_url), "FLASK_SQLALCHEMY_ENGINE_OPTIONS": options, "HOME": str(store)}
    with serving(store, command, **variables) as address:
        take_orders(address, database_url)


def send_from_greenlets(url, when, count):
    """Return what the sender has logged."""
    command = [sys.executable, "-c", SENDER, url, when, str(count)]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=25).stderr


@only_postgresql
def test_9_19_greenlets_take_turns_at_a_full_pooler(database_url, pooled):
    assert send_from_greenlets(pooled(database_url), "first", 50) == ""
    with Queue.open(database_url) as queue:
        assert queue.counts().received == 50


@only_sqlite
@pytest.mark.parametrize("arguments", ["", "thread=False"])
def test_9_19_other_greenlets_run_while_one_waits_for_a_task(database_url, arguments):
    """PostgreSQL is left out: with `thread=False`, the process can crash as it exits (see the edge cases)."""
    command = [sys.executable, "-c", WAITER.format(arguments=arguments), database_url]
    ran = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
    assert (ran.stdout, ran.stderr) == ("cancelled\n", "")


@only_postgresql
def test_9_19_a_patch_that_comes_too_late(database_url):
    assert send_from_greenlets(database_url, "late", 1).count("before any other import") == 1


@on_sqlite
@pytest.mark.parametrize(
    ("arguments", "refusal"),
    [("", "needs real threads"), ("thread=False", "cannot wake each other"), ("thread=False, queue=False", None)],
)
def test_9_19_a_worker_whose_app_patches(command, arguments, refusal):
    """It says why it cannot run before it claims anything. With patched sockets alone, it runs."""
    (command.folder / "patches.py").write_text(PATCHES.format(arguments=arguments))
    with Queue.open(command.url, principal="shop") as queue:
        task_id = queue.send("default", {}).task_id
        worker = command.start("work", "--app", "patches:app", "--slots", "2", "--drain")
        errors = " ".join(worker.communicate(timeout=60)[1].split())
        task = queue.task(task_id)
    if refusal:
        assert (worker.returncode, task.state, task.attempts) == (2, "pending", 0), errors
        assert refusal in errors
        assert "in a module that no worker imports" in errors
    else:
        assert (worker.returncode, task.state) == (0, "done"), errors
