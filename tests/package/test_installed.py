"""Outside the checkout, installed from the wheel or from a git URL, everything works on both databases."""

import json
import os
import re
import shutil
import sys
import tomllib
from functools import cache, partial

import pytest
import uv

from recovery import Queue, Receiver, migrate
from tests.docs.doc_blocks import BLOCK
from tests.migrations.engines import ASYNC_ENGINES, each, table_names
from tests.package.environments import ROOT, new_environment, run

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.long_module]
in_benchmarks = pytest.mark.release(part="benchmarks")
CONTENTION = ("bench", "contention", "--full", "--tasks", 20, "--processes", 2, "--workers", 2, "--rounds", 1)
WORKERS_ROW = re.compile(r"^recovery work +2 +10 ", re.MULTILINE)


def wheel(folder):
    """Build the source archive, and from it the wheel."""
    run(uv.find_uv_bin(), "build", "--no-build-isolation", "--python", sys.executable, "--out-dir", folder, cwd=ROOT)
    return f"recovery[bench] @ {next(folder.glob('*.whl')).as_uri()}"


def copy_checkout(copy):
    shutil.copytree(ROOT, copy, ignore=shutil.ignore_patterns(".git", ".venv", ".*_cache", ".hosts", "__pycache__"))
    return copy


def git_url(folder):
    """Commit the files as they are now to a new repository."""
    copy = copy_checkout(folder / "repository")
    for arguments in (("init",), ("add", "."), ("commit", "--no-gpg-sign", "-m", "Copy")):
        run("git", "-c", "user.name=test", "-c", "user.email=test@example.invalid", *arguments, cwd=copy)
    return f"recovery[postgres] @ git+{copy.as_uri()}"


def git_url_with_bench(folder):
    return git_url(folder).replace("[postgres]", "[bench]")


@pytest.fixture(scope="session")
def installed(tmp_path_factory):
    """Returns the `recovery` command that was installed from a source."""

    @cache
    def install(source):
        folder = tmp_path_factory.mktemp(source.__name__)
        return new_environment(folder / "venv", sys.executable, source(folder)) / "recovery"

    return install


@pytest.mark.release(part="versions")
@pytest.mark.parametrize("source", [wheel, git_url])
def test_a_message_goes_its_whole_way(installed, source, empty_url, tmp_path):
    """Migrate, send, work and deliver; then the contention benchmark on the same database."""
    recovery = partial(run, installed(source), cwd=tmp_path, RECOVERY_URL=empty_url)
    (tmp_path / "add.py").write_text("def add(payload):\n    return sum(payload['numbers'])\n")
    (tmp_path / "sum.jsonl").write_text('{"message_id": "sum-1", "payload": {"numbers": [2, 3]}}\n')
    recovery("migrate")
    recovery("send", "--as", "me", "--file", "sum.jsonl")
    recovery("work", "--handler", "add:add", "--drain")
    recovery("deliver", "--to", empty_url, "--drain")
    with Queue.open(empty_url) as queue, Receiver.open(empty_url) as receiver:
        assert ([queue.task(task.task_id).result for task in queue.tasks()], receiver.effect_count()) == ([5], 1)
    assert WORKERS_ROW.search(recovery(*CONTENTION, "--url", empty_url))


@pytest.mark.parametrize("backend", ["sqlite", pytest.param("postgresql", marks=in_benchmarks)], indirect=True)
def test_the_wheel_runs_in_the_folder_of_the_checkout(installed, empty_url):
    """That is where `pip install .` leaves a newcomer."""
    assert WORKERS_ROW.search(run(installed(wheel), *CONTENTION, "--url", empty_url, cwd=ROOT))


def wheel_for_asyncio(folder):
    return wheel(folder).replace("[bench]", "[async,postgres]")


@each(ASYNC_ENGINES)
def test_the_async_example_of_the_repositories(installed, empty_url, tmp_path, driver, options):
    python = installed(wheel_for_asyncio).with_name("python")
    run(uv.find_uv_bin(), "pip", "install", "--python", python, "asyncpg", cwd=tmp_path)
    blocks = BLOCK.findall((ROOT / "docs/database/repositories.md").read_text())
    (example,) = (text for _, text in blocks if text.startswith("# async_shop.py"))
    url = driver + empty_url[empty_url.index(":") :]
    assert run(python, "-c", example, cwd=tmp_path, DATABASE_URL=url) == "Sending the mail for order 7\n"
    assert results(empty_url) == ["sent"]


FLASK_SHOP = """
import os

from flask import Flask
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = os.environ["DATABASE_URL"]
db = SQLAlchemy(app)
Migrate(app, db)
db.Table("orders", db.Column("id", db.Integer, primary_key=True))
"""


def oldest_alembic():
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    return next(name.replace(">=", "==") for name in dependencies if name.startswith("alembic"))


@pytest.mark.parametrize("alembic", [oldest_alembic(), "alembic"], ids=["oldest", "newest"])
def test_9_13_flask_migrate_as_it_comes_keeps_the_queues(empty_url, tmp_path, alembic):
    """The application neither imports recovery nor changes its `env.py`."""
    requirements = (wheel(tmp_path).replace("[bench]", "[postgres]"), alembic, "flask-migrate")
    programs = new_environment(tmp_path / "venv", sys.executable, *requirements)
    url = empty_url.replace("postgresql://", "postgresql+psycopg://")
    for prefix in ("", "mail_"):
        migrate(url, table_prefix=prefix)
    before = table_names(url)
    (tmp_path / "app.py").write_text(FLASK_SHOP)
    for command in ("init", "migrate", "upgrade", "check"):
        run(programs / "flask", "db", command, cwd=tmp_path, DATABASE_URL=url)
    assert set(table_names(url)) == {*before, "orders", "alembic_version"}


def readme_uses(folder):
    """Save the example of the README, and return the commands of its three first uses."""
    _, (_, example), _, _, *uses = BLOCK.findall((ROOT / "README.md").read_text())
    (folder / "shop.py").write_text(example)
    return [commands for _, commands in uses]


def results(url):
    with Queue.open(url) as queue:
        return [queue.task(task.task_id).result for task in queue.tasks()]


@pytest.mark.parametrize(
    ("source", "options"),
    [
        pytest.param(wheel, "--tasks 20 --workers 2", id="two workers"),
        pytest.param(wheel, "", id="as written", marks=in_benchmarks),
        pytest.param(git_url_with_bench, "--tasks 20 --workers 2", id="from git", marks=in_benchmarks),
    ],
)
def test_the_three_uses_of_the_readme(installed, backend, empty_url, tmp_path, source, options):
    """Only the URL differs between the databases. The container has the image of RECOVERY_POSTGRES_IMAGE."""
    by_url, migration, contention = readme_uses(tmp_path)
    url = empty_url.replace("postgresql://", "postgresql+psycopg://")
    shell = partial(run, "bash", "-euc", cwd=tmp_path, PATH=f"{installed(source).parent}:{os.environ['PATH']}")
    assert "confirm" in shell(by_url.replace("sqlite:///shop.db", f"'{url}'"))
    assert results(url) == ["Order 7 is confirmed."]
    assert "is ready" in shell(migration.replace("sqlite:///shop.db", f"'{url}'"))
    if backend == "postgresql":
        printed = shell(f"{contention.strip()} {options}")
        chart_and_verdict = printed.partition("Tasks per second on PostgreSQL in a container")[2]
        assert re.search(r"TaskRepository .* #+\n\nWith \d+ workers and PostgreSQL", chart_and_verdict)


def test_the_readme_on_a_fresh_clone(tmp_path):
    """`make demo` installs no tools, and all that the example needs."""
    clone = copy_checkout(tmp_path / "clone")
    assert "reply sending -> sent" in run("make", "demo", f"PYTHON={sys.executable}", cwd=clone)
    assert not {"pytest", "mypy", "ruff"} & {program.name for program in (clone / ".venv/bin").iterdir()}
    run("bash", "-ec", f". .venv/bin/activate\n{readme_uses(clone)[0]}", cwd=clone)
    assert results(f"sqlite:///{clone}/shop.db") == ["Order 7 is confirmed."]


@in_benchmarks
def test_the_extra_bench_starts_servers_and_draws(installed, tmp_path):
    printed = run(installed(wheel), *CONTENTION, "--embedded", "--out", ".", cwd=tmp_path)
    assert WORKERS_ROW.search(printed.partition("PostgreSQL:")[2])
    assert (tmp_path / "contention.png").exists()


@pytest.mark.release(part="tortures")
@pytest.mark.torture
def test_the_torture_needs_no_extra(installed, tmp_path):
    """It finds its own handlers in the installed package, and leaves nothing behind."""
    printed = run(installed(git_url), "torture", "--minutes", 0.1, "--json", cwd=tmp_path, TMPDIR=str(tmp_path))
    assert json.loads(printed)["done_by_recovery_work"] > 0
    assert list(tmp_path.iterdir()) == []
