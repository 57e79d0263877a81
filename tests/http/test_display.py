"""One rule shows users' text, in the commands and on the page: any script is readable, and nothing is hidden."""

import pytest

from recovery import Queue
from tests.plugins.commands import line, on_sqlite
from tests.plugins.steps import started

ORDINARY = [
    "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645",  # Persian
    "\u05e9\u05dc\u05d5\u05dd!\u200f",  # Hebrew
    "\u0e44\u0e1b\u200b\u0e21\u0e32",  # Thai
    "\u5c71\u7530\u3000\u592a\u90ce",  # Japanese
    "Vraiment\u202f? 5\xa0%",
    "Silben\xadtrennung",
    "\U0001f3f3\ufe0f\u200d\U0001f308",  # A joined emoji
    "\U0001f3f4\U000e0067\U000e0062\U000e0077\U000e006c\U000e0073\U000e007f",  # The flag of Wales
    "\U0001fae9",  # Newer than the Unicode tables of Python 3.11
]
HIDDEN = ["a\x1b[2J", "a\rb", "a\u202eb", "pay\u200bpal", "1\u200f2", "ok\U000e0041\U000e0042", "a\ufe01\ufe02"]


def asks(payload, task):
    return task.ask("boss", "\r\n".join(ORDINARY + HIDDEN), ["Oui\xa0!", "Non"])


def check_question(shown):
    assert [text for text in [*ORDINARY, "Oui\xa0!"] if text not in shown] == []
    assert [text for text in HIDDEN if text in shown or ascii(text)[1:-1] not in shown] == []
    assert shown.count("\\r") == shown.count("a\\rb")  # No line ends with one.


@on_sqlite
def test_1_6_a_question_in_a_terminal(command):
    with Queue.open(command.url, principal="firm") as queue:
        started(queue, asks)
    check_question(command.run("questions").out)


@on_sqlite
def test_1_6_a_question_on_the_page(api, open_queue):
    started(open_queue(principal="firm"), asks)
    path = f"/tasks/{api.queue.questions()[0].task_id}"
    check_question(api.page(path, None, Cookie=f"recovery={api.queue.create_token('boss', answers=True)}")[1])


@pytest.mark.parametrize("text", [ORDINARY[0], ORDINARY[6]], ids=["persian", "emoji"])
def test_1_6_a_list_has_ids_and_prompts_as_they_are_written(command, text):
    command.run("send", "--as", "me", "--text", f"to {text}")
    command.send(line(text))
    listed = command.run("list").out
    assert f"'to {text}'" in listed and f"'{text}'" in listed


@pytest.mark.slow
@on_sqlite
def test_1_6_a_traceback_has_no_control_characters(command):
    command.send(line("a"))
    (command.folder / "loud.py").write_text("def run(payload):\n    raise ValueError(chr(27) + '[2J')")
    ran = command.run("work", "--once", "--handler", "loud:run")
    assert "ValueError" in ran.err and "\x1b" not in ran.err + ran.out


@on_sqlite
def test_1_6_the_reason_of_a_pause_stays_in_its_line(command):
    command.send(line("a"))
    command.run("pause", "default", "--why", "deploy\nError: forged")
    assert "deploy\\nError: forged" in command.run("wait", "a", "--timeout", 0).err
