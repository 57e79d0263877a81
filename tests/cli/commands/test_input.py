"""`recovery send` with files, pipes and texts as people give them."""

import json
import os
import sys
from unittest import mock

import pytest

from recovery import Queue
from recovery.cli.input.files import has_unread_input
from tests.plugins.commands import line, on_sqlite
from tests.plugins.garbage import reaches_recursion_limit


def payloads(command):
    with Queue.open(command.url) as queue:
        return [task.payload for task in queue.tasks(newest=False)]


@on_sqlite
def test_a_file_of_messages_is_read_and_any_other_argument_is_a_text(command):
    for name, content in {"a.jsonl": line("a"), "b": line("b"), "bad.jsonl": "{x"}.items():
        (command.folder / name).write_text(content)
    for arguments in (["a.jsonl"], ["--file", "b"], ["b"], ["-"], ["--text", "a.jsonl"], ["x" * 5000]):
        ran = command.run("send", "--as", "me", *arguments, stdin=line("c"))
        assert (ran.code, ran.err) == (0, "")
    assert "There is no file 'missing.jsonl'" in command.run("send", "--as", "me", "missing.jsonl").err
    assert "give each a message_id" in command.run("send", "--as", "me", "--id", "once", "a.jsonl").err
    assert command.run("send", "--as", "me", ".").code == 0
    assert command.run("send", "--as", "me", "bad.jsonl").code == 1
    for arguments in (["--file", "missing"], ["--file", "."], ["a.jsonl", "b"], ["fix", "it"], ["x", "--text", "y"]):
        assert command.run("send", "--as", "me", *arguments).code == 2
    texts = ["a.jsonl", "x" * 5000, "."]
    assert payloads(command) == [{"n": 1}] * 3 + [{"prompt": text} for text in texts]


@on_sqlite
@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("orders.csv", b"order,email\r\n7,a@example.com\r\n", "must be a JSON object"),
        ("orders.txt", "order\temail\r\n".encode("utf-16"), "must be a JSON object"),
        ("orders.json", b'[{"order": 7}]', "unknown field, 'order'"),
        ("orders.jsonl", b'{"title": "Refund"}\n', "payload is missing"),
        ("orders.xls", b"\xd0\xcf\x11\xe0", "not valid UTF-8"),
        ("notes.md", b"# Notes", "no comments"),
        ("none.json", b"[]", "has no messages"),
        ("deploy", b"", "has no messages"),
    ],
)
def test_2_15_a_file_without_messages_is_refused_and_the_advice_works(command, name, content, cause):
    (command.folder / name).write_bytes(content)
    ran = command.run("send", "--as", "me", name)
    assert (ran.code, payloads(command)) == (1, [])
    for words in (cause, "--text", "--attach"):
        assert words in " ".join(ran.err.split())
    assert command.run("send", "--as", "me", "--text", name).code == 0
    assert payloads(command) == [{"prompt": name}]


@on_sqlite
def test_a_file_name_is_not_taken_for_the_text_of_an_attachment_or_a_continuation(command):
    (command.folder / "notes").write_text("Fix the cart.")
    for arguments in (["notes"], ["--attach", "notes"], ["--continue", "fix"]):
        ran = command.run("send", "--as", "me", "notes", *arguments)
        assert (ran.code, "--text" in ran.err) == (2, True)
    assert payloads(command) == []


@on_sqlite
def test_input_that_is_declared_to_be_messages_may_be_empty(command):
    (command.folder / "none.jsonl").touch()
    for arguments in (["--file", "none.jsonl"], ["-"], []):
        ran = command.run("send", "--as", "me", *arguments, stdin="")
        assert (ran.code, "Nothing was sent" in ran.err) == (0, True)


@on_sqlite
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_2_15_the_messages_before_damaged_bytes_are_stored(command, encoding):
    text = f"{line('a')}\r\n{line('b')}\r\n\udc00{line('c')}"
    (command.folder / "m").write_bytes(text.encode(encoding, "surrogatepass"))
    ran = command.run("send", "--as", "me", "m")
    assert (ran.code, command.counts().received) == (1, 2)
    assert ran.err.startswith(f"Error: Line 3 was refused. It is not valid {encoding.upper()[:5]}")
    assert "--attach" not in ran.err


@on_sqlite
def test_attachments_follow_the_text(command):
    (command.folder / "notes").write_text("Zoë", encoding="utf-16")
    command.run("send", "--as", "me", "Review", "--attach", "-", "--attach", "notes", stdin="DIFF")
    command.run("send", "--as", "me", "Review", "-", stdin="DIFF")
    too_large = command.run("send", "--as", "me", "--attach", "-", stdin="x" * (2**25 + 1))
    assert "larger than 33554432 bytes" in too_large.err
    assert "binary" in command.run("send", "--as", "me", "--attach", "/dev/zero").err
    assert payloads(command) == [{"prompt": "Review\n\nDIFF\n\nnotes:\nZoë"}, {"prompt": "Review\n\nDIFF"}]


@pytest.mark.parametrize("data", ["", "the next line of a shell loop"])
def test_piped_data_is_noticed_but_not_consumed(data):
    reading, writing = os.pipe()
    os.write(writing, data.encode())
    os.close(writing)
    with os.fdopen(reading) as pipe, mock.patch.object(sys, "stdin", pipe):
        assert has_unread_input() == bool(data)
        assert os.read(reading, 100).decode() == data


@on_sqlite
def test_a_list_from_powershell(command):
    messages = [
        {"to": "mail", "priority": 3.0, "run_at": "2090-01-05T08:00:00.0000000+01:00", "payload": {"name": "Zoë"}}
    ]
    (command.folder / "m.json").write_text(json.dumps(messages, indent=4), encoding="utf-16", newline="\r\n")
    assert command.run("send", "--as", "me", "m.json").code == 0
    (task,) = command.run("list", "--json").json_lines()
    assert (task["queue"], task["available_at"], task["payload"]) == ("mail", 3787282800, {"name": "Zoë"})


@on_sqlite
@reaches_recursion_limit
def test_a_refusal_names_the_true_cause(command):
    causes = {
        b'{"payload": {"name": "Zo\xeb"}}': "not valid UTF-8",
        b'{"payload": {}, "run_at": "2030-01-05 08:00"}': "run_at has no time zone",
        b'{"payload": {}, "deadline": "05/01/2030"}': "deadline must be an ISO 8601 time",
        b"// orders": "no comments",
        b'{"payload": {}}, "priority": 3}': "follows its closing brace",
        b'{"payload": {},\n  "priority" 3}': "at line 3, column 14",
        b'{"payload": {}, "to": "a", "queue": "b"}': "different queues",
        b'{"payload": ' + b"[" * 1_000_000: "at most 32 levels",
        b'{"payload": ' + b"1" * 5000 + b"}": "too many digits",
        b"[" + line("a").encode(): "(item 2 of the list) was refused. The input ends before the ]",
    }
    for content, cause in causes.items():
        (command.folder / "m").write_bytes(line("a").encode() + b"\r\n" + content)
        ran = command.run("send", "--as", "me", "m")
        assert (ran.code, ran.err[:14]) == (1, "Error: Line 2 "), ran.err
        assert cause in ran.err, ran.err
    assert command.counts().received == 1


@pytest.mark.slow
def test_a_batch_keeps_exactly_the_messages_before_a_refusal(command):
    lines = [line(f"m-{number}") for number in range(3100)]
    lines[0], lines[3050] = '{"payload": {}}', line("m-7", payload={})
    ran = command.run("send", "--as", "me", stdin="\n".join(lines))
    assert (ran.code, len(ran.out.splitlines()), command.counts().received) == (1, 3050, 3050)
    assert "Line 3051 was refused" in ran.err
    assert "would be stored twice" in ran.err
