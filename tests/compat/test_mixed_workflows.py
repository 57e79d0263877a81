"""The last release and this one take turns with a workflow that sends, sleeps and catches (clauses 11.38 to 11.40)."""

import time
from contextlib import closing

import pytest

from recovery import Queue
from recovery.storage.upgrades.releases import LAST_RELEASE
from tests.plugins.commands import Command, unpack_release

pytestmark = pytest.mark.slow
DAY = 86_400
SHOP = """
from recovery import App

app = App()

class Declined(Exception): ...

def charge():
    raise Declined

@app.task(queue="mail")
def mail(): ...

@app.task(steps=True, permanent=Declined, backoff=0, name="pay")
def pay(task):
    try:
        task.once(charge)
        outcome = "paid"
    except Declined:
        outcome = "declined"
    task.ask("boss", "Go on?")
    return outcome

@app.task(steps=True, name="trial")
def trial(task):
    mail.send()
    task.ask("boss", "Go on?")
    task.sleep(0)
    task.sleep(14 * 86_400)
"""


@pytest.fixture
def queue(command):
    with Queue.open(command.url, principal="shop") as queue:
        yield queue


@pytest.fixture
def old(tmp_path, command):
    (folder := tmp_path / "old").mkdir()
    unpack_release(LAST_RELEASE, folder)
    with closing(Command(folder, command.url)) as old:
        for each in (old, command):
            (each.folder / "shop.py").write_text(SHOP)
        yield old


def run_once(release):
    release.end(release.start("work", "--app", "shop:app", "--as", "shop", "--queue", "default", "--once"))


def test_11_40_the_last_release_catches_an_error_that_this_one_has_stored(queue, command, old):
    task_id = queue.send("default", {"recovery:function": "pay"}).task_id
    run_once(command)
    queue.answer(queue.questions()[0].task_id, "yes", by="boss")
    run_once(old)
    assert queue.task(task_id).result == "declined"


@pytest.mark.parametrize(("options", "state"), [([], "pending"), (["--expires-in", "10d"], "failed")])
def test_11_38_a_request_of_the_last_release_goes_on_and_keeps_a_named_deadline(queue, command, old, options, state):
    payload = '{"recovery:function": "trial"}'
    old.end(old.start("send", "--as", "shop", "--id", "trial", "--payload", payload, *options))
    run_once(old)
    queue.answer(queue.questions()[0].task_id, "yes", by="boss")
    for _ in range(2):
        run_once(command)
    task = queue.explain("trial").task
    assert (task.state, task.deadline > time.time() + 20 * DAY) == (state, state == "pending")
    assert queue.count_tasks(queue="mail") == 1
    assert old.end(old.start("show", "trial")).code == 0
