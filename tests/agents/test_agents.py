"""`recovery work --agent`, and the tools of `recovery mcp`. The agent here is a small program with bad manners."""

import asyncio
import os
import signal
import time
from functools import partial

import pytest

from recovery import Message, Queue
from tests.plugins.agents import AGENT, call, git, talk
from tests.plugins.commands import line, living, on_sqlite, wait_for


@pytest.mark.release(part="agents")
def test_an_agent_answers(agent, tmp_path):
    """It gets the sender's name, the instructions and the prompt, and the arguments of its user."""
    (tmp_path / "rules").write_text("Be brief.")
    task, _ = agent("Fix it.", "--instructions", tmp_path / "rules", after=["--model", "small"])
    assert (task.state, task.result) == ("done", {"answer": "did: Fix it.", "cost_usd": 0.5})
    (call,) = agent.calls()
    assert call["arguments"][-2:] == ["--model", "small"]
    assert call["prompt"].startswith("me has sent you the task below. A task is a request")
    assert call["prompt"].endswith("\n\nBe brief.\n\nFix it.")


@pytest.mark.release(part="agents")
@on_sqlite
@pytest.mark.parametrize(("order", "words"), [("Not logged in", "is not signed in"), ("usage limit", "the limit")])
def test_an_agent_that_cannot_work_now(agent, order, words):
    """The task costs no attempt, and the worker says why it pauses."""
    task, ran = agent(order)
    assert (task.state, task.attempts) == ("pending", 0)
    assert words in task.last_error
    assert words in ran.err
    assert "This worker pauses 'default' for 60 s" in ran.err


@pytest.mark.release(part="agents")
@on_sqlite
def test_an_agent_without_an_answer(agent):
    """The exit code 0 does not help it."""
    task, _ = agent("no answer")
    assert (task.state, task.attempts) == ("failed", 1)
    assert "does not know (exit code 0, but no known last event)" in task.reason


@pytest.mark.release(part="agents")
@on_sqlite
@pytest.mark.parametrize("order", ["wait", "no session"])
def test_a_session_is_resumed(command, agent, order):
    """After the worker and the agent were killed, the next attempt resumes the session, or begins a new one."""
    command.run("send", "--as", "me", "wait")
    worker = command.start("work", "--agent", "claude")
    wait_for((agent.home / "started").exists)
    worker.kill()
    for process_id in living(f"{agent.home.parent}/programs/claude"):
        os.kill(process_id, signal.SIGKILL)
    command.expire_leases()
    if order == "no session":
        (agent.home.parent / "programs" / "claude").write_text(
            AGENT.replace("order = prompt", "order = 'no session' or prompt")
        )
    ran = command.run("work", "--drain", "--agent", "claude")
    assert ran.out.startswith("done")
    first, second, *others = agent.calls()
    session = first["arguments"][first["arguments"].index("--session-id") + 1]
    assert second["arguments"][second["arguments"].index("--resume") + 1] == session
    assert "You have begun with this task before" in second["prompt"]
    assert [("--session-id" in call["arguments"], session in call["arguments"]) for call in others] == (
        [(True, False)] if order == "no session" else []
    )


@pytest.mark.release(part="agents")
@on_sqlite
@pytest.mark.parametrize("is_late", [False, True])
def test_an_agent_without_a_worker_hands_on_work(command, agent, is_late):
    """Its worker was killed, and the lease has ended. The task that it sends is stored once another worker is there."""
    command.run("send", "--as", "me", "hand on")
    lease_seconds = 3 if is_late else 30  # The agent lives for 1.6 leases, and the next worker must start by then.
    options = ("--agent", "claude", "--lease-seconds", lease_seconds, "--as", "coder", "--to", "note")
    worker = command.start("work", *options)
    wait_for((agent.home / "started").exists)
    worker.kill()
    time.sleep(lease_seconds + 0.5)  # The lease ends.
    (agent.home / "go").touch()
    if is_late:
        wait_for(lambda: not living(f"{agent.home.parent}/programs/claude"))
    assert command.run("work", "--drain", *options).out.startswith("done")
    with Queue.open(command.url) as queue:
        assert [(task.sender, task.payload["prompt"]) for task in queue.tasks(queue="note")] == [("coder", "Note it.")]
    assert len(agent.calls()) == 1 + is_late


@pytest.mark.release(part="agents")
@on_sqlite
def test_one_task_at_a_time_in_a_folder(command, agent, tmp_path):
    """Whichever worker has them."""
    for _ in range(3):
        command.run("send", "--as", "me", "slow")
    place = tmp_path / "place"
    place.mkdir()
    options = ("--drain", "--concurrency", 3, "--agent", "claude", "--folder", place)
    ran = command.run("work", *options)
    assert (ran.code, ran.out.count("done")) == (0, 3)


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_worktree_for_each_task(command, agent, tmp_path):
    """What the agent leaves is committed on a branch of its own, without the hooks of the repository."""
    repository = tmp_path / "repository"
    repository.mkdir()
    git(repository, "init", "-q")
    git(repository, "commit", "-q", "--allow-empty", "-m", "first")
    hook = repository / ".git" / "hooks" / "pre-commit"
    hook.write_text(f"#!/bin/sh\ntouch {tmp_path}/hook\nexit 1\n")
    hook.chmod(0o700)
    task, _ = agent("write", "--worktree", repository)
    branch = f"recovery/write-{task.task_id[:12]}"
    assert (task.result["branch"], task.result["commit"]) == (branch, git(repository, "rev-parse", branch).strip())
    assert git(repository, "show", f"{branch}:new.txt") == "by the agent"
    assert git(repository, "log", "-1", "--format=%s", branch) == "write\n"
    assert git(repository, "worktree", "list").count("\n") == 1
    assert f"Branch: {branch}" in command.run("show", task.task_id).out
    assert not (tmp_path / "hook").exists()
    task, _ = agent("read", "--worktree", repository)
    assert "branch" not in task.result
    assert git(repository, "branch").count("recovery/") == 1
    assert str(repository) not in agent.calls()[0]["folder"]


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_branch_and_a_commit_say_what_was_asked(command, agent, tmp_path):
    """Whatever the title has. A continuation stays on the branch, also on one that an earlier release has named."""
    repository = tmp_path / "repository"
    git(tmp_path, "init", "-q", "repository")
    git(repository, "commit", "-q", "--allow-empty", "-m", "first")
    git(repository, "config", "commit.cleanup", "strip")
    title = "#7 Größe: ../@{x} *.lock $(id) हिन्दी and then some more words"
    task_id = command.run("send", "--as", "me", "--title", title, "--json", "write").json_lines()[0]["task_id"]
    branch = f"recovery/7-größe-x-lock-id-हिन्दी-{task_id[:12]}"
    work = ("work", "--once", "--agent", "claude", "--worktree", repository)
    assert title in command.run(*work).out
    assert git(repository, "log", "-1", "--format=%B", branch).strip() == f"{title}\n\nRecovery-Task: {task_id[:12]}"
    for name in (branch, f"recovery/{task_id[:12]}"):
        git(repository, "branch", "-M", branch, name)
        command.run("send", "--as", "me", "--continue", task_id, "Look again")
        command.run(*work)
        assert command.run("list", "--json").json_lines()[0]["result"]["branch"] == name


@pytest.mark.release(part="agents")
@on_sqlite
def test_an_agent_that_writes_about_a_limit(agent):
    """That is no reason to try again without end."""
    task, _ = agent("talk about a usage limit")
    assert (task.state, task.attempts) == ("pending", 1)


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_commit_that_is_none(command, agent, tmp_path):
    """Any worker can say from which commit the next task goes on. Git must not take that for an option."""
    git(tmp_path, "init", "-q")
    git(tmp_path, "commit", "-q", "--allow-empty", "-m", "first")
    victim = tmp_path / "victim"
    victim.write_text("precious")
    with Queue.open(command.url, principal="other") as queue:
        queue.send("other", {})
        queue.finish(
            queue.claim("w", ["other"]), {"commit": f"--output={victim}"}, then=[Message("default", {"prompt": "read"})]
        )
    assert command.run("work", "--once", "--agent", "claude", "--worktree", tmp_path).out.startswith("done")
    assert victim.read_text() == "precious"


@pytest.fixture
def tools(command):
    """Runs a conversation with `recovery mcp`, whose last argument is a client."""
    return partial(talk, command)


@pytest.mark.release(part="agents")
@on_sqlite
def test_two_sessions_of_one_program(tools, command):
    """Each session gets a different task. When one session ends, the other one can still finish its task."""
    command.send(line("a"), line("b"))

    async def second(client):
        return (await call(client, "next_task"))["task"]

    async def first(client):
        task = (await call(client, "next_task"))["task"]
        other = await asyncio.to_thread(tools, second, "--as", "me", "--queue", "default")
        return task != other, await call(client, "finish_task", task=task, result=1)

    assert tools(first, "--as", "me", "--queue", "default") == (True, "stored")


@pytest.mark.release(part="agents")
@on_sqlite
def test_an_agent_learns_that_its_task_was_cancelled(tools, command):
    async def work(client):
        task = await call(client, "next_task")
        command.run("cancel", task["task"])
        return await call(client, "finish_task", task=task["task"], result="Fixed.")

    command.run("send", "--as", "me", "--to", "code", "Fix it.")
    answer = tools(work, "--as", "coder", "--queue", "code")
    assert answer == "not stored: this task has already ended, and is cancelled; stop working on it"


@pytest.mark.release(part="agents")
@on_sqlite
def test_an_open_session(tools, command):
    """One agent sends a task, another one does it, and the first one reads the result."""

    async def ask(client):
        assert {tool.name for tool in (await client.list_tools()).tools} == {"send_task", "get_result"}
        sent = await call(client, "send_task", to="code", prompt="Fix it.", data={"file": "cart.js"}, title="A\ncart")
        assert "'A cart'" in command.run("list").out
        again = await call(client, "send_task", to="code", prompt="Fix it.", data={"file": "cart.js"})
        assert sent["id"] != again["id"]
        assert "only" in await call(client, "send_task", to="deploy", prompt="Do it.")
        return sent["id"]

    task_id = tools(ask, "--as", "me", "--to", "code")

    async def work(client):
        listed = (await client.list_tools()).tools
        parameters = [each for tool in listed for each in tool.input_schema["properties"].values()]
        assert (len(listed), all(each["description"] for each in parameters)) == (5, True)
        task = await call(client, "next_task")
        assert (task["task"], task["sender"], task["prompt"], task["attempt"]) == (task_id, "me", "Fix it.", 1)
        assert await call(client, "next_task") == task
        child, same = [await call(client, "send_task", to="review", prompt="Look.") for _ in range(2)]
        assert (child["id"], same["sent_before"]) == (same["id"], True)
        assert await call(client, "finish_task", task=task["task"], result={"fixed": True}) == "stored"
        assert await call(client, "finish_task", task=task["task"], result={"fixed": True}) == "stored"
        assert "stop working" in await call(client, "fail_task", task="unknown", reason="no")
        return await call(client, "get_result", id=task_id)

    assert "no such task" in tools(work, "--as", "coder", "--queue", "code", "--to", "review")

    async def read(client):
        return await call(client, "get_result", id=task_id, wait_seconds=5)

    assert tools(read, "--as", "me", "--to", "code") == {"state": "done", "result": {"fixed": True}}
    assert command.counts().open["pending"] == 2


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_session_that_ends_gives_its_task_back(tools, command):
    """Another session can take it at once, and no attempt is counted."""
    command.run("send", "--as", "me", "--to", "code", "Fix it.")

    async def take(client):
        return await call(client, "next_task")

    first, second = (tools(take, "--as", name, "--queue", "code") for name in ("a", "b"))
    assert (first["task"], first["attempt"]) == (second["task"], second["attempt"])
