"""Being woken through the service (9.12)."""

import asyncio
import threading

import pytest

from recovery import AsyncQueue, Queue
from tests.plugins.commands import on_sqlite
from tests.plugins.service import Api


@pytest.mark.slow
@on_sqlite
def test_9_12_a_remote_worker_is_woken_and_nothing_is_claimed(command, monkeypatch):
    """The long poll needs the right to work on the queues. A coroutine that waits for the result is woken, too."""

    async def finish_and_wait(claim):
        async with AsyncQueue.open(api.url) as remote, asyncio.timeout(30):
            task, _ = await asyncio.gather(remote.wait(claim.task_id, 600), remote.finish(claim, 7))
        return task

    api, woken = Api(command), threading.Event()
    with Queue.open(command.url) as queue:
        token = queue.create_token("shop", sends_to=["mail"], works_on=["idle", "mail"])
    monkeypatch.setenv("RECOVERY_TOKEN", token)
    monkeypatch.setattr("recovery.queue.queue.POLL_SECONDS", (600, 600))
    path = "/v1/queues/idle/claimable?also="
    with Queue.open(api.url) as remote, remote.runtime.watch_tasks(["idle", "mail"], woken.set):
        assert api.call("GET", path + "mail&wait=0.05", token=token) == (200, [])
        assert api.call("GET", path + "secret", token=token)[0] == 403
        assert not woken.is_set()
        remote.send("mail", {})
        assert woken.wait(30)
        assert api.call("GET", path + "mail", token=token) == (200, ["mail"])
        assert asyncio.run(finish_and_wait(remote.claim("w", ["mail"]))).result == 7
