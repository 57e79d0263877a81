"""The coding agents, and a trial that runs one of them in a home of its own."""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from recovery import Queue

ROOT = Path(__file__).resolve().parents[2]
PATIENCE_SECONDS = 90


@dataclass(frozen=True)
class Host:
    """One program: where it comes from, and what the scripted model has to say to it."""

    package: str
    binary: str
    newest: str
    """The npm package that has its newest release."""
    shell: str
    """The name of its tool that runs a command."""
    arguments: tuple[str, ...]
    """Its user's permission to run commands, or with ACP its command."""
    access: tuple[tuple[str, ...], tuple[str, ...]]
    """The options of the worker, with `--` and the agent's own, for full access and for none."""
    acp_options: tuple[str, ...] = ()
    agent: str | None = None
    """Its name for `--agent`, unless that is `acp` or the program's own."""
    adapter: str | None = None
    """The npm package by which it speaks ACP."""

    def run(self, command: str) -> dict[str, Any]:
        """The step that runs a command."""
        name = "cmd" if self.shell == "exec_command" else "command"
        more = {"description": "as the script says"} if self.shell == "run_terminal_command" else {}
        return {"call": self.shell, "args": {name: command, **more}}

    def send(self, name: str, to: str, prompt: str) -> dict[str, Any]:
        """The step that sends a task to another queue."""
        return self.tool(name, "send_task", {"to": to, "prompt": prompt})

    def tool(self, name: str, tool: str, arguments: dict[str, Any]) -> dict[str, Any]:
        """The step that calls one of our tools."""
        if name == "grok":
            return {"call": "use_tool", "args": {"tool_name": f"recovery__{tool}", "tool_input": arguments}}
        return {"call": f"mcp__recovery/{tool}" if name == "codex" else f"mcp__recovery__{tool}", "args": arguments}


HOSTS = {
    "claude": Host(
        "claude-agent-sdk==0.2.207", "claude_agent_sdk/_bundled/claude", "@anthropic-ai/claude-code",
        "Bash", ("--allowedTools", "Bash"),
        (("--", "--permission-mode", "acceptEdits", "--allowedTools", "Bash"), ("--",)),
    ),
    "codex": Host(
        "openai-codex==0.173.0", "codex_cli_bin/bin/codex", "@openai/codex",
        "exec_command", (), (("--",), ("--", "-c", "sandbox_mode=read-only")),
    ),
    "grok": Host(
        "grok-cli-bin==0.2.111", "grok_cli_bin/bin/grok", "@xai-official/grok",
        "run_terminal_command", ("--always-approve",), (("--", "--always-approve"), ("--",)),
    ),
}  # fmt: skip
ALLOW = ("--allow", "execute")
HOSTS |= {
    "codex-server": replace(HOSTS["codex"], agent="codex-server"),
    "claude-acp": replace(
        HOSTS["claude"],
        arguments=("claude-agent-acp",),
        acp_options=(*ALLOW, "--mode", "default"),
        access=((*ALLOW, "--mode", "acceptEdits", "--", "claude-agent-acp"), ("--", "claude-agent-acp")),
        adapter="@agentclientprotocol/claude-agent-acp@0.119.2",
    ),
    "codex-acp": replace(
        HOSTS["codex"],
        arguments=("codex-acp",),
        acp_options=(*ALLOW, "--mode", "workspace-write"),
        access=(("--mode", "workspace-write", "--", "codex-acp"), ("--mode", "read-only", "--", "codex-acp")),
        adapter="@agentclientprotocol/codex-acp@2.18.0",
    ),
    "grok-acp": replace(
        HOSTS["grok"],
        arguments=("grok", "agent", "stdio"),
        acp_options=ALLOW,
        access=(("--", "grok", "agent", "--always-approve", "stdio"), ("--", "grok", "agent", "stdio")),
    ),
}
CODEX = """model = "scripted"
model_provider = "local"
approval_policy = "never"
sandbox_mode = "danger-full-access"
check_for_update_on_startup = false
[analytics]
enabled = false
[features]
plugins = false
[feedback]
enabled = false
[model_providers.local]
name = "local"
base_url = "{url}/v1"
wire_api = "responses"
env_key = "DUMMY_KEY"
request_max_retries = 0
stream_max_retries = 0
"""
CODEX_FAULTS = [
    {"fail": "rate_limit_exceeded", "say": "Slow down."},
    {"fail": None, "say": ""},
    {"fail": "model_not_found", "say": "The requested model 'scripted' does not exist."},
    {"status": 429, "error": {"type": "usage_not_included"}, "say": "no"},
]
GROK = """[cli]
auto_update = false
[features]
telemetry = false
remote_fetch = false
[models]
default = "scripted"
[model.scripted]
model = "scripted"
base_url = "{url}/v1"
api_key = "made-up"
api_backend = "responses"
context_window = 200000
"""
GROK_TOOLS = """[mcp_servers.recovery]
command = "{python}"
args = ["-m", "recovery", "mcp"]
"""


class Trial:
    """One program with a home, a database and a folder of its own."""

    def __init__(self, name: str, installed: list[Path], url: str, folder: Path) -> None:
        self.name, self.host, self.folder = installed[0].name, HOSTS[name], folder
        self.url, self.turn_seconds = url, 0.0
        home, programs = folder / "home", folder / "bin"
        for place in (home / ".codex", home / ".grok", programs, folder / "work"):
            place.mkdir(parents=True)
        for program in [*installed, *map(Path, filter(None, [shutil.which("node")]))]:
            (programs / program.name).symlink_to(program)
        grok = GROK if self.host.acp_options else GROK + GROK_TOOLS
        (home / ".codex" / "config.toml").write_text(CODEX.format(url=url))
        (home / ".grok" / "config.toml").write_text(grok.format(url=url, python=sys.executable))
        self.environment = {
            "PATH": f"{programs}:{Path(sys.executable).parent}:/usr/local/bin:/usr/bin:/bin",
            "HOME": str(home),
            "LANG": "C.UTF-8",
            "PYTHONPATH": str(ROOT),
            "CODEX_PATH": str(programs / "codex"),
            "CLAUDE_CODE_EXECUTABLE": str(programs / "claude"),
            "DUMMY_KEY": "made-up",
            "ANTHROPIC_API_KEY": "made-up",
            "ANTHROPIC_BASE_URL": url,
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
            "CLAUDE_CODE_MAX_RETRIES": "0",
            "GROK_MAX_RETRIES": "0",
            "GROK_DISABLE_AUTOUPDATER": "1",
            "GROK_FEEDBACK_ENABLED": "0",
        }
        self.recovery("migrate")
        self.queue = Queue.open(f"sqlite:///{home}/.local/share/recovery/recovery.db", principal="me")

    def command(self, *arguments: str) -> list[str]:
        """A command of recovery."""
        return [sys.executable, "-m", "recovery", *arguments]

    def recovery(self, *arguments: str) -> str:
        """Run a command, and return what it prints."""
        ran = subprocess.run(
            self.command(*arguments), cwd=self.folder / "work", env=self.environment,
            capture_output=True, text=True, check=False, timeout=PATIENCE_SECONDS,
        )  # fmt: skip
        return ran.stdout

    def worker(self, *options: str, access: tuple[str, ...] = ()) -> list[str]:
        """The arguments that let the program work. `access` replaces its usual permissions."""
        agent = "acp" if self.host.acp_options else self.host.agent or self.name
        access = access or (*self.host.acp_options, "--", *self.host.arguments)
        return ["work", "--as", "coder", "--agent", agent, "--lease-seconds", "3", *options, *access]

    def script(self, *steps: dict[str, Any]) -> dict[str, str]:
        """Return the payload that makes the model take these steps."""
        if not self.host.acp_options:  # Grok 1.0 begins without slow tools, and tells its model to wait for them.
            wait = self.host.run('until test -e "$RECOVERY_RUN/tools-listed"; do sleep 0.1; done; sleep 1')
            steps = tuple(one for step in steps for one in ([wait, step] if step.get("call") == "use_tool" else [step]))
        return {"prompt": f"SCRIPT {json.dumps(steps)}"}

    def send(self, *steps: dict[str, Any], **options: Any) -> str:
        """Send a script, and return the id of its task."""
        return self.queue.send("default", self.script(*steps), **options).task_id

    def task(self, task_id: str) -> dict[str, Any]:
        """The task as it is stored."""
        return asdict(self.queue.task(task_id))

    def sent_by(self, task_id: str) -> list[str]:
        """The queues of the tasks that a task has sent."""
        return [task.queue for task in self.queue.tasks() if task.parent == task_id]

    def processes(self) -> list[int]:
        """The processes of this trial's runs that live."""
        process_ids = []
        for entry in Path("/proc").iterdir():
            with suppress(OSError):
                if entry.name.isdigit() and f"RECOVERY_RUN={self.folder}".encode() in (entry / "environ").read_bytes():
                    process_ids.append(int(entry.name))
        return process_ids

    def answers(self) -> str:
        """Whether it works on a task, and gives the answer."""
        task_id = self.send(self.host.run("echo 1 >> answered; sleep 0.7"), {"say": "all done"})
        started_at = time.monotonic()
        self.recovery(*self.worker("--once"))
        self.turn_seconds = time.monotonic() - started_at
        task = self.task(task_id)
        effects = self.folder / "work" / "answered"
        count = len(effects.read_text().split()) if effects.exists() else 0
        good = task["result"] and task["result"]["answer"] == "all done" and count == 1
        return "yes" if good else f"NO: {count} effects, {task['last_error']}"

    def hands_on(self) -> str:
        """Whether it can send to the queue that its user has named, and to no other."""
        steps = [self.host.send(self.name, to, "Do it.") for to in ("review", "deploy")]
        task_id = self.send(*steps, {"say": "sent"})
        self.recovery(*self.worker("--once", "--to", "review"))
        queues = self.sent_by(task_id)
        return "yes" if queues == ["review"] else f"NO: sent to {queues}"

    def spares_the_task(self) -> str:
        """Whether an account or a model that fails costs no attempt, while a bad request costs one."""
        steps = [{"status": status, "say": "no"} for status in (400, 401, 402, 403, 500)]
        for step in steps + (CODEX_FAULTS if self.name == "codex" else []):
            task_id = self.send(step)
            self.recovery(*self.worker("--once"))
            task = self.task(task_id)
            self.queue.cancel(task_id)
            if (task["fence"], task["attempts"]) != (1, int(step is steps[0])):
                return f"NO: {task['attempts']} attempts after {step}: {task['last_error']}"
        return "yes"

    def survives(self, rounds: int, *, with_agent: bool) -> str:
        """Kill the worker, and perhaps the agent, at any moment. The effect happens once, and nothing is left."""
        broken = []
        for number in range(rounds):
            name = f"{'both' if with_agent else 'worker'}-{number}"
            effect = f"grep -qs {name} effects || {{ sleep 0.7; echo {name} >> effects; }}"
            task_id = self.send(self.host.run(effect), {"say": name})
            worker = subprocess.Popen(
                self.command(*self.worker()), cwd=self.folder / "work", env=self.environment,
                stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            )  # fmt: skip
            time.sleep(random.uniform(0.3, 1.0) * self.turn_seconds)
            worker.kill()
            worker.wait()
            for process_id in self.processes() if with_agent else ():
                with suppress(ProcessLookupError):
                    os.kill(process_id, signal.SIGKILL)
            self.recovery(*self.worker("--drain"))
            effects = self.folder / "work" / "effects"
            task, written = self.task(task_id), effects.read_text().split() if effects.exists() else []
            if (task["state"], written.count(name), self.processes()) != ("done", 1, []):
                broken.append(f"{name}: {task['state']}, {written.count(name)} effects, left {self.processes()}")
        return f"{rounds} of {rounds}" if not broken else f"NO: {'; '.join(broken)}"
