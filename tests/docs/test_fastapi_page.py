"""The shop of docs/web/fastapi.md, as the page has it."""

import asyncio
import contextlib
import re
import runpy

import pytest
import sqlalchemy as sa

from recovery import Queue
from recovery.handlers import current_claim
from recovery.testing import run_claimable_async
from tests.docs.doc_blocks import run
from tests.plugins.commands import ROOT
from tests.plugins.ports import free_port

PAGE = (ROOT / "docs/web/fastapi.md").read_text()
PROGRAM, SESSION = re.findall(r"```(?:python|console)\n(.*?)```", PAGE, re.DOTALL)[:2]
COMMANDS = "\n".join(re.findall(r"^\$ (.*)", SESSION, re.MULTILINE))


def async_url(url):
    return url.replace("sqlite:", "sqlite+aiosqlite:").replace("postgresql:", "postgresql+psycopg:")


def stock_changes(engine):
    with engine.connect() as connection:
        return connection.scalars(sa.text("SELECT quantity FROM stock_changes")).all()


@pytest.mark.slow
def test_a_handler_that_runs_twice_changes_the_stock_once(database_url, engine, tmp_path, monkeypatch):
    """The first attempt loses its claim before it ends."""
    (tmp_path / "shop.py").write_text(PROGRAM)
    monkeypatch.setenv("SHOP_DATABASE", async_url(database_url))
    shop = runpy.run_path(str(tmp_path / "shop.py"))
    app, purchase, claims = shop["app"], shop["Purchase"](email="ann@example.com", quantity=2), []

    async def scenario(queue):
        @app.around
        @contextlib.contextmanager
        def lose_the_first_claim():
            if claim := current_claim():
                claims.append(claim)
            if len(claims) == 1:
                queue.release(claim)
            yield

        async with shop["lifespan"](shop["api"]):
            await shop["place_order"](purchase)
            await run_claimable_async(queue, app)

    with Queue.open(database_url, principal="shop") as queue:
        asyncio.run(scenario(queue))
        assert [claim.queue for claim in claims] == ["stock", "stock", "mail"]
        assert [task.payload["to"] for task in queue.tasks(queue="mail")] == ["ann@example.com"]
    assert stock_changes(engine) == [-2]


@pytest.mark.slow
def test_the_commands(database_url, engine, tmp_path):
    (tmp_path / "shop.py").write_text(PROGRAM)
    commands = COMMANDS.replace("8062", str(free_port()))
    commands = commands.replace("sqlite+aiosqlite:///shop.db", f"'{async_url(database_url)}'")
    printed = run("console", commands, tmp_path)
    assert "To ann@example.com: Your 2 items are on their way." in printed
    assert (len(re.findall(r"\bdone\b", printed)), stock_changes(engine)) == (2, [-2]), printed
    with Queue.open(database_url) as queue:
        assert ([task.state for task in queue.tasks()], queue.replies()) == (["done", "done"], [])
