"""Helpers for the tests of agents: programs that stand in for claude, clients of `recovery mcp`, and git."""

import asyncio
import json
import os
import subprocess
import sys

import pytest

from recovery import Queue
from tests.plugins.commands import ROOT, forked_command

AGENT = f'''#!{sys.executable}
"""Stands in for claude: does what the last line of the prompt says."""
import json, os, sys, time
from pathlib import Path

def say(**event):
    print(json.dumps(event), flush=True)

words = sys.argv[1:]
session = words[words.index("--resume" if "--resume" in words else "--session-id") + 1]
prompt = sys.stdin.read()
with open(os.environ["HOME"] + "/calls", "a") as calls:
    calls.write(json.dumps({{"arguments": words, "prompt": prompt, "folder": os.getcwd()}}) + "\\n")
order = prompt.splitlines()[-1]
end = {{"type": "result", "is_error": True, "session_id": session, "result": order}}
if order == "wait" and "--resume" not in words:
    Path(os.environ["HOME"], "started").touch()
    time.sleep(60)  # Until the test kills it.
elif order == "no session" and "--resume" in words:
    say(**end | {{"result": "No conversation found with session ID"}})
    sys.exit(1)
elif order in ("Not logged in", "usage limit"):
    say(**end)
    sys.exit(1)
elif order == "talk about a usage limit":
    say(type="assistant", message={{"content": order}}, session_id=session)
    say(type="result", subtype="error_max_turns", is_error=True, session_id=session)
    sys.exit(1)
elif order == "no answer":
    sys.exit(0)
elif order == "slow":
    busy = Path("busy")
    busy.touch(exist_ok=False)
    time.sleep(0.5)  # So that a second agent would meet it here.
    busy.unlink()
elif order == "hand on":
    import asyncio
    from mcp import Client, StdioServerParameters
    server = json.loads(words[words.index("--mcp-config") + 1])["mcpServers"]["recovery"]
    server["env"] = {{**os.environ, **server["env"]}}
    Path(os.environ["HOME"], "started").touch()
    while not Path(os.environ["HOME"], "go").exists():
        time.sleep(0.02)  # The test says when to go on.

    async def hand_on():
        async with Client(StdioServerParameters(**server)) as client:
            await client.call_tool("send_task", {{"to": "note", "prompt": "Note it."}})

    asyncio.run(hand_on())
elif order == "write":
    Path("new.txt").write_text("by the agent")
say(type="system", subtype="init", session_id=session)
say(**end | {{"is_error": False, "result": "did: " + order, "total_cost_usd": 0.5}})
'''
CLAUDE = """#!/bin/sh
echo "$5 $6" > "$HOME/session"
cat > "$HOME/prompt"
if [ "$5" = --resume ] && [ ! -e "$HOME/sessions/$6" ]; then echo No conversation found; exit 1; fi
mkdir -p "$HOME/sessions/$6"
. "$HOME/turn"
echo '{"type": "result", "result": "an answer"}'
"""
"""Stands in for claude, and runs the shell script `$HOME/turn` as its turn."""
TOOLS = """
import asyncio, json, os, sys
from mcp import Client, StdioServerParameters

async def main():
    server = StdioServerParameters(command=sys.executable, args=["-m", "recovery", "mcp"], env=dict(os.environ))
    async with Client(server) as client:
        print(*sorted(tool.name for tool in (await client.list_tools()).tools))
        for name, arguments in json.loads(sys.argv[1]):
            print(repr((await client.call_tool(name, arguments)).content[0].text))

asyncio.run(main())
"""
"""A program that lists the tools of `recovery mcp`, then makes the calls in its JSON argument."""


@pytest.fixture
def agent(command, tmp_path):
    """Puts an agent into PATH. Returns a function that lets it work on one task, and gives the task and the output."""
    home, programs = tmp_path / "home", tmp_path / "programs"
    home.mkdir()
    programs.mkdir()
    (programs / "claude").write_text(AGENT)
    (programs / "claude").chmod(0o700)
    command.environment |= {
        "HOME": str(home),
        "XDG_DATA_HOME": str(home / "data"),
        "PATH": f"{programs}:{os.environ['PATH']}",
    }

    def work(prompt, *options, after=()):
        command.run("send", "--as", "me", prompt)
        ran = command.run("work", "--once", "--agent", "claude", *options, "--", *after)
        with Queue.open(command.url) as queue:
            return queue.tasks()[0], ran

    work.home = home
    work.calls = lambda: [json.loads(text) for text in (home / "calls").read_text().splitlines()]
    return work


def talk(command, conversation, *options):
    """Start `recovery mcp`, call `conversation` with a client of it, and return the result."""
    # Only few tests need this module, and its import takes two seconds.
    from mcp import Client, StdioServerParameters

    environment = {
        **os.environ,
        "PYTHONPATH": str(ROOT),
        "RECOVERY_URL": command.url,
        "XDG_DATA_HOME": str(command.folder),
        **command.environment,
    }
    program, *words = (*forked_command("mcp"), "mcp", *options)
    server = StdioServerParameters(command=program, args=words, env=environment, cwd=str(command.folder))

    async def run():
        async with Client(server) as client:
            return await conversation(client)

    return asyncio.run(run())


async def call(client, tool, **arguments):
    """Call a tool, and return its answer."""
    answer = await client.call_tool(tool, arguments)
    text = answer.content[0].text
    return json.loads(text) if text.startswith("{") else text


def heard(folder, method):
    """Return the parameters that the agent got with a method, or for None the answers to its requests."""
    messages = map(json.loads, (folder / "heard").read_text().splitlines())
    return [message.get("params") or message["result"] for message in messages if message.get("method") == method]


def git(folder, *arguments):
    """Run git, and return what it prints."""
    ran = subprocess.run(
        ["git", "-c", "user.name=x", "-c", "user.email=x@x", *arguments],
        cwd=folder, capture_output=True, text=True, check=True,
    )  # fmt: skip
    return ran.stdout
