"""What the command says about itself."""

import re

import pytest

import recovery
from tests.plugins.commands import on_sqlite


@on_sqlite
def test_version(command):
    ran = command.run("--version")
    assert (ran.code, ran.out) == (0, f"recovery {recovery.__version__}\n")


@on_sqlite
def test_the_help_has_groups_and_fits_80_columns(command):
    """Each command has one whole sentence on one line."""
    text = command.run("--help", COLUMNS="80").out
    assert {"Send and work", "Inspect", "Maintain the database"} <= set(re.findall(r"^(\w.*):$", text, re.MULTILINE))
    lines = [line for line in text.splitlines() if line.startswith("  ")]
    assert len(lines) > 25
    assert [line for line in lines if len(line) > 80 or not re.search(r"\w\.$", line)] == []


@pytest.mark.slow
@on_sqlite
def test_help_and_errors_read_the_same_with_an_old_typer(command):
    """tests/package/test_versions.py runs this with such releases."""
    assert "  [default: default]" in command.run("send", "--help").out
    assert "Invalid value for '--slots': " in command.run("work", "--slots", "x").err
    assert "Missing option '--as'." in command.run("schedule", "add", "tidy", "--cron", "@daily").err
