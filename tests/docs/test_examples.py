"""The programs in examples/ run on both databases, and the guides show exactly these programs."""

import asyncio
import contextlib
import os
import re
import runpy
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
import yaml
from sqlalchemy.ext.asyncio import create_async_engine

from recovery import Queue
from recovery.testing import redirect_async
from tests.package.environments import run
from tests.plugins.commands import ROOT, wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.ports import free_port

pytestmark = pytest.mark.slow
EXAMPLES = ROOT / "examples"
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
SOURCES = sorted({*EXAMPLES.glob("*/*.py"), *EXAMPLES.glob("*/*.toml")} - {EXAMPLES / "muse/muse.py"})


@contextlib.contextmanager
def running(*command, **variables):
    environment = os.environ | {"PATH": PATH, **variables}
    with subprocess.Popen(command, cwd=EXAMPLES / "workflow", env=environment, start_new_session=True) as process:
        try:
            yield process
        finally:
            os.killpg(process.pid, signal.SIGTERM)


@pytest.mark.parametrize("source", SOURCES, ids=lambda source: str(source.relative_to(EXAMPLES)))
def test_a_guide_shows_the_same_text(source):
    assert any(source.read_text() in page.read_text() for page in (ROOT / "docs").rglob("*.md"))


@pytest.mark.parametrize(
    ("name", "printed"),
    [
        ("flask", r"done +reward"),
        ("fastapi", r"done .* in 'mail'"),
        ("workflow", "shipped for 500 cents"),
        ("webhooks", r"received evt_\w+ order.paid"),
    ],
)
def test_one_command_runs_it(name, printed, backend, empty_url, tmp_path):
    url = "" if backend == "sqlite" else empty_url.replace("postgresql:", "postgresql+psycopg:")
    variables = {"PATH": PATH, "DATABASE_URL": url, "PORT": str(free_port())}
    for _ in range(2 if url else 1):  # The second run meets the rows of the first.
        assert re.search(printed, run(EXAMPLES / name / "run", cwd=tmp_path, **variables))


def test_the_team_asks_and_goes_on(database_url):
    with (
        running(EXAMPLES / "team/run", DATABASE_URL=database_url, PORT=str(free_port())),
        Queue.open(database_url, principal="boss") as queue,
    ):
        wait_for(queue.questions)
        (question,) = queue.questions()
        queue.answer(question.task_id, "yes")
        assert queue.wait(question.caller, 60).result == "Fixed the cart."


@only_postgresql
def test_the_commands_of_the_compose_file(backend, empty_url):
    services = yaml.safe_load((EXAMPLES / "compose/compose.yaml").read_text())["services"]
    migrate, work, serve = (shlex.split(services[name]["command"]) for name in ("migrate", "worker", "page"))
    run(*migrate, cwd=ROOT, PATH=PATH, RECOVERY_URL=empty_url)
    port = str(free_port())
    serve = [{"0.0.0.0": "127.0.0.1", "8040": port}.get(word, word) for word in serve]
    with (
        running(*work, RECOVERY_URL=empty_url),
        running(*serve, RECOVERY_URL=empty_url),
        Queue.open(empty_url, principal="shop") as queue,
    ):
        queue.emit("paid:7", {"cents": 500}, to="orders")
        assert queue.wait(queue.send("orders", {"order": 7}).task_id, 60).result == "shipped for 500 cents"
        run("curl", "-sf", "--retry", 9, "--retry-connrefused", f"http://127.0.0.1:{port}/openapi.json", cwd=ROOT)


def test_the_fastapi_shop_cancels_the_task_that_its_status_shows(tmp_path):
    shop = runpy.run_path(str(EXAMPLES / "fastapi/shop.py"))
    export = shop["app"].task(lambda: None, name="export", key="export", if_open="unique")

    async def click_twice_and_cancel():
        engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/shop.db")
        client = httpx.AsyncClient(transport=httpx.ASGITransport(shop["api"]), base_url="http://shop")
        async with redirect_async(shop["app"], engine) as queue, client:
            first, second = await export.send_async(), await export.send_async()
            await asyncio.to_thread(queue.claim, "test")
            await client.delete(f"/tasks/{second.task_id}")
            task = await asyncio.to_thread(queue.task, first.task_id)
            unknown = await client.delete("/tasks/unknown")
        await engine.dispose()
        return task.state, unknown.status_code

    assert asyncio.run(click_twice_and_cancel()) == ("cancelled", 404)
