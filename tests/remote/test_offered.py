"""A queue that calls a service offers what clause 6.10 lists, and refuses the rest."""

import asyncio
import inspect
import re

import pytest

from recovery import AsyncQueue, Misconfigured, Queue, open_async_engine
from tests.plugins.commands import ROOT, on_sqlite

NEED_NO_DATABASE = {"open", "close", "session", "quiet"}


def listed_in_the_contract():
    contract = " ".join(next((ROOT / "docs").rglob("contract.md")).read_text().split())
    return set(re.findall(r"`(\w+)`", re.search(r"- 6\.10 .*?It offers(.*?)They work", contract)[1]))


def public_names(kind):
    return {name for name in dir(kind) if not name.startswith("_")} - NEED_NO_DATABASE


@on_sqlite
def test_6_10_it_offers_the_listed_methods_and_refuses_all_others(remote):
    listed = listed_in_the_contract()
    assert public_names(type(remote)) == listed
    for name in public_names(Queue) - listed:
        with pytest.raises(Misconfigured, match="does not support"):
            member = getattr(remote, name)
            assert inspect.isfunction(getattr(Queue, name)), name
            member()


@on_sqlite
def test_6_10_it_is_a_queue_and_knows_no_other_names(remote):
    assert isinstance(remote, Queue)
    assert not hasattr(remote, "sned")


@on_sqlite
def test_6_10_it_joins_no_transaction(remote, api, database_url):
    """A token must not lead to writes in whatever database `on` is given."""

    async def send():
        engine = open_async_engine(database_url)
        try:
            async with AsyncQueue.open(api.url) as queue, engine.begin() as connection:
                await queue.on(connection).send("code", {})
        finally:
            await engine.dispose()

    with api.queue.engine.begin() as connection, pytest.raises(Misconfigured, match="does not support"):
        remote.on(connection).send("code", {})
    with pytest.raises(Misconfigured, match="does not support"):
        asyncio.run(send())
    assert remote.tasks() == []
