import dataclasses
import json
import signal

import pytest

from recovery import Message, Queue
from tests.plugins.commands import line, on_sqlite, wait_for

SECRET = "c4n4ry"


def test_each_line_becomes_a_task(command):
    """Blank lines, CRLF and a byte order mark are no problem. A message that is sent again is a duplicate."""
    ran = command.run("send", "--as", "agent-a", stdin=f"\ufeff{line('a')}\r\n\n{line('ü')}\n{line('a')}")
    assert (ran.code, ran.err) == (0, "")
    states, ids, names = zip(*[text.split() for text in ran.out.splitlines()], strict=True)
    assert (states, names) == (("stored", "stored", "duplicate"), ("'a'", "'ü'", "'a'"))
    assert ids[0] == ids[2] != ids[1]
    (again,) = command.run("send", "--as", "agent-a", "--json", stdin=line("a")).json_lines()
    assert (again["ack"], again["task_id"][:12], again["duplicate"]) == ("stored", ids[0], True)
    assert command.counts().received == 2


@on_sqlite
@pytest.mark.parametrize(
    ("refused", "reason"),
    [
        ('{"message_id": "' + SECRET, "not valid JSON"),
        (f'"{SECRET}"', "must be a JSON object with a payload"),
        (line("b", priorty=SECRET), "unknown field, 'priorty'. Did you mean 'priority'?"),
        (line("b", priority=10), "priority"),
        (line("a", payload={"secret": SECRET}), "already stored with different content"),
    ],
    ids=["half a line", "a text", "an unknown key", "a wrong value", "the same id"],
)
def test_a_refused_line_ends_the_command(command, refused, reason):
    """The error has the number of the line, but no content. Only the lines before it are stored."""
    ran = command.run("send", "--as", "agent-a", stdin=f"{line('a')}\n{refused}\n{line('z')}")
    assert (ran.code, len(ran.out.splitlines()), len(ran.err.splitlines())) == (1, 1, 1)
    assert ran.err.startswith("Error: Line 2 was refused. ")
    assert reason in ran.err
    assert SECRET not in ran.err
    assert command.counts().received == 1


@pytest.mark.slow
def test_a_message_is_stored_before_the_next_is_read(command):
    """A program that sends line by line gets each answer at once. Ctrl-C ends the command with 130."""
    process = command.start("send", "--as", "agent-a", "--json")
    process.stdin.write(line("a") + "\n")
    process.stdin.flush()
    assert json.loads(process.stdout.readline())["ack"] == "stored"
    assert command.counts().received == 1
    process.send_signal(signal.SIGINT)
    ran = command.end(process)
    assert ran.code == 130
    assert "Traceback" not in ran.err


@pytest.mark.slow
def test_send_a_text_and_wait_for_the_answer(command):
    """Standard output has the answer alone."""
    sender = command.start("send", "--as", "me", "--to", "code", "--wait", "Fix it.")
    wait_for(lambda: command.counts().received)
    worked = command.work("answers", "--queue", "code")
    assert worked.out.startswith("done")
    ran = command.end(sender)
    assert (ran.code, ran.out) == (0, "I have done this: Fix it.\n")


@pytest.mark.slow
@on_sqlite
def test_wait(command):
    """It prints the result, or says why there is none."""
    command.send(line("good"), line("bad", payload={"card": "x"}), line("open", queue="code"))
    for function in ("ok", "permanent"):
        command.work(function)
    good, bad, still_open = (command.run("wait", name, "--timeout", 0.1) for name in ("good", "bad", "open"))
    assert (good.code, good.out, good.err) == (0, '{"n": 1}\n', "")
    assert (bad.code, bad.out) == (1, "")
    assert "The task is failed" in bad.err
    assert (still_open.code, still_open.out) == (1, "")
    assert "has not ended yet" in still_open.err
    assert "'code', but no worker serves the queue" in still_open.err


@on_sqlite
def test_a_key_is_for_the_text_and_for_lines_without_their_own(command):
    keyed = ("send", "--as", "agent-a", "--key", "k", "--if-open", "skip")
    command.run(*keyed, "The holder.")
    command.run(*keyed, stdin="\n".join([line("a"), line("b"), line("c", key="own")]))
    counts = command.counts()
    assert (counts.open["pending"], counts.open["blocked"], counts.ended["cancelled"]) == (2, 1, 1)


@on_sqlite
def test_max_attempts_is_for_a_text_and_the_default_of_a_file(command):
    send = ("send", "--as", "me", "--max-attempts")
    command.run(*send, 1, "Pay.")
    command.run(*send, 2, stdin=f"{line('a')}\n{line('b', max_attempts=5)}")
    assert "from 1 to 10" in command.run(*send, 0, "Pay.").err
    with Queue.open(command.url) as queue:
        assert [task.max_attempts for task in queue.tasks(newest=False)] == [1, 2, 5]


FLAGS = {
    "to": ("--to", "mail", "mail"),
    "payload": ("--payload", '{"n": 1}', {"n": 1}),
    "message_id": ("--id", "m", "m"),
    "priority": ("--priority", "5", 5),
    "max_attempts": ("--max-attempts", "7", 7),
    "delay": ("--delay", "10m", 600),
    "expires_in": ("--expires-in", "90", 90),
    "run_at": ("--run-at", "2100-01-01T01:00+01:00", 4_102_444_800),
    "deadline": ("--deadline", "4102448400", 4_102_448_400),
    "reply_to": ("--reply-to", "ann", "ann"),
    "key": ("--key", "k", "k"),
    "if_open": ("--if-open", "skip", "skip"),
    "tenant": ("--tenant", "7", 7),
    "budget_usd": ("--budget-usd", "2.5", 2.5),
    "keep": ("--keep", "1h", 3600),
    "title": ("--title", "A title", "A title"),
    "traceparent": ("--traceparent", f"00-{'a' * 32}-{'b' * 16}-01", f"00-{'a' * 32}-{'b' * 16}-01"),
}


@pytest.mark.parametrize("left_out", [("delay", "expires_in"), ("run_at", "deadline")])
def test_each_option_of_a_message_has_a_flag(command, database_url, left_out):
    """The same message from Python is a duplicate."""
    assert FLAGS.keys() == {member.name for member in dataclasses.fields(Message)} - {
        "carried",
        "details",
        "payload_hashes",
        "aliases",
    }
    flags = {name: flag for name, flag in FLAGS.items() if name not in left_out}
    ran = command.run("send", "--as", "me", *(word for flag in flags.values() for word in flag[:2]))
    assert (ran.code, ran.err) == (0, "")
    with Queue.open(database_url, principal="me") as queue:
        ack = queue.send(Message(**{name: value for name, (_, _, value) in flags.items()}))
        assert (ack.duplicate, queue.task(ack.task_id).title) == (True, "A title")
        assert queue.task(ack.task_id).traceparent == FLAGS["traceparent"][2]


@on_sqlite
def test_flags_are_the_defaults_of_a_file(command, database_url):
    """A message's own time also replaces a duration."""
    lines = [{"message_id": "a", "payload": {}}, {"message_id": "b", "payload": {}, "priority": 1, "run_at": 4e9}]
    flags = ("--priority", "5", "--delay", "1h", "--no-reply")
    assert command.run("send", "--as", "me", *flags, stdin="\n".join(map(json.dumps, lines))).code == 0
    expected = [{"priority": 5, "delay": 3600}, {"priority": 1, "run_at": 4e9}]
    with Queue.open(database_url, principal="me") as queue:
        for name, options in zip("ab", expected, strict=True):
            assert queue.send("default", {}, message_id=name, reply_to=None, **options).duplicate


@on_sqlite
@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (("--delay", "soon"), "like 30s"),
        (("--run-at", "2100-01-01T08:00"), "--run-at with a UTC offset"),
        (("--deadline", "600"), "--deadline with a UTC offset"),
        (("--delay", "0", "--run-at", "2100-01-01T08:00Z"), "--delay or --run-at, not both"),
        (("--reply-to", "ann", "--no-reply"), "not both"),
        (("--priority", "10"), "from 0 to 9"),
        (("--no-reply", "--continue", "m"), "Leave them out"),
    ],
)
def test_a_wrong_flag_sends_nothing(command, flags, text):
    ran = command.run("send", "--as", "me", "--text", "hello", *flags)
    assert ran.code == 2
    assert text in " ".join(ran.err.split())
    assert command.counts().received == 0


@on_sqlite
def test_a_file_cannot_be_awaited_with_keep(command):
    ran = command.run("send", "--as", "me", "--keep", "1m", "--wait", stdin=line("a"))
    assert ran.code == 2
    assert "--wait or --keep" in " ".join(ran.err.split())
