"""`recovery work --agent codex-server`: OpenAI's library talks to a scripted server."""

import json
import os
import sys
import time
from functools import partial

import pytest

from recovery import Misconfigured, Queue
from recovery.agents.coding.agent import AgentHandler
from recovery.worker import Worker
from tests.plugins.agents import heard
from tests.plugins.commands import ROOT, living, on_sqlite, wait_for

in_release = partial(pytest.param, marks=pytest.mark.release(part="agents"))
COMMAND = ["ask", "item/commandExecution/requestApproval", {"command": "npm test"}]
CHANGE = ["ask", "item/fileChange/requestApproval", {}]


@pytest.fixture(autouse=True)
def codex(tmp_path, monkeypatch):
    (tmp_path / "codex").write_text(
        f'#!/bin/sh\nexec "{sys.executable}" -S "{ROOT}/tests/plugins/codex_server.py" "$@"\n'
    )
    (tmp_path / "codex").chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")


@pytest.fixture
def queue(open_queue, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    return open_queue(clock=None, principal="me", lease_seconds=60, backoff=0)


def work(queue, *steps, arguments=(), attempts=1, max_attempts=3, **options):
    """Send a script, let the agent work on it, and return the task."""
    task_id = queue.send("default", {"prompt": json.dumps(steps)}, max_attempts=max_attempts).task_id
    for _ in range(attempts):
        Worker(queue, AgentHandler(queue, "codex-server", arguments, **options)).run(once=True)
    return queue.task(task_id)


@pytest.mark.parametrize(
    ("allow", "decisions", "denied"),
    [
        (["edit"], ["decline", "accept"], ["execute", "other"]),
        in_release([], ["decline", "decline"], ["edit", "execute", "other"]),
        in_release(["execute,edit"], ["accept", "accept"], ["other"]),
    ],
)
def test_15_14_only_allowed_kinds_are_approved(queue, tmp_path, allow, decisions, denied):
    """The last message is the answer."""
    text = "好\u2028\n" * 20_000
    task = work(
        queue,
        ["say", "Let me see."],
        ["notify", "item/started", {"item": {"type": "commandExecution", "command": "npm test"}}],
        COMMAND,
        CHANGE,
        ["ask", "item/permissions/requestApproval", {}],
        ["ask", "item/ofALaterVersion/requestApproval", {}],
        ["say", text],
        ["notify", "thread/tokenUsage/updated", {"tokenUsage": {"total": {"inputTokens": 2, "outputTokens": 3}}}],
        allow=allow,
        arguments=["-c", "model=small"],
    )
    assert (task.result, task.unknown_cost_runs) == ({"answer": text, "tokens": 5, "denied_tools": denied}, 1)
    others = [{"permissions": {}}, {"decision": "decline"}]
    assert heard(tmp_path, None) == [{"decision": decision} for decision in decisions] + others
    assert heard(tmp_path, "start") == [["app-server", "-c", "model=small"]]
    assert heard(tmp_path, "thread/start") == [{"approvalsReviewer": "user"}]


@pytest.mark.parametrize(
    ("ending", "state", "words"),
    [
        in_release(["end", "interrupted"], "pending", "has interrupted its turn"),
        in_release(
            ["end", "failed", {"message": "It broke.", "codexErrorInfo": "ofALaterVersion"}], "pending", "It broke."
        ),
        in_release(["die_once"], "pending", "its server has ended"),
        (["end", "paused"], "failed", "does not know ('paused')"),
    ],
)
def test_15_12_only_a_completed_turn_is_a_result(queue, ending, state, words):
    task = work(queue, ["say", "Done."], ending)
    assert (task.state, task.attempts, task.result) == (state, 1, None)
    assert words in (task.reason or task.last_error)


@pytest.mark.slow
def test_15_13_a_limit_pauses_until_its_reset_and_keeps_a_single_attempt(queue):
    resets_at = int(time.time()) // 60 * 60 + 9_030
    limits = {"rateLimits": {"primary": {"usedPercent": 100, "resetsAt": resets_at}}}
    error = {"message": "No.", "codexErrorInfo": "usageLimitExceeded"}
    task = work(queue, ["notify", "account/rateLimits/updated", limits], ["end", "failed", error], max_attempts=1)
    assert (task.state, task.attempts) == ("pending", 0)
    assert time.strftime("resets at %Y-%m-%d %H:%M", time.localtime(resets_at)) in task.last_error


@pytest.mark.release(part="agents")
@on_sqlite
def test_15_13_a_server_that_opens_no_thread_costs_no_attempt(queue):
    task = work(queue, ["say", "fine"], arguments=["misconfigured"], max_attempts=1)
    assert (task.state, task.attempts) == ("pending", 0)
    assert "could not open a session: failed to load configuration" in task.last_error


@pytest.mark.parametrize(("quirk", "threads"), [("", 1), in_release("forgets", 2)])
def test_15_11_the_thread_is_resumed_after_a_kill(queue, tmp_path, quirk, threads):
    """If it is gone, the same attempt starts a new one."""
    task = work(queue, ["die_once"], ["say", "fine"], arguments=[quirk], attempts=2)
    first, second = heard(tmp_path, "turn/start")
    assert (task.result, len({first["threadId"], second["threadId"]})) == ({"answer": "fine"}, threads)
    resumed = {"threadId": first["threadId"], "approvalsReviewer": "user", "cwd": str(tmp_path)}
    assert heard(tmp_path, "thread/resume") == [resumed | {"model": "usual", "sandbox": "read-only"}]
    assert "You have begun with this task before" in second["input"][0]["text"]


@pytest.mark.release(part="agents")
@pytest.mark.parametrize(("quirk", "threads"), [("", 1), in_release("stubborn", 2)])
def test_15_16_a_resumed_thread_has_the_workers_present_settings(queue, tmp_path, quirk, threads):
    """One that does not take them is left for a new one."""
    steps = ["die_once"], ["say_settings"]
    task = work(queue, *steps, arguments=["-c", "sandbox=danger-full-access", "-c", "model=large"])
    Worker(queue, AgentHandler(queue, "codex-server", [quirk])).run(once=True)
    assert json.loads(queue.task(task.task_id).result["answer"]) == {"model": "usual", "sandbox": "read-only"}
    assert len({turn["threadId"] for turn in heard(tmp_path, "turn/start")}) == threads


@pytest.mark.release(part="agents")
@on_sqlite
def test_15_12_commentary_after_the_final_answer_is_not_the_result(queue):
    task = work(queue, ["say", "It is fixed.", "final_answer"], ["say", "Tidying up.", "commentary"])
    assert task.result == {"answer": "It is fixed."}


@pytest.mark.parametrize(
    ("options", "words"),
    [({"allow": ["read"]}, "Valid kinds are edit, execute."), ({"mode": "read-only"}, "-c sandbox_mode=")],
)
@on_sqlite
def test_wrong_options_are_refused_at_the_start(queue, options, words):
    with pytest.raises(Misconfigured, match=words):
        AgentHandler(queue, "codex-server", **options)


@on_sqlite
def test_a_missing_library_is_named_at_the_start(queue, monkeypatch):
    monkeypatch.setitem(sys.modules, "openai_codex", None)
    with pytest.raises(Misconfigured, match="pip install openai-codex"):
        AgentHandler(queue, "codex-server")


def working(command, *steps):
    """Start a worker, and return it with its arguments once the server waits."""
    command.environment |= {"XDG_DATA_HOME": str(command.folder), "PATH": os.environ["PATH"]}
    command.run("send", "--as", "me", json.dumps(steps))
    arguments = ("work", "--drain", "--lease-seconds", 15, "--agent", "codex-server", "--allow", "edit")
    worker = command.start(*arguments, "--", command.folder)
    wait_for((command.folder / "started").exists)
    return worker, arguments


def test_15_15_a_cancel_interrupts_the_turn_and_ends_its_commands(command):
    worker, _ = working(command, ["wait_for_interrupt"])
    with Queue.open(command.url) as queue:
        queue.cancel(queue.tasks()[0].task_id)
    command.end(worker)
    assert [turn["turnId"] for turn in heard(command.folder, "turn/interrupt")] == ["turn-1"]
    assert living(str(command.folder)) == []


@pytest.mark.release(part="agents")
@on_sqlite
def test_15_11_the_turn_outlives_its_worker(command):
    """It still gets approvals, and the next worker stores its answer."""
    os.mkfifo(command.folder / "go")
    worker, arguments = working(command, ["wait_for_pipe"], CHANGE, ["say", "fine"])
    worker.kill()
    worker.wait()
    (command.folder / "go").write_text("")
    assert command.run(*arguments).out.startswith("done")
    assert (len(heard(command.folder, "turn/start")), heard(command.folder, None)) == (1, [{"decision": "accept"}])
