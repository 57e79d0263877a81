"""Programs and agents as they really behave. Shell scripts stand in for them, and the worker runs in this process."""

import asyncio
import json
import os
import signal

import pytest

from recovery import AsyncQueue, Misconfigured, Queue, Unavailable, migrate
from recovery.agents.coding.agent import AgentHandler
from recovery.agents.command import CommandHandler, result_of
from recovery.agents.mcp import McpSession, Role
from recovery.worker import Worker
from tests.plugins.agents import git
from tests.plugins.commands import on_sqlite, wait_for


def say(**event):
    """The shell command that prints an event."""
    return f"echo '{json.dumps(event)}'\n"


DONE = say(type="result", result="fine", session_id="s")


@pytest.fixture
def queue(open_queue, tmp_path, monkeypatch):
    """A queue with the real clock, for a user whose files are all in the test's folder."""
    for name in ("HOME", "XDG_DATA_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return open_queue(clock=None, principal="me", lease_seconds=60)


@pytest.fixture
def script(tmp_path):
    """Writes the program `claude`."""

    def write(text, first_line="#!/bin/sh\n", mode=0o700):
        (tmp_path / "claude").write_text(first_line + text)
        (tmp_path / "claude").chmod(mode)
        return tmp_path / "claude"

    return write


@pytest.fixture
def repository(tmp_path):
    """A git repository with one commit."""
    git(tmp_path, "init", "-q", "shop")
    git(tmp_path / "shop", "commit", "-q", "--allow-empty", "-m", "first")
    return str(tmp_path / "shop")


def work(queue, handler, **options):
    """Send a task, make one attempt, and return the task."""
    task_id = queue.send("default", {"prompt": "go"}, **options).task_id
    Worker(queue, handler).run(once=True)
    return queue.task(task_id)


def test_output_is_a_number_only_if_it_prints_the_same():
    """Anything else that looks like one stays text."""
    for text in ("3.10", "1234e56", "4e12345", "007", "-0", "NaN", "Infinity", "1" * 5_000, "a\rb\r\nc"):
        assert result_of(f"{text}\n") == text
    assert [result_of(text) for text in ("3.1\n", "  42\r\n", "[3.10]", "true")] == [3.1, 42, [3.1], True]


@on_sqlite
@pytest.mark.parametrize(
    ("first_line", "mode", "words"),
    [
        ("#!/bin/sh\r\n", 0o700, "Windows line endings"),
        ("#!/usr/bin/env sh\r\n", 0o700, "Windows line endings"),
        ("#!/usr/bin/env no-such-shell\n", 0o700, "needs the interpreter"),
        ("\ufeff#!/bin/sh\n", 0o700, "must begin with"),
        ("#!/bin/sh\n", 0o600, "not executable"),
    ],
)
def test_a_program_that_cannot_start_is_refused_at_once(queue, script, first_line, mode, words):
    """The error names the cause."""
    with pytest.raises(Misconfigured, match=words):
        CommandHandler(queue, [script("echo 1", first_line, mode)])


@on_sqlite
def test_no_home_is_refused_at_once(queue, script, monkeypatch):
    """The error names the variable that helps."""
    monkeypatch.setenv("XDG_DATA_HOME", str(script("")))
    monkeypatch.delenv("RECOVERY_URL", raising=False)
    for start in (lambda: CommandHandler(queue, ["cat"]), lambda: AgentHandler(queue, "claude"), migrate):
        with pytest.raises(Misconfigured, match="XDG_DATA_HOME"):
            start()


@pytest.mark.parametrize("lost", ["program", "home", "database"])
def test_what_a_worker_loses_later_costs_no_attempt(queue, script, monkeypatch, lost):
    """Not even of a task that may run only once, because it has not begun."""

    def away(*_):
        raise Unavailable

    file = script("echo 1")
    handler = CommandHandler(queue, [file])
    if lost == "program":
        file.unlink()
    elif lost == "home":
        monkeypatch.setenv("XDG_DATA_HOME", str(file))
    else:
        monkeypatch.setattr(queue, "checkpoint", away)
    task = work(queue, handler, max_attempts=1)
    assert (task.state, task.attempts) == ("pending", 0)


@pytest.mark.release(part="agents")
@on_sqlite
def test_5_5_sigterm_to_a_worker_and_its_programs(command, tmp_path):
    """It costs no attempt, but a task that may run only once has failed."""
    command.environment["XDG_DATA_HOME"] = str(tmp_path)
    with Queue.open(command.url, principal="me") as queue:
        sent = [queue.send("default", {}, max_attempts=attempts).task_id for attempts in (3, 1)]
        worker = command.start("work", "--slots", 2, "--", "sh", "-c", "touch $$.pid; exec sleep 60")
        wait_for(lambda: len(list(command.folder.glob("*.pid"))) == 2)
        for file in command.folder.glob("*.pid"):
            os.kill(int(file.stem), signal.SIGTERM)
        worker.terminate()
        command.end(worker)
        assert [(task.state, task.attempts) for task in map(queue.task, sent)] == [("pending", 0), ("failed", 1)]


@pytest.mark.slow
@on_sqlite
def test_a_timeout_ends_a_program_in_a_slot(queue):
    """Its thread ends too, so the worker is not stuck."""
    queue.send("default", {})
    Worker(queue, CommandHandler(queue, ["sleep", "600"]), slots=2, timeout_seconds=0.2).run(once=True)
    assert [(task.state, task.attempts) for task in queue.tasks()] == [("pending", 1)]


@on_sqlite
def test_a_long_log_keeps_its_end(queue, script, tmp_path):
    """The program goes on, and the disk does not fill."""
    task = work(queue, CommandHandler(queue, [script("yes | head -c 9000000 >&2; echo the end >&2; exit 3")]))
    assert (task.last_error[:11], task.last_error[-7:]) == ("exit code 3", "the end")
    (log,) = tmp_path.glob("recovery/runs/*/errors")
    assert 2**20 <= log.stat().st_size <= 2**21


@pytest.mark.parametrize(("before", "state"), [("", "pending"), (say(type="assistant"), "failed")])
def test_5_5_a_limit_spares_only_a_task_that_has_not_begun(queue, script, before, state):
    """The task may run only once."""
    script(before + say(type="assistant", error="rate_limit") + say(type="result", is_error=True, api_error_status=429))
    assert work(queue, AgentHandler(queue, "claude"), max_attempts=1).state == state


@pytest.mark.slow
@on_sqlite
def test_what_claude_says_beside_its_answer(queue, script):
    """Denied tools are in the result. Without our tools, an agent that needs them has not done its task."""
    start = say(type="system", subtype="init", mcp_servers=[{"name": "recovery", "status": "failed"}])
    script(start + say(type="result", result="fine", permission_denials=[{"tool_name": "Bash"}] * 2))
    assert work(queue, AgentHandler(queue, "claude")).result == {"answer": "fine", "denied_tools": ["Bash"]}
    handler = AgentHandler(queue, "claude", sends_to=["review"])
    task = work(queue, handler)
    assert (task.state, task.attempts) == ("pending", 0)
    assert "MCP server" in task.last_error
    script(say(type="result", subtype="error_max_turns", errors=["Reached maximum number of turns (1)"]))
    Worker(queue, handler).run(once=True)
    assert "maximum number of turns" in queue.task(task.task_id).last_error


@pytest.mark.release(part="agents")
def test_a_worktree_belongs_to_one_task_and_its_retries(queue, script, repository, new_migrated):
    """A task with the same id in another database gets its own, even in the same repository."""
    script("touch first; exit 1")
    handler = AgentHandler(queue, "claude", repository=repository)
    failed = work(queue, handler, message_id="fix", max_attempts=1)
    script(f"touch second; {DONE}")
    with Queue.open(new_migrated(), principal="me") as other:
        twin = work(other, AgentHandler(other, "claude", repository=repository), message_id="fix")
    assert git(repository, "ls-tree", "--name-only", twin.result["branch"]).split() == ["second"]
    queue.retry(failed.task_id)
    Worker(queue, handler).run(once=True)
    branch = queue.wait(failed.task_id, 0).result["branch"]
    assert branch in failed.reason
    assert git(repository, "ls-tree", "--name-only", branch).split() == ["first", "second"]
    assert git(repository, "worktree", "list").count("\n") == 1


@pytest.mark.release(part="agents")
@on_sqlite
def test_agents_in_slots_keep_their_work_apart(queue, script, repository):
    """They run at the same time. The result names the right branch even if the agent has left its own."""
    meet = "touch $$ ~/$$.here; until [ $(ls ~/*.here | wc -l) = 3 ]; do sleep 0.05; done"
    script(f"{meet}; tail -n 1 | sh; {DONE}")
    for prompt in ("true", "git checkout -q --detach", "git checkout -q -b mine"):
        queue.send("default", {"prompt": prompt}, max_attempts=1)
    Worker(queue, AgentHandler(queue, "claude", repository=repository), slots=3, timeout_seconds=60).run(drain=True)
    trees = {git(repository, "ls-tree", "--name-only", task.result["branch"]) for task in queue.tasks()}
    assert [len(tree.split()) for tree in trees] == [1, 1, 1]


@on_sqlite
def test_dubious_ownership_is_reported_as_that(queue, script, repository, monkeypatch):
    """With the command that helps."""
    script(DONE)
    for name in ("GIT_TEST_ASSUME_DIFFERENT_OWNER", "GIT_CONFIG_NOSYSTEM"):
        monkeypatch.setenv(name, "1")
    with pytest.raises(Misconfigured, match=r"reports dubious ownership.*safe\.directory"):
        AgentHandler(queue, "claude", repository=repository)


def in_session(url, conversation):
    """Call a coroutine function with what stands behind the tools of `recovery mcp`."""

    async def run():
        async with AsyncQueue.open(url, principal="coder") as queue:
            session = McpSession(queue, Role("coder", ("publish",), "default"))
            await session.begin()
            with session._file:
                await conversation(session)

    asyncio.run(run())


def test_a_retry_sends_nothing_twice(queue, database_url):
    """The agent learns what it had sent, and gets the whole payload."""

    async def conversation(session):
        task = await session.next_task(0)
        first = await session.send("publish", "Publish it.", None, None)
        await session.end_task(task["task"], reason="broke", try_again=False)
        queue.retry(task_id)
        task = await session.next_task(5)
        assert ([sent["id"] for sent in task["sent_before"]], task["payload"]) == ([first["id"]], {"data": 1})
        assert await session.send("publish", "Publish it.", None, None) == first | {"sent_before": True}

    task_id = queue.send("default", {"prompt": "go", "data": 1}).task_id
    in_session(database_url, conversation)
    assert len(queue.tasks(queue="publish")) == 1


@pytest.mark.parametrize("during", ["claim", "tasks"])
def test_a_cancelled_next_task_gives_its_claim_back(queue, database_url, monkeypatch, during):
    """The agent has never seen the task, so it has not begun."""
    method, calls = getattr(AsyncQueue, during), []

    async def cancelling(*arguments, **options):
        answer = await method(*arguments, **options)
        calls[0].cancel()
        await asyncio.sleep(0)
        return answer

    async def conversation(session):
        calls.append(asyncio.create_task(session.next_task(0)))
        await asyncio.wait(calls)
        await asyncio.to_thread(wait_for, lambda: queue.task(task_id).state != "running")

    monkeypatch.setattr(AsyncQueue, during, cancelling)
    task_id = queue.send("default", {}, max_attempts=1).task_id
    in_session(database_url, conversation)
    assert [(task.state, task.attempts, task.fence) for task in queue.tasks()] == [("pending", 0, 1)]


def test_an_agent_learns_what_has_become_of_a_task_that_it_sends_again(queue, database_url):
    async def conversation(session):
        sent = await session.send("publish", "Publish it.", None, "issue-7")
        (task,) = queue.tasks(queue="publish")
        queue.cancel(task.task_id)
        assert "is cancelled" in (await session.send("publish", "Publish it.", None, "issue-7"))["warning"]
        queue.retry(task.task_id)
        assert "warning" not in await session.send("publish", "Publish it.", None, "issue-7")
        assert (await session.result(sent["id"], 0))["state"] != "cancelled"

    in_session(database_url, conversation)
