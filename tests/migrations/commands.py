"""Other commands that the upgrade tests run: Alembic, and `recovery` of release 0.2.0."""

import os
import subprocess
import sys

import pytest

from recovery import migrate
from tests.plugins.commands import ROOT, Command, unpack_release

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
    """The command of 0.2.0 on today's tables."""
    unpack_release("0.2.0", tmp_path)
    (tmp_path / "firm.py").write_text(FIRM)
    migrate(empty_url)
    command = Command(tmp_path, empty_url)
    yield command
    command.close()


def alembic(*arguments, **environment):
    """Run Alembic's own command in the checkout, and return what it prints."""
    command = [sys.executable, "-m", "alembic", *arguments]
    environment = {**os.environ, **environment}
    ended = subprocess.run(command, cwd=ROOT, env=environment, check=False, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout
