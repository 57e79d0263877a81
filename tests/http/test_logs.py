"""The progress and the last output of a task (8.15)."""

import json
import sys

import pytest

from recovery import InvalidEnvelope, Queue, Unauthorized, handlers
from recovery.agents.command import CommandHandler
from recovery.agents.programs.output import Relay
from recovery.cli.commands import logs as logs_command
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite, wait_for


def work(queue, handler):
    Worker(queue, handler).run(once=True)


def test_8_15_a_log_spans_attempts_is_bounded_and_is_purged(remote, queue, clock, engine):
    task_id = remote.send("default", {}).task_id
    assert remote.logs(task_id) is remote.logs("0" * 64) is queue.logs("\0") is None

    def first(payload):
        handlers.log("é" * 50_000 + "\0\ud800")
        raise handlers.Later(0)

    async def second(payload):
        handlers.progress("p" * 1_000, 0.5)
        handlers.log("again")

    work(remote, first)
    work(queue, second)
    log = remote.logs(task_id)
    assert log == queue.logs(task_id)
    assert (log.progress, log.fraction, len(log.output), log.end) == ("p" * 297 + "…", 0.5, 16_000, 50_009)
    assert log.output.endswith("é\ufffd?\nagain\n")
    assert "again" not in repr(log)
    clock.advance(queue.settings.retention_seconds + 1)
    queue.purge()
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT count(*) FROM task_logs").scalar() == 0


@pytest.mark.slow
@on_sqlite
def test_8_15_output_is_stored_while_a_program_runs(database_url, command, tmp_path):
    """The program ends only after it has read its own output from the database. Its text stays text."""
    program = (
        "import sqlite3, sys, time\n"
        "print('\\x1b[31mred\\x1b[0m \\x1b]0;title\\x07\\rnext', file=sys.stderr, flush=True)\n"
        "while not sqlite3.connect(sys.argv[1]).execute('SELECT 1 FROM task_logs').fetchall(): time.sleep(0.05)\n"
        "print('the end')"
    )
    with Queue.open(database_url, principal="shop") as queue:
        queue.send("default", {}, message_id="m-1")
        handler = CommandHandler(queue, [sys.executable, "-S", "-c", program, database_url.removeprefix("sqlite:///")])
        Worker(queue, handler, timeout_seconds=60).run(once=True)
    followed = command.run("logs", "-f", "m-1")
    assert (followed.code, followed.out) == (0, "red \\x1b]0;title\\x07\nnext\nthe end\n")
    assert "  | red \\x1b]0;title\\x07\n" in command.run("show", "m-1").out
    assert command.run("logs", "m-1", "--json").json_lines()[0]["output"].startswith("\x1b[31m")


@pytest.mark.slow
def test_8_15_more_output_than_fits_one_renewal_arrives_whole(database_url):
    def handler(payload, claim):
        handlers.log(claim.task_id * 200)
        wait_for(lambda: queue.logs(claim.task_id))
        handlers.log("the end")

    with Queue.open(database_url, principal="shop") as queue:
        task_ids = [queue.send("default", {}, max_attempts=1).task_id for _ in range(8)]
        Worker(queue, handler, slots=8).run(drain=True)
        assert all(queue.logs(task_id).output == f"{task_id * 200}\nthe end\n" for task_id in task_ids)


def test_8_15_a_report_counts_once_and_only_under_a_valid_claim(remote, api, token):
    task_id = remote.send("default", {}).task_id
    claim = api.call("POST", "/v1/queues/default/claim", {}, token)[1]

    def report(action="renew", **log):
        return api.call("POST", "/v1/exchanges", {"updates": [{"claim": claim, "action": action, "log": log}]}, token)[
            0
        ]

    for output, end in [("ab", 2), ("ab", 2), ("bcd", 4), ("abc", 3)]:
        assert report(output=output, end=end) == 200
        api.call("POST", "/v1/claims/resume", {"claim": claim}, token)
    for wrong in ({"fraction": 2}, {"output": 1}, {"output": "abc", "end": 1}, {"end": 2**70}, {"colour": 1}):
        assert report(**wrong) == 422
    assert report("release", output="e", end=5) == report(output="late", end=9) == 200
    assert remote.logs(task_id).output == "abcde"


@on_sqlite
def test_6_9_a_log_is_as_secret_as_the_payload(open_queue, api, command, monkeypatch):
    queue = open_queue(principal="shop")
    task_id = queue.send("default", {}, reply_to="other").task_id
    work(queue, lambda _: handlers.progress("s3cr3t"))
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("shop", sends_to=["default"]))
    assert "s3cr3t" in command.run("show", task_id, "--url", api.url).out
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("other", sends_to=["default"]))
    shown = command.run("show", task_id, "--url", api.url)
    assert shown.code == 0
    assert "s3cr3t" not in shown.out
    with Queue.open(api.url) as other, pytest.raises(Unauthorized):
        other.logs(task_id)


@on_sqlite
def test_follow_prints_each_part_once(database_url, command, monkeypatch):
    def attempt(payload, claim):
        handlers.log(f"attempt {claim.attempt}")
        handlers.progress("trying")
        raise handlers.Failed("no")

    with Queue.open(database_url, principal="shop", backoff=0) as queue:
        queue.send("default", {}, message_id="m-1", max_attempts=3)
        monkeypatch.setattr(logs_command, "time", type("Time", (), {"sleep": lambda _: work(queue, attempt)}))
        followed = command.run("logs", "-f", "m-1")
    assert (followed.code, followed.out) == (1, "attempt 1\nattempt 2\nattempt 3\n")
    assert [line.split(":")[0] for line in followed.err.splitlines()] == ["Waiting", "Progress", "Ended"]


@on_sqlite
def test_follow_names_each_call_and_question(database_url, command, monkeypatch):
    def plan(payload, task):
        task.call("assess", {})
        task.ask("boss", "Go?")

    def go_on(_):
        for question in queue.questions():
            queue.answer(question.task_id, "yes", by="boss")
        Worker(queue, lambda _: 1, queues=["assess"]).run(once=True)
        work(queue, plan)

    with Queue.open(database_url, principal="shop") as queue:
        queue.send("default", {}, message_id="m-1")
        monkeypatch.setattr(logs_command, "time", type("Time", (), {"sleep": go_on}))
        followed = command.run("logs", "-f", "m-1", "--url", database_url.replace(":///", ":////."))
        _, call, hint, question, _ = followed.err.splitlines()
        assert f"recovery logs {queue.tasks(queue='assess')[0].task_id[:12]} --follow --url" in hint
    assert "'assess'" in call and "an answer from 'boss'" in question and "--url" in question


def test_an_agents_events_become_lines_however_they_are_split(tmp_path, monkeypatch):
    blocks = [{"type": "text", "text": "Voilà"}, {"type": "tool_use", "name": "Bash", "input": {"command": "make"}}]
    events = [
        {"type": "assistant", "message": {"content": blocks}},
        {"type": "user", "message": {"content": [{"type": "tool_result", "content": "s3cr3t"}]}},
        {"type": "assistant", "message": 7},
        {"type": "item.started", "item": {"type": "command_execution", "command": "ls"}},
        {"type": "item.completed", "item": {"type": "agent_message", "text": "Done."}},
        {"type": "text", "data": "Bye"},
        {"type": "tool", "kind": "read", "title": "a.py"},
    ]
    texts, relay = [], Relay(tmp_path, has_events=True)
    monkeypatch.setattr(handlers, "log", lambda text, end: texts.append(text))
    with (tmp_path / "output").open("wb", buffering=0) as output:
        for byte in "".join(json.dumps(event, ensure_ascii=False) + "\n" for event in events).encode():
            output.write(bytes([byte]))
            relay.log_new_output()
    assert "".join(texts) == "Voilà\n[Bash] make\n[command_execution] ls\nDone.\nBye\n[read] a.py\n"


def test_progress_is_checked_also_outside_a_worker():
    handlers.progress("fine", 1)
    with pytest.raises(InvalidEnvelope, match="from 0 to 1"):
        handlers.progress("wrong", "half")
