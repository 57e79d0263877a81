"""Released workers keep running while the tables are migrated, and then share the work with new ones (9.2)."""

from collections import Counter

import pytest

from recovery import Queue, migrate
from recovery.compat.releases import LAST_RELEASE, releases_since
from tests.plugins.commands import Command, unpack_release, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.long_module]
SHOP = """
import pathlib, time, recovery
def handler(payload):
    with pathlib.Path(__file__).parent.with_name("runs").open("a") as runs:
        runs.write(f"{payload['n']}\\n")
    time.sleep(0.02)
    if payload["n"] % 10 == 0:
        raise recovery.Permanent("no such order")
    return recovery.__file__
"""


@pytest.fixture(params=releases_since("0.3.0"))
def commands(request, tmp_path, empty_url):
    """The commands of both releases. Python prefers the package in the folder where it runs."""
    old, new = (Command(tmp_path / name, empty_url) for name in ("old", "new"))
    for command in (old, new):
        command.folder.mkdir()
        (command.folder / "shop.py").write_text(SHOP)
    unpack_release(request.param, old.folder)
    yield old, new
    old.close()
    new.close()


def test_9_2_released_workers_run_through_the_upgrade(commands, tmp_path):
    (old, new), work = commands, ("work", "--handler", "shop:handler", "--concurrency", 2)
    assert old.end(old.start("migrate")).code == 0
    workers = [old.start(*work)]
    assert old.end(old.start("send", "--as", "me", "--payload", '{"n": 1}')).code == 0
    wait_for((tmp_path / "runs").exists)
    migrate(old.url)
    workers += [new.start(*work), old.start(*work)]
    with Queue.open(old.url, principal="me") as queue:
        wait_for(lambda: len(queue.workers()) == 6)
        for number in range(2, 201):
            queue.send("default", {"n": number})
        wait_for(lambda: not queue.count_tasks(state="open"))
        versions = Counter(task.result for task in queue.tasks(state="done", limit=1000))
        assert (versions.total(), len(versions), queue.count_tasks(state="failed")) == (180, 2, 20)
    assert sorted(map(int, (tmp_path / "runs").read_text().split())) == list(range(1, 201))
    for command in commands:
        assert "no such order" in command.end(command.start("status")).out
    for worker in workers:
        worker.terminate()
        assert old.end(worker).code == 0


@pytest.mark.parametrize("commands", ["0.2.0", "0.5.0", LAST_RELEASE], indirect=True)
def test_9_1_a_deploy_is_rolled_back_without_touching_the_tables(commands):
    old, _ = commands
    migrate(old.url)
    with Queue.open(old.url, principal="me") as queue:
        task_id = queue.send("default", {"n": 1}).task_id
        assert old.end(old.start("migrate")).code == 0
        assert old.end(old.start("work", "--handler", "shop:handler", "--drain")).code == 0
        assert queue.task(task_id).result.startswith(str(old.folder))
    migrate(old.url, report=pytest.fail)
