from typing import Any

import pytest

from recovery import Queue, Receiver
from tests.plugins.commands import line, on_sqlite, wait_for


@pytest.mark.slow
@on_sqlite
def test_each_reply_is_delivered_once(command, receiver_url):
    """`--once` delivers one reply, `--drain` the others."""
    tasks = command.send(*[line(name, deadline=1) for name in "abc"])
    (first,) = command.run("deliver", "--to", receiver_url, "--once", "--json").json_lines()
    assert first == {"reply_id": f"reply:{tasks[0]}", "state": "sent", "duplicate": False}
    rest = command.run("deliver", "--drain", RECOVERY_RECEIVER_URL=receiver_url)
    assert (rest.code, rest.out, rest.err) == (0, "sent     'b'\nsent     'c'\n", "")
    with Receiver.open(receiver_url) as receiver:
        assert receiver.effect_count() == 3


@pytest.mark.slow
@on_sqlite
def test_what_the_receiver_answers(command, receiver_url):
    """A reply may be there already, even with other content; then it is dead."""
    first, second = command.send(line("a", deadline=1), line("b", deadline=1))
    with Queue.open(command.url) as queue, Receiver.open(receiver_url) as receiver:
        payloads: dict[str, Any] = {reply.task_id: reply.payload for reply in queue.replies()}
        receiver.accept(f"reply:{first}", payloads[first])
        receiver.accept(f"reply:{second}", "{}")
    sent, dead, see = command.run("deliver", "--to", receiver_url, "--drain").out.splitlines()
    assert sent == "sent     'a'  The receiver already had it."
    assert dead.startswith("dead     'b'  ")
    assert "different content" in dead
    assert see == f"         See: recovery show {second[:12]}"


def test_7_11_several_receivers(command, receiver_url, new_migrated):
    """Each gets the replies to its own name, and a receiver that is away holds up no other."""
    command.send(*[line(name, deadline=1, reply_to=None if name == "none" else "agent-a") for name in ("a", "none")])
    command.run("send", "--as", "agent-b", stdin=line("b", deadline=1))
    other_url = new_migrated()
    away = "agent-c=postgresql://me@127.0.0.1:1/away"
    process = command.start("deliver", "--to", f"agent-a={receiver_url}", "--to", f"agent-b={other_url}", "--to", away)
    wait_for(lambda: command.counts().delivery["sent"] == 2)
    process.terminate()
    ran = command.end(process)
    assert (ran.code, sorted(ran.out.splitlines())) == (0, ["sent     'a'", "sent     'b'"])
    for url in (receiver_url, other_url):
        with Receiver.open(url) as receiver:
            assert receiver.effect_count() == 1


@pytest.mark.slow
@on_sqlite
def test_an_effect_for_each_reply(command, receiver_url):
    """`--apply` names the function that is called in the receiver's transaction. `--as` chooses the replies."""
    command.send(line("a", deadline=1))
    apply = ("--apply", "work_of:note_reply", "--drain")
    assert command.run("deliver", "--to", receiver_url, "--as", "somebody", *apply).out == ""
    assert command.run("deliver", "--to", receiver_url, "--as", "agent-a", *apply).out == "sent     'a'\n"
    assert "deadline reached" in (command.folder / "replies").read_text()
