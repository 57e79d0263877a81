"""`recovery list`, `retry` and `cancel`."""

import pytest

from recovery import Receiver
from tests.plugins.commands import line, on_sqlite


@pytest.mark.slow
@on_sqlite
def test_failed_tasks_run_again(command):
    """`list` shows what failed and why, `retry` runs it again, and then it is no longer listed as failed."""
    first, second, third = command.send(*[line(name, max_attempts=1, payload={"card": "x"}) for name in "abc"])
    command.run("work", "--handler", "work_of:raises", "--drain")
    _, *rows = command.run("list", "--state", "failed").out.splitlines()
    assert [row.split()[0] for row in rows] == [third[:12], second[:12], first[:12]]
    assert all("ValueError" in row for row in rows)
    assert "3 tasks are failed" in command.run("retry", "--state", "failed", "--dry-run").err
    (again,) = command.run("retry", "a", "--as", "me", "--why", "mended", "--json").json_lines()
    assert not again["duplicate"]
    assert command.run("retry", "--state", "failed").out.count("retried") == 2
    assert command.run("list", "--state", "failed").err == "No tasks match.\n"
    assert command.run("work", "--handler", "work_of:ok", "--drain").out == "done     'a'\ndone     'b'\ndone     'c'\n"
    assert "by 'me': mended" in command.run("show", first[:8]).out.replace("\n            ", " ")
    refused = command.run("retry", first)
    assert (refused.code, refused.out) == (1, "")


@on_sqlite
def test_cancel(command):
    """A task is cancelled by its message id. A second time, and for an unknown one, the command fails."""
    command.send(line("a"))
    assert command.run("cancel", "a", "--dry-run").err == "1 task is pending.\n"
    assert command.run("cancel", "a", "--why", "not needed").out == "cancelled  'a'\n"
    assert "not needed" in command.run("list").out
    for unknown in ("a", "b"):
        ran = command.run("cancel", unknown)
        assert (ran.code, ran.out, len(ran.err.splitlines())) == (1, "", 1)


@on_sqlite
def test_pages(command):
    """A page ends with the option that shows the next one."""
    command.send(*map(line, "abcde"))
    first = command.run("list", "--limit", 2)
    option = first.err.removeprefix("5 tasks match. There are more: add ").split()
    second = command.run("list", "--limit", 3, *option)
    assert [row.split()[-1] for ran in (first, second) for row in ran.out.splitlines()[1:]] == [
        f"'{name}'" for name in "edcba"
    ]
    assert second.err == "5 tasks match.\n"


@pytest.mark.slow
@on_sqlite
def test_filters(command):
    """`list`, `retry` and `cancel` choose tasks in the same way."""
    command.send(line("a-1"), line("a-2", queue="code"), line("b", queue="code"))
    assert command.run("list", "--queue", "code", "--message", "a-", "--since", "1h").out.count("a-") == 1
    assert command.run("list", "--until", "1h").err == "No tasks match.\n"
    assert command.run("cancel", "--queue", "code", "--dry-run").err == "2 tasks are open.\n"
    assert command.run("cancel", "--queue", "code").out == "cancelled  'a-2'\ncancelled  'b'\n"
    for wrong in (["list", "--since", "soon"], ["retry", "a-1", "--state", "failed"]):
        ran = command.run(*wrong)
        assert (ran.code, ran.out) == (2, "")


@pytest.mark.slow
@on_sqlite
def test_replay(command, receiver_url):
    """A reply that was refused is delivered again when its receiver is mended."""
    (task,) = command.send(line("a", deadline=1))
    with Receiver.open(receiver_url) as receiver:
        receiver.accept(f"reply:{task}", "{}")
    assert command.run("deliver", "--to", receiver_url, "--drain").code == 1
    refused = command.run("replay", "--all", "--dry-run")
    assert refused.err.startswith("1 reply is dead")
    assert command.run("replay", "a", "--as", "me").out == "replayed  'a'\n"
    assert command.run("replay", "a").code == 1
    assert command.counts().delivery["pending"] == 1
