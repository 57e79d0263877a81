"""A worker with slots, by the service's URL (clauses 4.12 and 6.9)."""

import asyncio

import pytest

from recovery import App, Message, WorkerPause
from recovery.handlers import Finish, Later
from recovery.testing import run_claimable, sent
from tests.plugins.databases import only_sqlite


@pytest.mark.slow
def test_4_12_slots_by_the_service(remote, clock):
    """Every kind of ending arrives, and a message that the token may not send fails its task alone."""
    app, barrier = App(), asyncio.Barrier(5)

    @app.handler("default", slots=5, backoff=7)
    async def handler(payload):
        await barrier.wait()
        if payload["n"] == 4:
            raise Later(9)
        return Finish(1 / payload["n"], [Message("secret" if payload["n"] == 2 else "code", {})])

    for n in range(5):
        remote.send("default", {"n": n})
    run_claimable(remote, app)
    tasks = [(task.state, task.attempts, task.available_at - clock.now) for task in sent(remote, "default")]
    assert tasks == [("pending", 1, 7), ("done", 1, 0), ("failed", 1, 0), ("done", 1, 0), ("pending", 0, 9)]
    assert len(sent(remote, "code")) == 2


def test_4_17_pauses_are_reported(remote, queue, clock):
    pause = WorkerPause("code", "not signed in", clock.now + 5)
    remote.note_worker("w", ["code"], pauses=[pause])
    assert queue.workers()[0].pauses == (pause,)
    clock.advance(5)
    assert queue.workers()[0].pauses == ()


@only_sqlite
@pytest.mark.parametrize("field", ["updates", "demands", "isolated_from"])
def test_6_9_an_exchange_needs_the_rights(api, remote, queue, unchanged, field):
    """Neither another's claim nor another's queue can be reached."""
    for _ in range(2):
        remote.send("code", {})
    claim = remote.claim("w", ["code"])
    used = {"task_id": claim.task_id, "owner": claim.owner, "fence": claim.fence}
    items = {"updates": {"claim": used, "action": "finish"}, "demands": {"queues": ["code"], "limit": 1}}
    other = queue.create_token("other", works_on=["default"])
    with unchanged():
        status, _ = api.call("POST", "/v1/exchanges", {field: [items.get(field, "code")]}, other)
    assert status == (404 if field == "updates" else 403)
