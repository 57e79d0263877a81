"""Release 0.9.0 and today's code share workflows whose steps leave uncommitted changes (clause 11.37)."""

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from recovery import Queue
from recovery.worker import Worker
from tests.plugins.commands import Command, unpack_release, wait_for
from tests.plugins.databases import only_sqlite
from tests.plugins.service import Api

pytestmark = pytest.mark.slow
WORK = ("work", "--handler", "shop:handler", "--as", "shop")
SHOP = """
import sqlalchemy as sa, sqlalchemy.orm

def handler(payload, task):
    if payload["depth"]:
        return task.call("default", payload | {"depth": payload["depth"] - 1})
    with sa.orm.Session(sa.create_engine("sqlite://")) as session:
        session.execute(sa.text("CREATE TABLE credits (cents)"))
        task.once(lambda: session.execute(sa.text("INSERT INTO credits VALUES (7)")).rowcount)
        getattr(session, payload["end"])()
    task.sleep(0)
"""


@pytest.fixture
def old(tmp_path, command):
    folder = tmp_path / "old"
    folder.mkdir()
    unpack_release("0.9.0", folder)
    old = Command(folder, command.url)
    for each in (old, command):
        (each.folder / "shop.py").write_text(SHOP)
    yield old
    old.close()


@pytest.fixture
def queue(command):
    with Queue.open(command.url, principal="shop") as queue:
        yield queue


@pytest.mark.parametrize("depth", [0, 2])
def test_11_37_nothing_advises_a_plain_retry_of_a_task_that_0_9_0_has_failed(queue, old, depth):
    task_id = queue.send("default", {"depth": depth, "end": "close"}).task_id
    old.end(old.start(*WORK, "--drain"))
    assert str(queue.retry_warnings([task_id])).count("not committed") == 1
    assert "not committed" not in str(queue.retry_warnings([task_id], from_start=True))
    assert [group.retry_command for group in queue.overview().attention[-1].groups] == [None]
    assert queue.explain(task_id).next.endswith(f"{task_id[:12]} --from-start")
    assert "\\n" not in str(queue.explain(task_id))


def test_11_37_release_0_9_0_continues_and_shows_a_task_with_a_marked_step(queue, old, command):
    task_id = queue.send("default", {"depth": 0, "end": "close"}).task_id
    command.run(*WORK, "--once")
    assert (queue.task(task_id).state, len(queue.explain(task_id).steps)) == ("pending", 2)
    for arguments in ((*WORK, "--drain"), ("show", task_id)):
        assert old.end(old.start(*arguments)).code == 0
    assert queue.task(task_id).state == "done"


@only_sqlite
def test_11_37_with_a_service_of_0_9_0_there_is_only_the_warning(queue, old, command, monkeypatch):
    monkeypatch.setenv("RECOVERY_TOKEN", command.run("token", "create", "shop", "--work", "default").out.strip())
    for end in ("commit", "close"):
        queue.send("default", {"depth": 0, "end": end})
    command.url = Api(old).url
    assert "left uncommitted changes" in command.run(*WORK, "--drain").err
    assert [task.state for task in queue.tasks()] == ["done", "done"]


@only_sqlite
@pytest.mark.parametrize("moment", ["before a send", "before the step", "before its commit"])
def test_6_11_a_running_worker_goes_on_after_the_service_is_rolled_back(queue, old, command, monkeypatch, moment):
    api = Api(command)

    def roll_back_if(is_due):
        if is_due and not rollbacks:
            api.kill()
            rollbacks.append(old.start("serve", "--port", api.port))
            wait_for(api.listens)

    def handler(payload, task):
        with Session(sa.create_engine("sqlite://")) as session:
            session.execute(sa.text("CREATE TABLE credits (cents)"))
            roll_back_if(moment == "before a send")
            remote.send("mail", {}, message_id="receipt")
            roll_back_if(moment == "before the step")
            task.once(lambda: session.execute(sa.text("INSERT INTO credits VALUES (7)")).rowcount)
            roll_back_if(True)
            session.commit()
        task.sleep(0)

    rollbacks = []
    outcomes = []
    task_id = queue.send("default", {}, tenant="a").task_id
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("shop", works_on=["default"], sends_to=["mail"]))
    with Queue.open(api.url) as remote:
        Worker(remote, handler, report=outcomes.append).run(drain=True)
    assert [outcome.error for outcome in outcomes] == [None, None]
    assert (queue.task(task_id).state, queue.count_tasks(queue="mail")) == ("done", 1)
