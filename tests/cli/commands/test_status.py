"""`recovery status`, `pause`, `purge`, `backup`, `restore` and `doctor`."""

import signal
import sqlite3

import pytest

from recovery import Queue, open_engine
from tests.plugins.commands import line, on_sqlite
from tests.plugins.queues import AUTH, envelope


@pytest.mark.slow
def test_status(command):
    """It shows each queue and worker, and what needs attention, each with the command that helps."""
    command.send(line("a", max_attempts=1), line("b", queue="code"), line("late", deadline=1))
    command.work("permanent")
    text = command.run("status", COLUMNS="80").out
    rows = {row.split()[0]: row.split()[1:] for row in text.partition("LAST MINUTE")[0].splitlines() if row}
    assert rows["code"][:4] == ["1", "0", "0", "0"]
    assert rows["default"] == ["0", "0", "0", "2"]
    assert "recovery work --queue code" in text
    assert "recovery list --state failed" in text
    (facts,) = command.run("status", "--json").json_lines()
    assert (facts["received"], facts["open"], facts["queues"][0]["queue"]) == (3, {"pending": 1, "running": 0}, "code")


@pytest.mark.slow
@on_sqlite
def test_watch(command):
    """It shows the same again and again, until Ctrl-C."""
    process = command.start("watch", "--every", 0.1)
    for _ in range(30):
        process.stdout.readline()
    process.send_signal(signal.SIGINT)
    ran = command.end(process)
    assert (ran.code, ran.err) == (0, "")


@pytest.mark.slow
@on_sqlite
def test_pause(command):
    """No task of a paused queue is claimed."""
    command.send(line("a"))
    assert "recovery unpause default" in command.run("pause", "default", "--as", "me", "--why", "wrong key").out
    assert command.work("ok").out == ""
    assert "paused by me: wrong key" in command.run("status").out
    assert command.run("unpause", "default").out == "unpaused  'default'\n"
    assert command.work("ok").out == "done     'a'\n"


def test_keep(command, backend):
    """Old tasks are deleted, and a copy can be restored. PostgreSQL has its own programs for copies."""
    command.send(line("a"), line("late", deadline=1))
    assert command.run("purge").out == "0 tasks deleted.\n"
    copied = command.run("backup", "copy.db")
    assert copied.code == (0 if backend == "sqlite" else 2)
    if backend == "sqlite":
        command.send(line("b"))
        assert command.run("restore", "copy.db").code == 0
        assert command.counts().received == 2
    assert command.run("restored").code == 0


@pytest.mark.slow
def test_doctor(command, backend):
    """It says nothing of a healthy database. What is wrong has a severity and a command, and an exit code."""
    command.send(*[line(f"m-{number}") for number in range(5)])
    command.work("ok")
    with Queue.open(command.url) as queue:
        queue.note_worker("for the other tasks")
    healthy = command.run("doctor")
    assert (healthy.code, healthy.out) == (0, "")
    engine = open_engine(command.url)
    with engine.begin() as connection:
        connection.exec_driver_sql("DROP INDEX ix_tasks_claimable")
        connection.exec_driver_sql("UPDATE inbox SET payload = '{' WHERE message_id = 'm-3'")
        connection.exec_driver_sql("DELETE FROM outbox")
    engine.dispose()
    sick = command.run("doctor")
    assert (sick.code, sick.out.count("error")) == (2, 3)
    assert "CREATE INDEX ix_tasks_claimable ON tasks" in sick.out
    findings = command.run("doctor", "--json").json_lines()
    assert {finding["severity"] for finding in findings} == {"error"}
    with Queue.open(command.url) as queue:
        queue.cancel(queue.tasks(message_id="m-3")[0].task_id)
        assert len(queue.doctor()) == 2


@on_sqlite
@pytest.mark.parametrize(
    ("version", "is_affected"),
    [
        *((version, True) for version in ("3.40.1", "3.44.5", "3.45.0", "3.50.6", "3.51.2")),
        *((version, False) for version in ("3.44.6", "3.50.7", "3.51.3", "3.53.0")),
    ],
)
def test_9_6_doctor_knows_which_sqlite_can_lose_a_commit(queue, engine, monkeypatch, version, is_affected):
    """Only beside an application's tables: the queue's own writers take turns."""
    monkeypatch.setattr(sqlite3, "sqlite_version_info", tuple(map(int, version.split("."))))
    monkeypatch.setattr(sqlite3, "sqlite_version", version)
    assert queue.doctor() == []
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE orders (id INTEGER)")
    found = [(one.severity, f"SQLite {version} can lose" in one.sentence) for one in queue.doctor()]
    assert found == [("warning", True)] * is_affected


def test_doctor_finds_a_queue_without_workers(queue):
    """It says what `status` says."""
    queue.pause("other")
    for name in ("default", "other"):
        queue.receive(envelope(name, queue=name), AUTH)
    assert [(finding.severity, finding.command.split()[1]) for finding in queue.doctor()] == [
        ("warning", "work"),
        ("warning", "unpause"),
    ]


@on_sqlite
def test_doctor_without_tables(command, empty_url):
    """A database that cannot be used is a finding too."""
    ran = command.run("doctor", "--url", empty_url)
    assert ran.code == 2
    assert "recovery migrate" in ran.out


@on_sqlite
def test_a_wrapped_line_goes_on_just_below_its_start(command):
    command.send(line("a", queue="a-queue-with-a-long-name"))
    sentence, rest, *_ = command.run("status", COLUMNS="40").out.partition("Needs attention\n")[2].splitlines()
    assert [len(text) - len(text.lstrip()) for text in (sentence, rest)] == [2, 4]
    assert "recovery" not in rest
