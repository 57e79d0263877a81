"""The service of 97fd088 takes the steps of this release's workers, and its worker replays them."""

import subprocess

import pytest

from recovery import Queue, migrate
from recovery.testing import run_claimable
from tests.plugins.commands import ROOT, Command, on_sqlite
from tests.plugins.service import Api
from tests.plugins.steps import attention

pytestmark = pytest.mark.slow
FIRM = """
from sqlalchemy.orm import DeclarativeBase, Mapped, make_transient_to_detached, mapped_column
class Base(DeclarativeBase):
    pass
class Customer(Base):
    __tablename__ = "customers"
    name: Mapped[str] = mapped_column(primary_key=True)
def refund(customer):
    return customer.name
def handler(payload, task):
    make_transient_to_detached(customer := Customer(name="ann"))
    try:
        raise KeyError
    except KeyError:
        names = [task.once(refund, customer), task.once(refund, customer)]
        task.call("echo", {})
    return names
"""


@pytest.fixture
def released(tmp_path, empty_url):
    """The command of 97fd088 on today's tables."""
    archive = subprocess.check_output(["git", "archive", "97fd088", "recovery", "migrations"], cwd=ROOT)
    subprocess.run(["tar", "x"], input=archive, cwd=tmp_path, check=True)
    (tmp_path / "firm.py").write_text(FIRM)
    migrate(empty_url)
    command = Command(tmp_path, empty_url)
    yield command
    command.close()


@on_sqlite
def test_9_2_cleanups_and_rows_meet_97fd088(released):
    exec(FIRM, firm := {"__name__": __name__})
    with Queue.open(released.url, principal="firm") as queue:
        token = queue.create_token("firm", sends_to=["echo"], works_on=["default"])
        task_id = queue.send("default", {}).task_id
        with Queue.open(Api(released).url.replace("//", f"//:{token}@")) as remote:
            run_claimable(remote, firm["handler"])
        queue.finish(queue.claim("w", ["echo"]), None)
        released.end(released.start("work", "--as", "firm", "--handler", "firm:handler", "--once"))
        assert (queue.task(task_id).result, attention(queue)) == (["ann", "ann"], {})
