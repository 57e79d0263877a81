"""`recovery work --agent acp`, with a scripted agent. Unless it has to die, the worker runs in this process."""

import json
import os
import sys
from functools import partial

import pytest

from recovery import Misconfigured, Queue
from recovery.agents.coding.agent import AgentHandler
from recovery.worker import Worker
from tests.plugins.agents import heard
from tests.plugins.commands import ROOT, living, on_sqlite, wait_for

AGENT = [sys.executable, "-S", str(ROOT / "tests/plugins/acp_agent.py")]
in_release = partial(pytest.param, marks=pytest.mark.release(part="agents"))


@pytest.fixture
def queue(open_queue, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.chdir(tmp_path)
    return open_queue(clock=None, principal="me", lease_seconds=60, backoff=0)


def work(queue, *steps, program=AGENT, attempts=1, **options):
    """Send a script, let the agent work on it, and return the task."""
    task_id = queue.send("default", {"prompt": json.dumps(steps)}).task_id
    for _ in range(attempts):
        Worker(queue, AgentHandler(queue, "acp", program, **options)).run(once=True)
    return queue.task(task_id)


def choices(folder):
    return [answer["outcome"].get("optionId", "cancelled") for answer in heard(folder, None)]


def test_15_4_only_allowed_kinds_get_permission(queue, tmp_path):
    """No permission is given for always, and the last message arrives whole as the answer."""
    text = "好\u2028\n" * 20_000
    task = work(
        queue,
        ["say", "Let me see."],
        ["ask", "edit", "cart.js"],
        ["ask", "execute", "npm test"],
        ["ask", "read", "cart.js", ["allow_always", "reject_always"]],
        ["ask", None, "mcp__recovery__send_task"],
        ["update", "agent_thought_chunk", {"content": {"type": "text", "text": "Hm."}}],
        ["say", "Fixed: "],
        ["update", "of_a_later_version", {}],
        ["say", text],
        ["update", "usage_update", {"used": 1, "size": 9, "cost": {"amount": 0.5, "currency": "USD"}}],
        ["stop", "end_turn"],
        allow=["read,edit"],
        mode="code",
    )
    denied = ["execute", "other", "read"]
    assert task.result == {"answer": f"Fixed: {text}", "tokens": 5, "cost_usd": 0.5, "denied_tools": denied}
    assert choices(tmp_path) == ["allow_once", "reject_once", "cancelled", "reject_once"]
    assert heard(tmp_path, "session/new") == [{"cwd": str(tmp_path), "mcpServers": []}]
    assert heard(tmp_path, "session/set_mode")[0]["modeId"] == "code"


def test_15_8_a_config_option_is_preferred_to_modes(queue, tmp_path):
    assert work(queue, ["say", "fine"], program=[*AGENT, "config"], mode="code").state == "done"
    (chosen,) = heard(tmp_path, "session/set_config_option")
    assert (chosen["configId"], chosen["value"], heard(tmp_path, "session/set_mode")) == ("rights", "code", [])


@pytest.mark.release(part="agents")
@pytest.mark.parametrize(("quirk", "sessions"), [("", 1), ("terse", 2)])
@on_sqlite
def test_15_8_a_later_turn_has_the_mode_too(queue, tmp_path, quirk, sessions):
    program = [*AGENT, "config", "no-modes", quirk]
    assert work(queue, ["die_once"], ["say", "fine"], program=program, attempts=2, mode="code").state == "done"
    assert [len(heard(tmp_path, f"session/{name}")) for name in ("new", "set_config_option")] == [sessions, 2]


CODEX_FAILS = ["update", "session_info_update", {"_meta": {"codex": {"threadStatus": {"type": "systemError"}}}}]


@pytest.mark.parametrize(
    ("steps", "state", "attempts", "words"),
    [
        ([["say", "No."], ["stop", "refusal"]], "failed", 1, "has refused the task"),
        in_release([["say", "usage limit"], ["stop", "max_tokens"]], "pending", 1, "(max_tokens)"),
        in_release([["stop", "max_turn_requests"]], "pending", 1, "(max_turn_requests)"),
        in_release([["ask", "execute", "ls"], ["stop", "cancelled"]], "pending", 1, "--allow execute"),
        in_release([["stop", "tired"]], "failed", 1, "does not know ('tired')"),
        in_release([["error", -32603, "It broke"]], "pending", 1, "It broke"),
        in_release([["error", -32603, "API Error: 429"]], "pending", 0, "the limit of its account"),
        in_release([["error", -32603, "You've hit your session limit"]], "pending", 0, "the limit of its account"),
        in_release([CODEX_FAILS, ["say", "unexpected status 503"]], "pending", 0, "HTTP 503"),
        in_release([["die_once", True]], "pending", 1, "exit code 137"),
    ],
)
def test_15_2_the_stop_reason_is_the_outcome(queue, steps, state, attempts, words):
    task = work(queue, *steps)
    assert (task.state, task.attempts) == (state, attempts)
    assert words in (task.reason or task.last_error)


def codex_error(info):
    """The step with which codex-acp 2.18 ends a turn that has failed. It has sent Codex's own text as a message."""
    return ["error", -32603, "Internal error", {"message": "Codex turn failed.", "codexErrorInfo": info}]


def refused(status):
    return codex_error({"httpConnectionFailed": {"httpStatusCode": status}})


@pytest.mark.parametrize(
    ("steps", "attempts", "words"),
    [
        ([refused(402)], 0, "the limit of its account"),
        in_release([refused(413)], 1, "413"),
        in_release([codex_error("modelNotFound")], 0, "model's name"),
        in_release([codex_error("ofALaterVersion")], 1, "ofALaterVersion"),
        in_release([CODEX_FAILS, ["say", "stream closed before the end"], codex_error("other")], 0, "network"),
        in_release([CODEX_FAILS, ["say", "Over the usage limit."], codex_error("contextWindowExceeded")], 1, "Over"),
        in_release([["say", "I added a usage limit."], CODEX_FAILS, ["say", "Bad."], codex_error("other")], 1, "Bad."),
        in_release([["say", "I added a usage limit."], CODEX_FAILS, codex_error("other")], 1, "Codex turn failed"),
        in_release([["error", -32003, "No."]], 0, "the limit of its account"),
        in_release([["error", -32603, "It broke", ["codexErrorInfo"]]], 1, "It broke"),
    ],
)
def test_15_3_the_type_of_an_error_decides(queue, steps, attempts, words):
    """If the type says nothing, the error's text decides, but never what the model has written before it."""
    task = work(queue, *steps)
    assert (task.state, task.attempts) == ("pending", attempts)
    assert words in task.last_error


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "words"),
    [
        in_release({"program": ["echo", "Usage: echo"]}, "Check that the command speaks ACP"),
        in_release({"program": [*AGENT, "signed-out"]}, "is not signed in"),
        in_release({"program": [*AGENT, "future"]}, "version 9 of ACP"),
        ({"mode": "cod"}, "Its modes are: ask, code"),
        in_release({"program": [*AGENT, "config", "no-modes"], "mode": "cod"}, "Its modes are: ask, code"),
        in_release({"program": [*AGENT, "config", "stubborn"], "mode": "code"}, "has not switched to --mode code"),
        in_release({"program": [*AGENT, "no-tools"], "sends_to": ["review"]}, "could not start an MCP server"),
    ],
)
def test_15_3_an_agent_that_cannot_work_costs_no_attempt(queue, options, words):
    task = work(queue, ["say", "fine"], **options)
    assert (task.state, task.attempts) == ("pending", 0)
    assert words in task.last_error


@pytest.mark.parametrize(
    ("quirk", "loads", "resumes", "sessions"),
    [("", 1, 0, 1), in_release("resumes", 0, 1, 1), in_release("forgets", 1, 0, 2), in_release("cannot-load", 0, 0, 2)],
)
def test_15_5_the_session_is_loaded_after_a_crash(queue, tmp_path, quirk, loads, resumes, sessions):
    """Its history is no part of the answer. If it is gone, the same attempt starts a new one."""
    task = work(queue, ["die_once"], ["say", "fine"], program=[*AGENT, quirk], attempts=2)
    assert task.result == {"answer": "fine"}
    assert [len(heard(tmp_path, f"session/{verb}")) for verb in ("load", "resume")] == [loads, resumes]
    assert len({prompt["sessionId"] for prompt in heard(tmp_path, "session/prompt")}) == sessions


def test_15_6_our_tools_come_with_the_session_and_need_no_permission(queue, tmp_path):
    """A command that is named like one of them gets none."""
    task = work(
        queue,
        ["ask", "other", "mcp__recovery__send_task"],
        ["ask", "other", "recovery: send_task"],
        ["ask", "execute", "mcp__recovery__send_task"],
        ["ask", "other", "mcp__recovery__other__send_task"],
        ["tool", "send_task", {"to": "review", "prompt": "Look."}],
        sends_to=["review"],
    )
    assert (task.state, choices(tmp_path)) == ("done", ["allow_once"] * 2 + ["reject_once"] * 2)
    assert [child.parent for child in queue.tasks(queue="review")] == [task.task_id]


@pytest.mark.parametrize(
    ("agent", "program", "options", "words"),
    [
        ("acp", [], {}, "needs the agent's command"),
        ("acp", ["no-such-agent"], {}, "no-such-agent is not installed"),
        ("acp", AGENT, {"allow": ["edit,Bash"]}, "'Bash' is not a valid tool kind. Valid kinds are read, edit"),
        ("grok", [], {"allow": ["edit"]}, "grok's own options after --"),
    ],
)
@on_sqlite
def test_wrong_options_are_refused_at_the_start(queue, agent, program, options, words):
    with pytest.raises(Misconfigured, match=words):
        AgentHandler(queue, agent, program, **options)


def working(command, *steps):
    """Start a worker, and return it with its arguments once the agent waits."""
    command.environment["XDG_DATA_HOME"] = str(command.folder)
    command.run("send", "--as", "me", json.dumps(steps))
    arguments = ("work", "--drain", "--lease-seconds", 15, "--agent", "acp", "--allow", "edit", "--", *AGENT)
    worker = command.start(*arguments, command.folder)
    wait_for((command.folder / "started").exists)
    return worker, arguments


def test_15_7_a_cancel_reaches_the_agent(command):
    worker, _ = working(command, ["wait_for_cancel"])
    with Queue.open(command.url) as queue:
        assert command.run("cancel", queue.tasks()[0].task_id).code == 0
    command.end(worker)
    assert (len(heard(command.folder, "session/cancel")), living(str(command.folder))) == (1, [])


def test_15_1_the_agent_outlives_its_worker(command):
    """It still gets permissions, and the next worker stores its answer."""
    os.mkfifo(command.folder / "go")
    worker, arguments = working(command, ["wait_for_pipe"], ["ask", "edit", "cart.js"], ["say", "fine"])
    worker.kill()
    worker.wait()
    (command.folder / "go").write_text("")
    assert command.run(*arguments).out.startswith("done")
    assert (len(heard(command.folder, "session/prompt")), choices(command.folder)) == (1, ["allow_once"])


@pytest.mark.release(part="agents")
@on_sqlite
def test_it_asks_a_person_and_goes_on_in_the_same_session(queue, tmp_path):
    """Meanwhile the task's log shows what it has done."""
    question = ["tool", "ask_person", {"person": "boss", "question": "Which colour?"}]
    task = work(queue, ["ask", "execute", "npm test"], question, ["say", "I wait."], asks=["boss"])
    assert task.state == "suspended"
    assert "[execute] npm test\n[denied] npm test\nI wait." in queue.logs(task.task_id).output
    queue.answer(queue.questions()[0].task_id, "turquoise", by="boss")
    Worker(queue, AgentHandler(queue, "acp", AGENT, asks=["boss"])).run(once=True)
    assert "turquoise" in queue.task(task.task_id).result["answer"]
    assert [len(load["mcpServers"]) for load in heard(tmp_path, "session/load")] == [1]
