"""The program of docs/tasks/live-progress.md."""

import asyncio
import json

import pytest
from starlette.testclient import TestClient

from recovery import AsyncQueue, progress
from recovery.testing import run_claimable
from tests.docs.guides.examples import example

pytestmark = pytest.mark.slow


@pytest.fixture
def page(database_url, monkeypatch):
    monkeypatch.setenv("RECOVERY_URL", database_url)
    exec(example("live-progress", "# live.py"), names := {})
    return names


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop", clock=None)


def test_a_reconnect_gets_the_current_state_and_follows_a_retry_to_its_end(page, queue):
    def fails(payload):
        progress("two\nlines", 0.5)
        raise KeyError

    async def watch():
        async with AsyncQueue.open() as reader:
            first = await anext(page["events"](reader, task_id))
            again = page["events"](reader, task_id)
            assert await anext(again) == first
            queue.cancel(task_id)
            queue.retry(task_id)
            queue.run_now(queue.task(task_id).retried_as)
            queue.finish(queue.claim("w"), None)
            return first, [event async for event in again]

    task_id = queue.send("default", {}).task_id
    run_claimable(queue, fails)
    first, rest = asyncio.run(watch())
    assert json.loads(first.removeprefix("data: "))["fraction"] == 0.5
    assert (first.count("\n"), rest) == (2, ['event: end\ndata: {"state": "done"}\n\n'])


def test_the_stream_ends_however_the_task_ends(page, queue):
    task_ids = {state: queue.send(state, {}).task_id for state in ("done", "failed", "cancelled")}
    task_ids |= {"expired": queue.send("nobody", {}, expires_in=0.5).task_id, "unknown": "0" * 64}
    queue.finish(queue.claim("w", ["done"]), None)
    queue.fail(queue.claim("w", ["failed"]), "no", retryable=False)
    queue.cancel(task_ids["cancelled"])
    with TestClient(page["api"]) as client:
        for state, task_id in task_ids.items():
            assert client.get(f"/tasks/{task_id}/events").text.endswith(f'event: end\ndata: {{"state": "{state}"}}\n\n')
