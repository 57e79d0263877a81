"""Task functions and the setting `attempts_max` through the service."""

import asyncio
from datetime import timedelta

import pytest
import urllib3

from recovery import App, InvalidEnvelope, Message, Misconfigured, Queue
from recovery.testing import run_claimable, run_request
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite
from tests.plugins.earlier_warnings import _no_earlier_warnings as _no_earlier_warnings
from tests.plugins.service import ApiInThread


@pytest.mark.slow
def test_4_21_functions_with_a_token(queue, remote):
    app = App()
    last = app.task(lambda claim: claim.is_last_attempt, name="last", claim=True, max_attempts=1)
    known, unknown = remote.send_all([last.message(), Message("default", {"recovery:function": "new"})])
    run_claimable(remote, app)
    assert queue.task(known.task_id).result is True
    assert [each.task_ids for each in queue.overview().attention if each.kind == "function_unknown"] == [
        (unknown.task_id,)
    ]


@pytest.mark.slow
@pytest.mark.parametrize("times", [{"cron": "@daily", "zone": "Europe/Berlin"}, {"every": "1h"}])
def test_13_9_a_worker_with_a_token_starts_only_if_its_schedule_is_stored(open_queue, remote, clock, times, caplog):
    def app_with(**options):
        app = App()
        app.task(lambda: "billed", name="bill", **options)
        app.task(lambda: None, name="mail", queue="code")
        return app

    with pytest.raises(Misconfigured, match=r"bill has cron= or every=.* database's URL"):
        Worker(remote, app_with(**times))
    Worker(remote, app_with(**times), queues=["code"])
    queue = open_queue(principal="shop")
    run_claimable(queue, app_with(**times))
    Worker(remote, app_with(**times))
    assert "stored times" not in caplog.text
    Worker(remote, app_with(every="2h"))
    assert "stored times" in caplog.text
    clock.advance(86_400)
    (ack,) = queue.fire_schedules()
    run_claimable(remote, app_with(**times))
    assert queue.task(ack.task_id).result == "billed"


@pytest.mark.slow
def test_2_1_a_setting_raises_the_limit_of_attempts(open_queue, clock):
    """What is stored keeps its attempts for workers, retries and schedules without the setting."""
    usual, generous, app = open_queue(principal="shop"), open_queue(principal="shop", attempts_max=12), App()
    failing = app.task(lambda: 1 / 0, name="failing", max_attempts=12, backoff=0)
    with pytest.raises(InvalidEnvelope, match=r"from 1 to 10\..*attempts_max") as refusal:
        usual.send(failing.message())
    assert (refusal.value.field, refusal.value.limit) == ("max_attempts", 10)
    task = run_request(usual, app, generous.send(failing.message()).task_id)
    assert (task.state, task.attempts) == ("failed", 12)
    generous.add_schedule("often", "* * * * *", failing.message())
    clock.advance(60)
    acks = [usual.retry(task.task_id), *usual.fire_schedules()]
    assert [usual.task(ack.task_id).max_attempts for ack in acks] == [12, 12]


@on_sqlite
def test_6_10_the_limit_of_attempts_is_that_of_the_service(database_url, token):
    with ApiInThread(database_url, attempts_max=12) as api, Queue.open(api.url) as remote:
        assert remote.task(remote.send("code", {}, max_attempts=12).task_id).max_attempts == 12
        schemas = urllib3.request("GET", f"{api.url}/openapi.json").json()["components"]["schemas"]
        assert schemas["Message"]["properties"]["max_attempts"]["maximum"] == 12
        body, headers = {"to": "code", "payload": {}, "max_attempts": 13}, {"Authorization": f"Bearer {token}"}
        problem = urllib3.request("POST", f"{api.url}/v1/tasks", json=body, headers=headers).json()
        assert (problem["status"], problem["field"], problem["limit"]) == (422, "max_attempts", 12)


@pytest.mark.slow
def test_2_8_a_timedelta_goes_through_the_service(queue, remote, clock):
    minute = timedelta(minutes=1)
    task_id = remote.send("default", {}, delay=minute, expires_in=10 * minute).task_id
    assert queue.task(task_id).deadline == clock.advance(minute) + 600
    for end in (remote.release, lambda claim, **options: remote.fail(claim, "no", **options)):
        end(remote.claim("w"), delay=minute)
        assert queue.task(task_id).available_at == clock.advance(minute)
    with pytest.raises(TimeoutError):
        remote.wait(task_id, timedelta())
    remote.cancel(task_id)
    assert queue.task(remote.retry(task_id, expires_in=minute).task_id).deadline == clock.now + 60


@pytest.mark.slow
def test_4_41_a_worker_with_a_token_merges_splits_and_releases(queue, remote):
    """The second call stops the worker, so the last task is released, and stays ahead of a newer one."""
    app = App()
    calls = []

    @app.task(batch=10)
    def double(numbers: list[int], group: int):
        calls.append(numbers)
        assert len(numbers) < 4
        if 2 in numbers:
            remote.send(double.message([9], 1))
            worker.stop()
        return [2 * number for number in numbers]

    acks = remote.send_all([double.message([number], number // 4) for number in range(5)])
    worker = Worker(remote, app)
    worker.run(drain=True)
    assert calls == [[0, 1, 2, 3], [0, 1], [2, 3]]
    assert [remote.task(ack.task_id).result for ack in acks] == [[0], [2], [4], [6], None]
    assert remote.claim("w").task_id == acks[-1].task_id


def test_4_31_the_apps_async_queue_reaches_a_service(api, token):
    queue = App(url=api.url).get_async_queue()

    async def send_and_cancel():
        task_id = (await queue.send("code", {})).task_id
        await queue.cancel(task_id)
        return await queue.wait(task_id, 60)

    assert asyncio.run(send_and_cancel()).state == "cancelled"
