"""The program of docs/tasks/progress.md."""

import asyncio
import json
import shutil
import subprocess

import pytest
from starlette.testclient import TestClient

from recovery import AsyncQueue, progress
from recovery.testing import run_claimable
from tests.docs.guides.examples import example

pytestmark = pytest.mark.slow


@pytest.fixture
def page(database_url, monkeypatch):
    monkeypatch.setenv("RECOVERY_URL", database_url)
    exec(example("tasks/progress", "# live.py"), names := {})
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


BROWSER = """
const taskId = "a", bar = {}, label = {};
const answers = [["message", {fraction: 0.5}], ["error"], ["error"], ["end", {state: "done"}]];
const setTimeout = (call, _, argument) => setImmediate(call, argument);
class EventSource {  // It never reconnects by itself, as after a 502.
  constructor() {
    const [type, data] = answers.shift();
    setImmediate(() => { this["on" + type]?.({data: JSON.stringify(data)}); if (!this.isClosed) this.onerror?.(); });
  }
  addEventListener(type, call) { this["on" + type] = call; }
  close() { this.isClosed = true; }
}
process.on("exit", () => console.log(bar.value, label.textContent));
"""


@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node")
def test_the_browser_connects_again_after_a_proxys_error_until_the_end():
    program = BROWSER + example("tasks/progress", "new EventSource")
    assert subprocess.run(["node"], input=program, capture_output=True, text=True, check=True).stdout == "0.5 done\n"


def test_the_stream_ends_however_the_task_ends(page, queue):
    task_ids = {state: queue.send(state, {}).task_id for state in ("done", "failed", "cancelled")}
    task_ids |= {"expired": queue.send("nobody", {}, expires_in=0.5).task_id, "unknown": "0" * 64}
    queue.finish(queue.claim("w", ["done"]), None)
    queue.fail(queue.claim("w", ["failed"]), "no", retryable=False)
    queue.cancel(task_ids["cancelled"])
    with TestClient(page["api"]) as client:
        for state, task_id in task_ids.items():
            assert client.get(f"/tasks/{task_id}/events").text.endswith(f'event: end\ndata: {{"state": "{state}"}}\n\n')
