"""What becomes of a task when its agent prints certain events. The agent here only prints them."""

import json
import os

import pytest

from recovery.agents.coding.acp import PROFILE
from recovery.agents.coding.agent import AgentHandler
from recovery.agents.coding.profiles import PROFILES
from recovery.handlers import Failed
from recovery.worker import Worker
from tests.plugins.commands import ROOT

HELLO = {"type": "available_commands", "tools": ["run_terminal_command"]}
COMMAND = {"type": "tool_call", "toolName": "run_terminal_command", "rawInput": {"command": "npm test"}}
OUTAGE = {"type": "error", "message": "API error (status 500 Internal Server Error)"}


def text(data):
    return {"type": "text", "data": data}


def end(reason, **fields):
    return {"type": "end", "stopReason": reason, "sessionId": "s-1", **fields}


@pytest.fixture
def queue(open_queue, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.chdir(tmp_path)
    return open_queue(clock=None, principal="me", lease_seconds=60, backoff=0)


@pytest.fixture
def printing(queue, tmp_path):
    """Returns the handler for an agent that prints these events, and notes each start in the file `starts`."""

    def handler(name, *events, code=0, **options):
        (tmp_path / "events").write_text("".join(f"{json.dumps(event)}\n" for event in events))
        (tmp_path / name).write_text(f"#!/bin/sh\necho started >> starts\ncat events\nexit {code}\n")
        (tmp_path / name).chmod(0o700)
        return AgentHandler(queue, name, **options)

    return handler


def work(queue, handler, **options):
    task_id = queue.send("default", {"prompt": "Fix it."}, **options).task_id
    Worker(queue, handler).run(once=True)
    return queue.task(task_id)


def test_15_9_grok_answers_with_its_last_message_and_its_cost(queue, printing):
    usage = {"input_tokens": 1, "cache_read_input_tokens": 20, "cache_creation_input_tokens": 300, "output_tokens": 4}
    last = end("end_turn", usage=usage, total_cost_usd=0.25)
    task = work(queue, printing("grok", HELLO, text("Let me see."), COMMAND, text("Fix"), text("ed."), last))
    assert task.result == {"answer": "Fixed.", "tokens": 325, "cost_usd": 0.25}
    assert "Let me see.\n[run_terminal_command] npm test\nFixed." in queue.logs(task.task_id).output


@pytest.mark.release(part="agents")
@pytest.mark.parametrize("last", [end("max_tokens"), {"type": "error", "message": "It broke."}])
def test_16_3_a_budget_binds_grok(queue, printing, last):
    """Each run of its session reports its own cost, also one that fails."""
    handler = printing("grok", HELLO, COMMAND, last | {"total_cost_usd": 0.25}, code=1)
    task_id = work(queue, handler, budget_usd=0.5, max_attempts=9).task_id
    Worker(queue, handler).run(drain=True)
    task = queue.task(task_id)
    assert (task.state, task.cost_usd, task.reason[:12]) == ("failed", 0.5, "budget spent")


@pytest.mark.parametrize(
    ("agent", "arguments"),
    [
        ("codex", []),
        pytest.param("codex-server", [], marks=pytest.mark.slow),
        ("acp", ["codex-acp"]),
        ("acp", ["env", "@scope/codex-acp@1.0"]),
    ],
)
def test_16_9_a_budget_cannot_begin_with_an_agent_that_reports_no_cost(queue, printing, tmp_path, agent, arguments):
    printing("codex")
    (tmp_path / "codex-acp").symlink_to("codex")
    handler = AgentHandler(queue, agent, arguments)
    task = work(queue, handler, budget_usd=5)
    retry_id = queue.retry(task.task_id, budget_usd=6).task_id
    Worker(queue, handler).run(once=True)
    assert (task.state, task.unknown_cost_runs, queue.task(retry_id).state) == ("failed", 0, "failed")
    assert "reports no cost, so a budget of $5.00 cannot stop it" in task.reason
    assert not (tmp_path / "starts").exists()


@pytest.mark.parametrize(("budget_usd", "state"), [(5, "failed"), (None, "done")])
def test_16_9_a_later_task_runs_on_such_an_agent_only_without_a_budget(queue, printing, tmp_path, budget_usd, state):
    answer = {"type": "item.completed", "item": {"type": "agent_message", "text": "Fine."}}
    queue.send("code", {"prompt": "Fix it."}, budget_usd=budget_usd)
    task = work(
        queue, printing("codex", answer, {"type": "turn.completed"}), parent=queue.claim("coder", queues=["code"])
    )
    assert (task.state, (tmp_path / "starts").exists()) == (state, state == "done")


def test_16_9_such_an_agent_does_not_continue_a_task_that_has_got_a_budget(queue, printing, tmp_path):
    handler = printing("codex", {"type": "turn.failed", "error": {"message": "It broke."}}, code=1)
    task_id = work(queue, handler, max_attempts=1).task_id
    retry_id = queue.retry(task_id, budget_usd=5).task_id
    Worker(queue, handler).run(once=True)
    assert "reports no cost" in queue.task(retry_id).reason
    assert (tmp_path / "starts").read_text() == "started\n"


@pytest.mark.parametrize(
    ("events", "state", "unknown_runs"),
    [
        ([HELLO, OUTAGE], "pending", 0),
        ([{"type": "error", "message": "Not signed in. Run `grok login`"}], "pending", 0),
        ([HELLO, COMMAND, OUTAGE], "failed", 1),
        ([OUTAGE], "failed", 1),  # Grok 0.2 does not show its commands.
    ],
)
def test_15_9_a_single_attempt_is_kept_if_grok_has_done_nothing(queue, printing, events, state, unknown_runs):
    task = work(queue, printing("grok", *events, code=1), max_attempts=1)
    assert (task.state, task.unknown_cost_runs) == (state, unknown_runs)


@pytest.mark.parametrize(
    ("events", "state", "words"),
    [
        ([end("refusal")], "failed", "has refused the task"),
        ([end("Cancelled")], "pending", "Allow it after `--`"),
        ([{"type": "max_turns_reached"}, end("cancelled")], "pending", "its limit of requests"),
    ],
)
def test_15_9_grok_has_the_stop_reasons_of_acp(queue, printing, events, state, words):
    task = work(queue, printing("grok", *events))
    assert (task.state, task.attempts) == (state, 1)
    assert words in (task.reason or task.last_error)


@pytest.mark.parametrize(
    ("ending", "state", "words"),
    [
        ({"terminal_reason": "hook_stopped"}, "pending", "'hook_stopped'"),
        ({"prompt_ending": {"kind": "blocked_by_hook"}}, "pending", "'blocked_by_hook'"),
        ({"terminal_reason": "stop_hook_prevented"}, "done", ""),
        ({"terminal_reason": "completed"}, "done", ""),
    ],
)
def test_15_9_a_turn_of_claude_that_ends_early_has_no_answer(queue, printing, ending, state, words):
    """The event of a blocked prompt quotes that prompt, which must neither be stored nor pause the queue."""
    event = {"type": "result", "subtype": "success", "result": "Explain the usage limit.", **ending}
    task = work(queue, printing("claude", event))
    assert (task.state, task.attempts) == (state, 1)
    assert words in str(task.last_error)
    assert "usage limit" not in str(task.last_error)


@pytest.mark.parametrize(
    ("name", "last", "code", "words"),
    [
        ("grok", end("finished"), 0, "('finished')"),
        ("grok", end("rate limit"), 1, "('rate limit')"),
        ("claude", {"type": "result", "subtype": "paused", "result": "Soon."}, 0, "('paused')"),
        ("codex", {"type": "turn.finished"}, 0, "(exit code 0, but no known last event)"),
    ],
)
def test_15_10_an_unknown_ending_fails_the_task_at_once(queue, printing, name, last, code, words):
    task = work(queue, printing(name, last, code=code))
    assert (task.state, task.attempts) == ("failed", 1)
    assert task.reason.startswith(f"{name} has ended in a way that recovery does not know {words}")
    assert ", ".join(PROFILES[name].tested) in task.reason


@pytest.mark.release(part="agents")
@pytest.mark.parametrize("last", [end("finished"), {"type": "finished"}, end("refusal")])
def test_15_10_a_worker_that_takes_the_run_over_does_not_repeat_it(queue, printing, tmp_path, last):
    """The first attempt sees the end, but does not get to store it."""
    handler = printing("grok", last)

    def dies(payload, claim):
        with pytest.raises(Failed):
            handler(payload, claim)
        raise OSError

    task_id = work(queue, dies).task_id
    Worker(queue, handler).run(once=True)
    assert (queue.task(task_id).state, (tmp_path / "starts").read_text()) == ("failed", "started\n")
    retry = queue.retry(task_id)
    Worker(queue, printing("grok", text("Fixed."), end("end_turn"))).run(once=True)
    assert queue.task(retry.task_id).result == {"answer": "Fixed."}


@pytest.mark.parametrize(("last", "unknown_runs"), [("turn.started", 1), ("turn.failed", 0)])
def test_16_3_a_turn_of_codex_that_is_cut_off_is_not_free(queue, printing, last, unknown_runs):
    """It may have started a command that it has not yet reported."""
    handler = printing("codex", {"type": "turn.started"}, {"type": last}, code=1)
    assert work(queue, handler).unknown_cost_runs == unknown_runs


def test_an_answer_of_grok_without_our_tools_gets_a_warning(queue, printing, caplog):
    """The text also stands in for the output of `grok mcp list`."""
    assert work(queue, printing("grok", text("recovery"), end("end_turn"), sends_to=["review"])).state == "done"
    assert "before it had loaded recovery's tools" in caplog.text


def test_the_guide_names_the_releases_that_were_tested():
    rows = (ROOT / "docs/reference/coding-agents.md").read_text().splitlines()
    for name, version in (release.split() for profile in (*PROFILES.values(), PROFILE) for release in profile.tested):
        assert any(row.startswith(f"| `{name}` |") and version in row for row in rows), (name, version)
