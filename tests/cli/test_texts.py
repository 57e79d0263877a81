"""An id names one task, and whatever users write stays text in every command."""

import io
import itertools
import json
import re
import subprocess
import unicodedata
from unittest import mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from recovery import Queue
from tests.plugins.commands import line, on_sqlite

PIECES = [
    "-n",
    " ",
    "'",
    '"',
    "$(exit)",
    "\\",
    "[/b]",
    "{}",
    "%s",
    "reply:",
    "\u202e",
    "\u2028",
    "中",
    "👩‍💻",
    "*",
    "~",
]
CONTROLS = ["\x1b[2J", "\x1b]0;x\x07", "\x9b", "\r", "\n", "\b"]
NAMES = st.lists(st.sampled_from(PIECES) | st.characters(exclude_categories=["Cc", "Cs"]), min_size=1, max_size=8).map(
    "".join
)
TEXTS = st.lists(st.sampled_from(PIECES + CONTROLS), min_size=1, max_size=8).map("".join)
VALUES = (
    TEXTS | st.none() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.lists(TEXTS, max_size=1)
)
RESULTS = VALUES | st.dictionaries(st.sampled_from(["answer", "branch", "cost_usd", "tokens"]), VALUES)
HARMFUL = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069]")
WORST = "".join(PIECES + CONTROLS)
SERIAL = itertools.count()


class Terminal(io.StringIO):
    def isatty(self):
        return True


def shown(command, *arguments):
    """Run a command on a terminal. It must work, and print no control character."""
    with mock.patch("io.StringIO", Terminal):
        ran = command.run(*arguments, COLUMNS="80", TERM="dumb")
    assert ran.code in (0, 1), (arguments, ran)
    assert HARMFUL.findall(ran.out + ran.err) == [], (arguments, ran)
    return ran.out


def pasted(text, verb):
    """Return the arguments that a shell makes of a suggested command."""
    script = "recovery() { printf '%s\\0' \"$@\"; }; " + re.search(f"recovery {verb} .*", text)[0]
    return subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout.decode().split("\0")[:-1]


def check_commands(command, name, reason, result):
    name += f".{next(SERIAL)}"
    shown(command, "send", "--as", name, "--to", name, "--id", name, "--text", reason)
    unpause = pasted(shown(command, "pause", "--as", name, "--why", reason, "--", name), "unpause")
    shown(command, "status")
    shown(command, "doctor")
    shown(command, *unpause)
    with Queue.open(command.url) as queue:
        queue.note_worker(name, [name])
        queue.create_token("shop", sends_to=[name])
        queue.fail(queue.claim(name, [name]), reason, retryable=False)
        (task,) = command.run("list", "--json", "--queue", name).json_lines()
        assert [task[key] for key in ("message_id", "queue", "sender", "reason")] == [name, name, name, reason]
        for arguments in (
            ["list"],
            ["status"],
            ["token", "list"],
            ["wait", "--", name],
            ["retry", "--why", reason, "--", name],
        ):
            shown(command, *arguments)
        queue.finish(queue.claim(name, [name]), result)
    for arguments in (["wait"], ["show"], ["show", "--chain"], ["cancel"], ["replay"]):
        shown(command, *arguments, "--", name)
    (task,) = command.run("wait", "--json", "--", name).json_lines()
    assert (task["payload"], task["result"]) == ({"prompt": reason}, result)


@pytest.mark.slow
def test_the_worst_texts_go_through_every_command(command):
    check_commands(command, "".join(PIECES), WORST, {"answer": WORST, "branch": WORST, "cost_usd": "0.50"})


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("count", [4, pytest.param(60, marks=pytest.mark.release(part="soaks"))])
def test_any_text_is_unchanged_in_json_and_harmless_elsewhere(command, count):
    @settings(
        derandomize=True, database=None, deadline=None, max_examples=count, suppress_health_check=list(HealthCheck)
    )
    @given(NAMES, TEXTS, RESULTS)
    def check(name, reason, result):
        check_commands(command, name, reason, result)

    check()


@pytest.mark.slow
def test_8_5_an_id_never_names_another_task(command):
    plain, prefixed, other = command.send(line("42"), line("reply:42"), line("43"))
    command.send(line(other[:12]), line(other))
    assert command.run("cancel", "reply:43").code == 1
    assert "matches several tasks" in command.run("cancel", other[:12]).err
    for name, task_id in (("reply:42", prefixed), (f"reply:{plain}", plain), (other, other)):
        assert json.loads(command.run("cancel", "--json", name).out)["task_id"] == task_id


@pytest.mark.slow
@on_sqlite
def test_a_suggestion_acts_on_the_same_database(command):
    url = f"sqlite:///{command.folder}/my shop.db"
    options = ["--url", url, "--table-prefix", "shop_"]
    assert command.run(*pasted(command.run("status", *options).err, "migrate")).code == 0
    with Queue.open(url, table_prefix="shop_", principal="me") as queue:
        queue.send("default", {}, message_id="late", deadline=1)
    assert command.run(*pasted(shown(command, "show", "late", *options), "retry")).out.startswith("retried")


@on_sqlite
def test_columns_line_up_behind_wide_characters(command):
    command.send(*(line(f"m{number}", queue=name) for number, name in enumerate(["abc", "审查", "🚀", "审" * 40])))
    rows = shown(command, "list").splitlines()[1:]
    assert all(re.search(r"'m\d'$", row) for row in rows)
    (cells,) = {sum(1 + (unicodedata.east_asian_width(character) == "W") for character in row) for row in rows}
    assert cells <= 80


@pytest.mark.slow
@on_sqlite
def test_json_output_has_nothing_else(command):
    (command.folder / "noisy.py").write_text("import os\ndef book(*_):\n    print('mine')\n    os.system('echo its')")
    command.send(line("a", deadline=1))
    ran = command.run("deliver", "--to", command.url, "--apply", "noisy:book", "--drain", "--json")
    assert ([row["state"] for row in ran.json_lines()], ran.err) == (["sent"], "mine\nits\n")
    command.send(line("b"))
    assert command.run("wait", "--queue", "default", "--json").json_lines() == [{"queue": "default", "waiting": 1}]
    assert command.run("token", "list", "--json").out == ""


@pytest.mark.parametrize("backend", ["sqlite"], indirect=True)
@pytest.mark.parametrize(
    "arguments", [("show", "a-message-that-was-never-sent"), ("status", "--schema", "A B"), ("send", "--as", "me", "-")]
)
def test_an_error_fits_the_terminal_and_is_one_line_in_a_log(command, arguments):
    stdin = '{"payload": {}, "priority": "higher than all the others"}'
    first, *rest = command.run(*arguments, stdin=stdin, COLUMNS="40").err.splitlines()
    assert rest and max(map(len, [first, *rest])) <= 40
    assert command.run(*arguments, stdin=stdin).err == " ".join([first, *map(str.strip, rest)]) + "\n"


@pytest.mark.parametrize("backend", ["sqlite"], indirect=True)
def test_a_command_in_a_wrapped_error_can_be_pasted(command):
    errors = command.run("schedule", "remove", "missing", "--url", command.url, COLUMNS="40", RECOVERY_URL="").err
    assert pasted(errors, "schedule") == ["schedule", "list", "--url", command.url]
