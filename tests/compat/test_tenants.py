"""Workers, senders and services of earlier releases run beside tenants (clauses 17.11 and 17.12)."""

import pytest

from recovery import InvalidEnvelope, Later, Message, Misconfigured, Queue
from recovery.storage.log import warn_once
from recovery.worker import Worker
from tests.plugins.commands import Command, unpack_release
from tests.plugins.databases import only_sqlite
from tests.plugins.service import Api

pytestmark = pytest.mark.slow
WORK = ("work", "--handler", "shop:handler", "--as", "shop")
SHOP = """
from recovery.handlers import Retry

def handler(payload, claim):
    if payload.get("fails") and claim.attempt == 1:
        raise Retry(0)
"""


@pytest.fixture
def release():
    return "0.9.0"


@pytest.fixture
def old(tmp_path, command, release):
    folder = tmp_path / "old"
    folder.mkdir()
    unpack_release(release, folder)
    old = Command(folder, command.url)
    for each in (old, command):
        (each.folder / "shop.py").write_text(SHOP)
    yield old
    old.close()


@pytest.fixture
def queue(command):
    with Queue.open(command.url, principal="shop") as queue:
        yield queue


def test_17_11_release_0_9_0_sends_works_and_fires_schedules(queue, old, command):
    queue.limit("default", per_tenant=1)
    retried = queue.send("default", {"fails": True}, tenant="a").task_id
    queue.add_schedule("daily", "@daily", Message("default", {}, tenant="b"))
    for arguments in ((*WORK, "--once"), ("send", "--as", "shop", "old"), ("schedule", "run", "daily")):
        old.end(old.start(*arguments))
    assert (queue.task(retried).attempts, queue.queues()[0].limit.per_tenant) == (1, 1)
    command.run(*WORK, "--drain")
    assert [(task.tenant, task.state) for task in queue.tasks(newest=False)] == [("a", "done"), *[(None, "done")] * 2]


@only_sqlite
def test_17_11_a_service_of_0_9_0_refuses_tenants_by_name(queue, old, monkeypatch):
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("shop", sends_to=["default"], operates=True))
    with Queue.open(Api(old).url) as remote:
        remote.send("default", {})
        for call in (remote.tasks, remote.count_tasks, lambda tenant: remote.send("default", {}, tenant=tenant)):
            with pytest.raises(InvalidEnvelope, match="tenant"):
                call(tenant="a")
        with pytest.raises(Misconfigured, match="too old"):
            remote.limit("default", per_tenant=1)


@pytest.mark.parametrize("release", ["0.10.0"])
def test_17_12_release_0_10_0_keeps_running_and_ignores_pauses(queue, old):
    queue.limit("default", per_tenant=1)
    queue.pause("default", tenant="a")
    task_id = queue.send("default", {}, tenant="a").task_id
    assert [old.end(old.start(*words)).code for words in ((*WORK, "--drain"), ("limit", "default", "--remove"))] == [
        0,
        0,
    ]
    assert queue.task(task_id).state == "done"
    queue.limit("default", per_tenant=1)
    assert queue.queues()[0].limit.paused_tenants == ()


@only_sqlite
@pytest.mark.parametrize("release", ["0.10.0"])
def test_17_12_through_a_service_of_0_10_0_only_the_task_waits(queue, old, monkeypatch, caplog):
    def handler(payload):
        raise Later(30, whole_tenant=True)

    warn_once.cache_clear()
    queue.limit("default", per_tenant=1)
    queue.send_all([Message("default", {}, tenant="a")] * 2)
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("worker", works_on=["default"]))
    with Queue.open(Api(old).url) as remote:
        assert [Worker(remote, handler).step() for _ in range(3)] == [True, True, False]
    assert (queue.queues()[0].later, caplog.text.count("too old for whole_tenant=True")) == (2, 1)
