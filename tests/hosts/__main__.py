"""`make hosts`: the real coding agents as workers, with a scripted model and without a network.

Each program is installed from the package index, pinned, into `.hosts`. It gets an empty home. What cannot be installed
is a sentence in the table. The exit code is 1 if a rule was broken.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.hosts import model

ROOT = Path(__file__).resolve().parents[2]
PLACE = ROOT / ".hosts"
PATIENCE_SECONDS = 90


@dataclass(frozen=True)
class Host:
    """One program: where it comes from, and what the scripted model has to say to it."""

    package: str
    binary: str
    shell: str
    """The name of its tool that runs a command."""
    arguments: tuple[str, ...]
    """Its user's permission to run commands."""

    def run(self, command: str) -> dict[str, Any]:
        """The step that runs a command."""
        name = "cmd" if self.shell == "exec_command" else "command"
        more = {"description": "as the script says"} if self.shell == "run_terminal_command" else {}
        return {"call": self.shell, "args": {name: command, **more}}

    def send(self, name: str, to: str, prompt: str) -> dict[str, Any]:
        """The step that sends a task to another queue."""
        task = {"to": to, "prompt": prompt}
        if name == "grok":
            return {"call": "use_tool", "args": {"tool_name": "recovery__send_task", "tool_input": task}}
        return {"call": "mcp__recovery/send_task" if name == "codex" else "mcp__recovery__send_task", "args": task}


HOSTS = {
    "claude": Host("claude-agent-sdk==0.2.195", "claude_agent_sdk/_bundled/claude", "Bash", ("--allowedTools", "Bash")),
    "codex": Host("openai-codex==0.167.0", "codex_cli_bin/bin/codex", "exec_command", ()),
    "grok": Host("grok-cli-bin==0.2.111", "grok_cli_bin/bin/grok", "run_terminal_command", ("--always-approve",)),
}
CODEX = """model = "scripted"
model_provider = "local"
approval_policy = "never"
sandbox_mode = "danger-full-access"
check_for_update_on_startup = false
[model_providers.local]
name = "local"
base_url = "{url}/v1"
wire_api = "responses"
env_key = "DUMMY_KEY"
request_max_retries = 0
stream_max_retries = 0
"""
GROK = """[cli]
auto_update = false
[models]
default = "scripted"
[model.scripted]
model = "scripted"
base_url = "{url}/v1"
api_key = "made-up"
api_backend = "responses"
context_window = 200000
[mcp_servers.recovery]
command = "{python}"
args = ["-m", "recovery", "mcp"]
"""


def install(host: Host) -> Path | None:
    """Install a program, and return its path, or None."""
    python = PLACE / "bin" / "python"
    if not python.exists():
        subprocess.run([sys.executable, "-m", "venv", PLACE], check=True)
    subprocess.run([python, "-m", "pip", "install", "--quiet", host.package], check=False, capture_output=True)
    found = list(PLACE.glob(f"lib/python*/site-packages/{host.binary}"))
    return found[0] if found else None


class Trial:
    """One program with a home, a database and a folder of its own."""

    def __init__(self, name: str, binary: Path, url: str, folder: Path) -> None:
        self.name, self.host, self.folder = name, HOSTS[name], folder
        home, programs = folder / "home", folder / "bin"
        for place in (home / ".codex", home / ".grok", programs, folder / "work"):
            place.mkdir(parents=True)
        (programs / name).symlink_to(binary)
        (home / ".codex" / "config.toml").write_text(CODEX.format(url=url))
        (home / ".grok" / "config.toml").write_text(GROK.format(url=url, python=sys.executable))
        self.environment = {
            "PATH": f"{programs}:{Path(sys.executable).parent}:/usr/local/bin:/usr/bin:/bin",
            "HOME": str(home),
            "LANG": "C.UTF-8",
            "PYTHONPATH": str(ROOT),
            "DUMMY_KEY": "made-up",
            "ANTHROPIC_API_KEY": "made-up",
            "ANTHROPIC_BASE_URL": url,
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
            "CLAUDE_CODE_MAX_RETRIES": "0",
            "GROK_MAX_RETRIES": "0",
            "GROK_DISABLE_AUTOUPDATER": "1",
        }
        self.recovery("migrate")

    def command(self, *arguments: str) -> list[str]:
        """A command of recovery."""
        return [sys.executable, "-m", "recovery", *arguments]

    def recovery(self, *arguments: str, given: str | None = None) -> str:
        """Run a command, and return what it prints."""
        ran = subprocess.run(
            self.command(*arguments), cwd=self.folder / "work", env=self.environment, input=given,
            capture_output=True, text=True, check=False, timeout=PATIENCE_SECONDS,
        )  # fmt: skip
        return ran.stdout

    def worker(self, *options: str) -> list[str]:
        """The arguments that let the program work."""
        return [
            "work",
            "--as",
            "coder",
            "--agent",
            self.name,
            "--lease-seconds",
            "3",
            *options,
            "--",
            *self.host.arguments,
        ]

    def send(self, *steps: dict[str, Any]) -> str:
        """Send a script, and return the id of its task."""
        line = json.dumps({"payload": {"prompt": f"SCRIPT {json.dumps(steps)}"}})
        return str(json.loads(self.recovery("send", "--as", "me", "--json", given=line))["task_id"])

    def task(self, task_id: str) -> dict[str, Any]:
        """The task as it is stored."""
        task: dict[str, Any] = json.loads(self.recovery("show", task_id, "--json"))["task"]
        return task

    def processes(self) -> list[int]:
        """The processes of this trial's runs that live."""
        found = []
        for entry in Path("/proc").iterdir():
            with suppress(OSError):
                if entry.name.isdigit() and f"RECOVERY_RUN={self.folder}".encode() in (entry / "environ").read_bytes():
                    found.append(int(entry.name))
        return found

    def answers(self) -> str:
        """Whether it works on a task, and gives the answer."""
        task_id = self.send(self.host.run("echo 1 > answered"), {"say": "all done"})
        self.recovery(*self.worker("--once"))
        task = self.task(task_id)
        good = (
            task["result"] and task["result"]["answer"] == "all done" and (self.folder / "work" / "answered").exists()
        )
        return "yes" if good else f"NO: {task['last_error']}"

    def hands_on(self) -> str:
        """Whether it can send to the queue that its user has named, and to no other."""
        steps = [self.host.send(self.name, to, "Do it.") for to in ("review", "deploy")]
        task_id = self.send(*steps, {"say": "sent"})
        self.recovery(*self.worker("--once", "--to", "review"))
        chain = [json.loads(text) for text in self.recovery("show", task_id, "--chain", "--json").splitlines()]
        queues = [task["queue"] for task in chain[1:]]
        return "yes" if queues == ["review"] else f"NO: sent to {queues}"

    def spares_the_task(self) -> str:
        """Whether an account or a model that fails costs no attempt, while a bad request costs one."""
        for status in (400, 401, 402, 403, 500):
            task_id = self.send({"status": status, "say": "no"})
            self.recovery(*self.worker("--once"))
            task = self.task(task_id)
            self.recovery("cancel", task_id)
            if (task["fence"], task["attempts"]) != (1, int(status == 400)):
                return f"NO: {task['attempts']} attempts after HTTP {status}"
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
            time.sleep(random.uniform(0.8, 3.0))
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


def tried(name: str, binary: Path | None, url: str, rounds: int) -> tuple[str, ...]:
    """Try one program, and return its row of the table."""
    if binary is None:
        return name, f"could not be installed ({HOSTS[name].package})", "", "", "", ""
    version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=False).stdout
    number = re.search(r"\d+\.\d+\.\d+", version)
    folder = Path(tempfile.mkdtemp(prefix=f"recovery-{name}-"))
    trial = Trial(name, binary, url, folder)
    killed = [trial.survives(rounds, with_agent=with_agent) for with_agent in (False, True)]
    row = (f"{name} {number[0] if number else ''}", trial.answers(), trial.hands_on(), trial.spares_the_task(), *killed)
    shutil.rmtree(folder, ignore_errors=True)
    return row


def main() -> int:
    """Try all programs, and print the table."""
    parser = argparse.ArgumentParser(prog="python -m tests.hosts", description=__doc__)
    parser.add_argument("--rounds", type=int, default=20, help="how often to kill each worker (default: 20)")
    parser.add_argument("names", nargs="*", default=list(HOSTS), help="claude, codex or grok")
    options = parser.parse_args()
    url = model.start()
    binaries = {name: install(HOSTS[name]) for name in options.names}
    header = ("", "answers", "hands on work", "model errors", "worker killed", "worker and agent killed")
    with ThreadPoolExecutor() as pool:  # They mostly wait.
        rows = list(pool.map(lambda name: tried(name, binaries[name], url, options.rounds), options.names))
    text = "\n".join(f"| {' | '.join(row)} |" for row in [header, ("---",) * len(header), *rows])
    print(text, flush=True)  # noqa: T201 - the table is what this is for
    return int("NO: " in text)


if __name__ == "__main__":
    sys.exit(main())
