"""Arguments with an order, unset fields and time zones pass between this release and the last (4.20, 6.11, 9.2)."""

import json
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from recovery import App, Message, Queue, migrate
from recovery.storage.upgrades.releases import LAST_RELEASE
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.plugins.commands import Command, unpack_release, wait_for
from tests.plugins.databases import only_sqlite
from tests.plugins.service import Api

pytestmark = [pytest.mark.slow, pytest.mark.long_module]
SHOP = """
from datetime import datetime
from decimal import Decimal
from zoneinfo import ZoneInfo
import pydantic, recovery
from recovery.testing import run_claimable
from recovery.worker import Worker

app = recovery.App(principal="shop")

class Patch(pydantic.BaseModel):
    name: str | None = None
    at: datetime | None = None

PATCH = Patch(at=datetime(2027, 3, 25, 9, tzinfo=ZoneInfo("Europe/Berlin")))
PRICES = {"tea": Decimal(2), "cake": Decimal(4)}

@app.task
def update(patch: Patch, prices: dict[str, Decimal], photo: bytes, **others):
    assert (patch, prices, photo, others) == (PATCH, PRICES, b"text", {"z": 1, "a": 2})
    return [sorted(patch.model_fields_set), list(prices)]

@app.task
def scan(photo: bytes):
    return photo.hex()

@app.task(steps=True)
def bill(task, prices: dict[str, Decimal]):
    receipts = {name: task.once(str.upper, name) for name in prices}
    task.ask("clerk", "Paid?")
    return receipts

@app.task
def export(prices: dict[str, Decimal], done: str = ""):
    names = list(prices)[len(done.split()):]
    return recovery.NextChunk(done=f"{done} {names[0]}") if names else done.split()

MESSAGE = update.message(PATCH, PRICES, b"text", z=1, a=2)
"""
WITH_DETAILS = [["at"], ["tea", "cake"]]
WITHOUT_DETAILS = [["at", "name"], ["cake", "tea"]]


@pytest.fixture
def shop():
    names = {"__name__": "shop"}
    exec(SHOP, names)
    return names


@pytest.fixture
def old(tmp_path, empty_url):
    """The last release's command. Python prefers the package in the folder where it runs."""
    command = Command(tmp_path / "old", empty_url)
    command.folder.mkdir()
    (command.folder / "shop.py").write_text(SHOP)
    unpack_release(LAST_RELEASE, command.folder)
    migrate(empty_url)
    yield command
    command.close()


@pytest.fixture
def queue(old):
    with Queue.open(old.url, principal="shop") as queue:
        yield queue


def run_old(old, expression, url=None):
    """Evaluate an expression in the last release, and return its value."""
    program = f"""
from shop import *
import json
assert recovery.__file__.startswith({str(old.folder)!r})
with recovery.Queue.open({url or old.url!r}, principal="shop") as queue:
    print(json.dumps({expression}, default=str))
"""
    ran = subprocess.run([sys.executable, "-c", program], cwd=old.folder, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout.splitlines()[-1])


def test_9_2_the_last_release_runs_and_resends_what_this_one_sends(old, queue, shop):
    task_id = queue.send(shop["MESSAGE"], message_id="new").task_id
    binary_id = queue.send(shop["scan"].message(b"\xff")).task_id
    queue.add_schedule("new", "0 3 * * *", shop["MESSAGE"])
    sends = "[queue.send(MESSAGE, message_id=name).duplicate for name in ('new', 'old')]"
    schedules = "[queue.add_schedule(name, '0 3 * * *', MESSAGE) for name in ('new', 'old')]"
    assert run_old(old, f"[{sends}, {schedules}, run_claimable(queue, app)]")[0] == [True, False]
    assert queue.task(task_id).result == WITHOUT_DETAILS
    assert queue.task(binary_id).reason.startswith("invalid payload (photo)")
    assert queue.send(shop["MESSAGE"], message_id="old").duplicate
    queue.add_schedule("old", "0 3 * * *", shop["MESSAGE"])


def test_9_2_a_schedule_that_the_last_release_replaces_loses_its_details(old, queue, shop):
    queue.add_schedule("s", "0 3 * * *", shop["MESSAGE"])
    run_old(old, "queue.add_schedule('s', '0 3 * * *', scan.message(b'a'), replace=True)")
    task_id = queue.run_schedule("s").task_id
    run_claimable(queue, shop["app"])
    assert queue.task(task_id).result == "61"


def test_9_2_work_that_the_last_release_has_begun_keeps_its_arguments(old, queue, shop):
    """That release sorts the dict. In the sender's order, the receipts would be swapped, and a price exported twice."""
    task_ids = [queue.send(shop[name].message(shop["PRICES"])).task_id for name in ("bill", "export")]
    run_old(old, "[Worker(queue, app).run(once=True) for _ in range(2)]")
    assert queue.task(task_ids[1]).state == "pending"
    task_ids += [queue.send(shop[name].message(shop["PRICES"])).task_id for name in ("bill", "export")]
    run_claimable(queue, shop["app"])
    for question in queue.questions():
        queue.answer(question.task_id, "yes", by="clerk")
    run_claimable(queue, shop["app"])
    results = [queue.task(task_id).result for task_id in task_ids]
    assert results[0] == results[2] == {"tea": "TEA", "cake": "CAKE"}
    assert list(map(list, results)) == [["cake", "tea"]] * 2 + [["tea", "cake"]] * 2


@only_sqlite
def test_6_11_a_client_follows_an_upgrade_and_a_rollback_of_the_service(old, queue, shop, tmp_path, monkeypatch):
    """Each request with details is, in turn, the first one that meets the last release's service."""
    rights = {"sends_to": ["default", "other", "clerk"], "works_on": ["default", "other"]}
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("shop", **rights))
    new = Command(tmp_path, old.url)
    api = Api(old)

    def serve(command):
        api.kill()
        api.process = command.start("serve", "--port", api.port)
        wait_for(api.listens)

    with closing(new), ExitStack() as stack:
        sender = stack.enter_context(Queue.open(api.url))
        sender.send(shop["MESSAGE"])
        serve(new)
        sender.send(shop["MESSAGE"])
        bulk, finisher, chunker, stepper = (stack.enter_context(Queue.open(api.url)) for _ in range(4))
        sender.send(Message("other", {}))
        claim = finisher.claim("w", ["other"])
        serve(old)
        sender.send(shop["MESSAGE"])
        bulk.send_all([shop["MESSAGE"]])
        finisher.finish(claim, None, then=[shop["MESSAGE"]])
        run_claimable(queue, shop["app"])
        results = [task.result for task in queue.tasks(function="update", newest=False)]
        assert results == [WITHOUT_DETAILS, WITH_DETAILS, *[WITHOUT_DETAILS] * 3]

        export_id = queue.send(shop["export"].message(shop["PRICES"])).task_id
        Worker(chunker, shop["app"]).run(drain=True)
        assert queue.task(export_id).result == ["cake", "tea"]

        # The service is rolled back between the claim, which has details, and the first step.
        serve(new)
        app = App()

        @app.task(steps=True)
        def flow(task, prices: dict[str, int]):
            return task.once(serve, old) or task.call(shop["MESSAGE"])

        app.task(shop["update"].function)
        flow_id = queue.send(flow.message({"z": 1, "a": 2})).task_id
        Worker(stepper, app).run(drain=True)
        assert queue.task(flow_id).result == WITHOUT_DETAILS


@only_sqlite
def test_4_19_the_last_release_honours_ten_attempts_and_its_service_is_sent_three(old, queue, shop, monkeypatch):
    message = shop["scan"].using(message_id="m").message(b"a")
    task_id = queue.send(message).task_id
    assert run_old(old, "queue.send(scan.using(message_id='m').message(b'a')).duplicate")
    assert run_old(old, "[outcome.state for outcome in run_claimable(queue, app)]") == ["done"]
    assert queue.task(task_id).max_attempts == 10
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("shop", sends_to=["default"]))
    service = Api(old)
    with Queue.open(service.url) as sender:
        assert sender.send(message).duplicate
        assert queue.task(sender.send(shop["scan"].message(b"b")).task_id).max_attempts == 3


@only_sqlite
def test_17_1_limits_add_up_and_keep_a_pause_beside_the_last_release(old, queue, monkeypatch):
    queue.send("default", {}, tenant="a")
    queue.pause("default", tenant="a")
    assert run_old(old, "queue.claim('w')") is None
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("root", operates=True))
    with Queue.open(Api(old).url) as operator:
        operator.limit("default", rate="9/hour", running=1)
        operator.limit("default", running=None, backlog=5)
    assert str(queue.queues()[0].limit) == "9/hour, 10000 at a time for each tenant, a backlog of 5"
    assert queue.claim("w") is None
