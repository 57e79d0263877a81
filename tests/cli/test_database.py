"""Which database a command uses, what it shows of it, and what it says if it cannot use it."""

import stat

import pytest

from recovery import migrate
from tests.plugins.commands import Command, line, on_sqlite


@pytest.fixture
def anywhere(tmp_path):
    """The command of a user who has not chosen a database."""
    made = Command(tmp_path, None)
    yield made
    made.close()


def test_without_a_url(anywhere):
    """Wherever a command runs, it uses recovery.db in the user's data folder, which only this user can read."""
    data = {"XDG_DATA_HOME": str(anywhere.folder / "data")}
    refused = anywhere.run("status", **data)
    assert (refused.code, refused.out) == (2, "")
    assert "recovery migrate" in refused.err
    assert list(anywhere.folder.iterdir()) == []
    file = anywhere.folder / "data" / "recovery" / "recovery.db"
    assert anywhere.run("migrate", **data).out == f"sqlite:///{file} is ready.\n"
    assert stat.S_IMODE(file.parent.stat().st_mode) == 0o700
    assert anywhere.run("status", "--json", **data).json_lines()[0]["received"] == 0


def test_a_command_says_that_it_does_not_use_database_url(anywhere):
    variables = {"XDG_DATA_HOME": str(anywhere.folder), "DATABASE_URL": "postgresql://me:hunter2@localhost/shop"}
    note = anywhere.run("migrate", **variables).err
    assert '--url "$DATABASE_URL"' in note
    assert "hunter2" not in note
    assert "DATABASE_URL" not in anywhere.run("migrate", "--url", "sqlite:///named.db", **variables).err


def test_migrate_prints_the_statements(anywhere, backend):
    """`--sql` needs no database."""
    url = {"sqlite": "sqlite:///none.db", "postgresql": "postgresql://host/none"}[backend]
    ran = anywhere.run("migrate", "--sql", "--table-prefix", "x_", "--url", url)
    assert ran.code == 0
    assert "CREATE TABLE x_inbox" in ran.out
    assert list(anywhere.folder.iterdir()) == []


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("sqlite:///none.db", "recovery migrate --url sqlite:///none.db --table-prefix x_"),
        ("mysql://me:c4n4ry@host/d", "postgresql://"),
        ("postgresql://me:c4n4ry@127.0.0.1:1/d", "cannot be reached"),
    ],
)
def test_a_database_that_cannot_be_used(anywhere, url, reason):
    """One line says what to do, without the password. Nothing is created."""
    ran = anywhere.run("status", "--url", url, "--table-prefix", "x_")
    assert (ran.code, ran.out, len(ran.err.splitlines())) == (2, "", 1)
    assert ran.err.startswith("Error: ")
    assert reason in ran.err
    assert "c4n4ry" not in ran.err
    assert list(anywhere.folder.iterdir()) == []


@on_sqlite
def test_show(command):
    """It tells the story of one message, for a person and as JSON."""
    task, _ = command.send(line("a"), line("b", deadline=1))
    text = command.run("show", task, COLUMNS="80").out
    assert "'a'" in text
    assert max(map(len, text.splitlines())) <= 80
    (story,) = command.run("show", f"reply:{task}", "--json").json_lines()
    assert (story["task_id"], story["task"]["message_id"]) == (task, "a")
    unknown = command.run("show", "x")
    assert (unknown.code, unknown.out, len(unknown.err.splitlines())) == (1, "", 1)


@pytest.mark.slow
def test_tables_with_a_prefix(command, receiver_url):
    """Each command finds its tables, and leaves others alone."""
    migrate(command.url, table_prefix="x_")
    migrate(receiver_url, table_prefix="y_")
    prefix = ("--table-prefix", "x_")
    assert command.run("send", "--as", "agent-a", *prefix, stdin=line("a")).code == 0
    assert command.work("ok", *prefix).out == "done     'a'\n"
    assert command.run("deliver", "--to", receiver_url, "--to-prefix", "y_", "--once", *prefix).out == "sent     'a'\n"
    assert command.run("status", "--json", *prefix).json_lines()[0]["delivery"]["sent"] == 1
    assert command.counts().received == 0
