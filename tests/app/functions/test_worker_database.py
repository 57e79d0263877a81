"""A worker serves the database to which its App sends, or warns that it does not (clause 4.32)."""

import shutil

import pytest

from recovery import Queue, migrate
from recovery.system import DATA_VARIABLE
from tests.plugins.commands import on_sqlite
from tests.plugins.databases import only_postgresql

pytestmark = pytest.mark.slow
SHOP = """
import os, recovery
for name, value in {dotenv!r}.items():
    os.environ.setdefault(name, value)
app = recovery.App(principal="shop", **{options!r})

@app.task
def export(payload=None):
    return "RECOVERY_URL" in os.environ
"""
EXPORT = {"recovery:function": "export"}
WARNING = "The App sends its tasks to"


@pytest.fixture
def work(command, tmp_path):
    """Runs a worker whose module sets variables as `load_dotenv()` does. The default database exists."""
    (tmp_path / "recovery").mkdir()
    migrate(f"sqlite:///{tmp_path}/recovery/recovery.db")
    command.environment |= {"RECOVERY_URL": None, DATA_VARIABLE: str(tmp_path)}

    def run(*flags, dotenv=None, options=None, source=("--app", "shop:app"), **environment):
        # Python would reuse the bytecode of a module of the same size that was written in the same second.
        shutil.rmtree(command.folder / "__pycache__", ignore_errors=True)
        (command.folder / "shop.py").write_text(SHOP.format(dotenv=dotenv or {}, options=options or {}))
        ran = command.run("work", *source, "--drain", *flags, **environment)
        assert ran.code == 0, ran
        return ran.err

    return run


def test_4_32_a_url_that_the_module_loads_is_served_and_hidden(work, command):
    with Queue.open(command.url, principal="shop") as queue:
        task_id = queue.send("default", EXPORT).task_id
        assert WARNING not in work(dotenv={"RECOVERY_URL": command.url})
        assert queue.task(task_id).result is False


def test_4_32_an_override_warns_once(work, command, new_migrated):
    other = new_migrated()
    assert work("--url", other, "--concurrency", 2, options={"url": command.url}).count(WARNING) == 1
    assert WARNING in work(options={"url": command.url}, RECOVERY_URL=other)
    assert WARNING in work("--url", other, dotenv={"RECOVERY_URL": command.url})
    assert WARNING in work("--url", other, RECOVERY_URL=command.url)
    assert WARNING in work("--url", other)


def test_4_32_the_same_database_does_not_warn(work, command):
    alias = command.url.replace("sqlite:////", "sqlite:////./").replace("postgresql:", "postgresql+psycopg:")
    assert WARNING not in work("--url", alias, options={"url": command.url})
    assert WARNING not in work(RECOVERY_URL=command.url)


@only_postgresql
def test_4_32_other_tables_warn(work, command):
    migrate(command.url, table_prefix="b_")
    options = {"url": command.url, "table_prefix": "a_", "schema": "shop"}
    warnings = work("--table-prefix", "b_", "--schema", "public", options=options)
    assert "table_prefix='a_'" in warnings
    assert "schema='shop'" in warnings


@on_sqlite
def test_4_32_a_handler_that_loads_another_url_is_refused(work, command, tmp_path):
    """The worker would serve the default file, while the module's senders use the other database."""
    handler = ("--handler", "shop:export")
    dotenv = {"RECOVERY_URL": command.url}
    work("--url", command.url, source=handler, dotenv=dotenv)
    work(source=handler, dotenv={"RECOVERY_URL": f"sqlite:///{tmp_path}/./recovery/recovery.db"})
    work(source=handler, dotenv=dotenv, RECOVERY_URL=command.url)
    ran = command.run("work", *handler, "--drain")
    assert (ran.code, "sets RECOVERY_URL" in ran.err) == (2, True)
