"""What a user pastes, mistypes or prints by accident."""

import subprocess

import pytest

from recovery import Queue
from recovery.agents.command import CommandHandler
from recovery.worker import Worker
from tests.plugins.commands import line, on_sqlite

pytestmark = on_sqlite


def test_a_printed_id_can_be_pasted_into_a_shell(command):
    for message_id in ("C:\\new\\a.txt", "it's", "it's $HOME", "'\"\\", "a\u200db\xa0'c"):
        sent = command.run("send", "--as", "me", stdin=line(message_id)).out
        for output in (sent, command.run("list", "--limit", 1).out):
            pasted = subprocess.check_output(["bash", "-c", f"printf %s {output.split('  ')[-1]}"])
            assert pasted.decode() == message_id


@pytest.mark.slow
def test_draining_an_unknown_queue_warns(command):
    """A queue whose tasks have all ended is no mistake."""
    command.run("cancel", *command.send(line("a")))
    ran = command.run("work", "--drain", "--queue", "defualt", "--queue", "default", "--handler", "work_of:ok")
    assert ran.code == 0
    assert "'defualt'" in ran.err
    assert "'default'" not in ran.err


def test_output_that_is_not_utf_8_is_stored_as_bytes(command, monkeypatch):
    """A replacement character that the program itself prints is valid."""
    monkeypatch.setenv("XDG_DATA_HOME", str(command.folder))
    with Queue.open(command.url, principal="me") as queue:
        for output, result in ((r"Gr\357\277\275n", "Gr\ufffdn"), (r"Gr\374n\n", {"recovery:bytes": "R3L8bgo="})):
            task_id = queue.send("default", {}).task_id
            Worker(queue, CommandHandler(queue, ["printf", output])).run(once=True)
            assert queue.task(task_id).result == result


@pytest.mark.slow
def test_a_function_as_the_app_may_be_a_factory(command):
    ran = command.run("work", "--app", "work_of:ok", "--once")
    assert ran.code == 2
    assert "'MODULE:NAME()'" in ran.err
