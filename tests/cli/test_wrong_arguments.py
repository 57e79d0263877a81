"""No argument, however wrong, ends in a traceback or reaches the terminal unescaped."""

import random

import pytest

from recovery.cli.app import load_command
from tests.plugins.commands import line, on_sqlite

COMMANDS = {
    "send": ["--as", "me"],
    "wait": ["--timeout", "0", "ended"],
    "list": [],
    "show": ["ended"],
    "retry": ["--state", "expired"],
    "cancel": ["--queue", "default"],
    "replay": ["--all"],
    "status": [],
    "doctor": [],
    "pause": ["default"],
    "unpause": ["default"],
    "purge": [],
    "migrate": ["--sql"],
    "backup": [],
    "restore": [],
    "token create": ["--operate", "me"],
    "token revoke": [],
}
"""With arguments that are right, so that a wrong one is not refused for their lack."""
WRONG = ["", " ", "-1", "nan", "inf", "9" * 30, "9" * 400 + "w", "0001-01-01", "x" * 5000, "\udcff",
         "\x1b[2J", ".", "work_of.py", "work_of.py/x", "%", "?x=%00"]  # fmt: skip


def calls():
    """Yield each command with each wrong value in each of its parameters."""
    for name, right in COMMANDS.items():
        first, *rest = name.split()
        command = load_command(first).commands[rest[0]] if rest else load_command(first)
        for parameter in command.params:
            flag = parameter.opts[0]
            for value in [] if getattr(parameter, "is_flag", False) else WRONG:
                if flag == "--url":
                    yield [first, *rest, *([] if first == "migrate" else right), flag, f"sqlite:///{value}"]
                elif flag.startswith("-"):
                    yield [first, *rest, *right, flag, value]
                else:
                    kept = {"send": right, "wait": right[:-1], "token": right[:-1]}.get(first, [])
                    yield [first, *rest, *kept, "--", value]


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("share", [0.01, pytest.param(1, marks=pytest.mark.release(part="soaks"))])
def test_a_wrong_argument_gets_a_sentence(command, share):
    command.send(line("ended", deadline=1))
    every, faults = list(calls()), []
    for arguments in random.Random(1).sample(every, round(share * len(every))):
        try:
            ran = command.run(*arguments)
            assert "\x1b" not in ran.out + ran.err, "not escaped"
            assert ran.code == 0 or ran.out + ran.err, "no sentence"
        except Exception as error:  # noqa: BLE001 - all are listed
            faults.append(f"{[argument[:24] for argument in arguments]}: {error!a:.100}")
    assert not faults, "\n".join(sorted(faults))


@on_sqlite
def test_a_home_that_cannot_be_written(command):
    ran = command.run("migrate", RECOVERY_URL=None, XDG_DATA_HOME="", HOME=str(command.folder / "work_of.py"))
    assert ran.code == 2
    assert "XDG_DATA_HOME" in ran.err


@on_sqlite
@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments",
    [
        ["deliver", "--once", "--to", ""],
        ["deliver", "--once", "--to", "sqlite:///" + "x" * 300],
        ["work", "--once", "--handler", "\udcff:\x1b"],
        ["work", "--once", "--handler", "work_of:ok", "--instructions", "/dev/zero"],
        ["watch", "--every", "inf"],
    ],
)
def test_a_wrong_argument_of_a_long_running_command(command, arguments):
    ran = command.run(*arguments)
    assert ran.code == 2
    assert "Error: " in ran.err
    assert "Traceback" not in ran.err
    assert "\x1b" not in ran.err
