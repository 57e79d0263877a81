"""A token's rate."""

import asyncio
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from recovery import AsyncQueue, Queue
from tests.plugins.commands import line, on_sqlite
from tests.plugins.service import ApiInThread

MESSAGE = {"to": "default", "payload": {}}


def limited(queue, rate):
    return queue.create_token("bot", sends_to=["default"], works_on=["default"], rate=rate)


def send(api, token, body=MESSAGE):
    status, _, headers = api.page("/v1/tasks", json.dumps(body), Authorization=f"Bearer {token}")
    return status, headers.get("retry-after")


def at_each_429(call):
    def wrap(app):
        async def watched(scope, receive, send):
            async def watch(message):
                if message.get("status") == 429:
                    call()
                await send(message)

            await app(scope, receive, watch)

        return watched

    return wrap


def test_14_12_past_the_rate_nothing_is_stored(api, queue, clock, unchanged):
    token, second, free = limited(queue, "3/minute"), limited(queue, "3/minute"), limited(queue, None)
    assert (send(api, token + "x")[0], send(api, token, [MESSAGE] * 3)[0]) == (401, 202)
    with unchanged():
        assert [send(api, token, [MESSAGE] * n) for n in (1, 3, 4)] == [(429, "20"), (429, "60"), (422, None)]
    assert (send(api, second)[0], send(api, free, [MESSAGE] * 9)[0]) == (202, 202)
    clock.advance(20)
    assert [send(api, token)[0] for _ in range(2)] == [202, 429]
    clock.advance(86_400)
    assert [send(api, token)[0] for _ in range(4)] == [202, 202, 202, 429]


@on_sqlite
def test_14_13_work_goes_on_but_a_retry_counts(api, queue, monkeypatch):
    token = limited(queue, "1/day")
    monkeypatch.setenv("RECOVERY_TOKEN", token)
    with Queue.open(api.url) as remote:
        task_id = remote.send("default", {}).task_id
        assert remote.fail(remote.renew(remote.claim("w")), "no", retryable=False) == "failed"
    assert api.call("POST", f"/v1/tasks/{task_id}/retry", {}, token)[0] == 429


@pytest.mark.parametrize("rounds", [2, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
def test_14_12_two_services_share_a_rate(api, queue, clock, database_url, rounds):
    token = limited(queue, "2/minute")
    with ApiInThread(database_url, clock=clock) as other, ThreadPoolExecutor(4) as threads:
        for _ in range(rounds):
            assert sorted(threads.map(lambda one: send(one, token)[0], [api, other] * 2)) == [202, 202, 429, 429]
            clock.advance(60)


@pytest.mark.slow
@on_sqlite
def test_14_14_the_command_waits_and_sends_a_file_that_is_longer_than_the_rate(command, clock):
    token = command.run("token", "create", "bot", "--send", "default", "--rate", "2/second").out.strip()
    assert "2/second" in command.run("token", "list").out
    with ApiInThread(command.url, at_each_429(lambda: clock.advance(1)), clock=clock) as api:
        ran = command.run("send", "--url", api.url, stdin="\n".join(map(line, "abcd")) + "\n", RECOVERY_TOKEN=token)
    assert (ran.code, ran.out.count("stored"), clock.now) == (0, 4, 1001)


def test_14_14_a_coroutine_that_waits_can_be_cancelled(queue, database_url, monkeypatch):
    async def cancel_second(url):
        async with AsyncQueue.open(url) as remote:
            await remote.send("default", {})
            waiting = asyncio.create_task(remote.send("default", {}))
            assert await asyncio.to_thread(refused.wait, 60)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting

    refused = threading.Event()
    monkeypatch.setenv("RECOVERY_TOKEN", limited(queue, "1/minute"))
    with ApiInThread(database_url, at_each_429(refused.set)) as api:
        asyncio.run(cancel_second(api.url))
    assert len(queue.tasks()) == 1
