"""Arguments with an order, unset fields and time zones pass between this release and the last (4.20, 6.11, 9.2)."""

import json
import shutil
import subprocess
import sys

import pytest

from recovery import Queue, migrate
from recovery.storage.migrate import downgrade
from recovery.storage.upgrades.releases import LAST_RELEASE, RELEASES
from recovery.testing import run_claimable
from tests.plugins.commands import Command, unpack_release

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
    assert queue.task(task_id).result == WITH_DETAILS
    assert queue.task(binary_id).result == "ff"
    assert queue.send(shop["MESSAGE"], message_id="old").duplicate
    queue.add_schedule("old", "0 3 * * *", shop["MESSAGE"])


def test_9_2_a_schedule_that_the_last_release_replaces_loses_its_details(old, queue, shop):
    queue.add_schedule("s", "0 3 * * *", shop["MESSAGE"])
    run_old(old, "queue.add_schedule('s', '0 3 * * *', scan.message(b'a'), replace=True)")
    task_id = queue.run_schedule("s").task_id
    run_claimable(queue, shop["app"])
    assert queue.task(task_id).result == "61"


def test_9_2_work_that_0_11_0_has_begun_keeps_its_arguments(old, queue, shop):
    """That release sorts the dict. In the sender's order, the receipts would be swapped, and a price exported twice."""
    shutil.rmtree(old.folder / "recovery")
    unpack_release("0.11.0", old.folder)
    task_ids = [queue.send(shop[name].message(shop["PRICES"])).task_id for name in ("bill", "export")]
    downgrade(old.url, RELEASES["0.12.0"].revision)
    run_old(old, "[Worker(queue, app).run(once=True) for _ in range(2)]")
    migrate(old.url)
    assert queue.task(task_ids[1]).state == "pending"
    task_ids += [queue.send(shop[name].message(shop["PRICES"])).task_id for name in ("bill", "export")]
    run_claimable(queue, shop["app"])
    for question in queue.questions():
        queue.answer(question.task_id, "yes", by="clerk")
    run_claimable(queue, shop["app"])
    results = [queue.task(task_id).result for task_id in task_ids]
    assert results[0] == results[2] == {"tea": "TEA", "cake": "CAKE"}
    assert list(map(list, results)) == [["cake", "tea"]] * 2 + [["tea", "cake"]] * 2
