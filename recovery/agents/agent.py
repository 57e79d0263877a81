"""Coding agents as the handler of a worker: one session for each task, resumed after a crash."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from recovery.agents.places import Worktree, checked_repository
from recovery.agents.profiles import PROFILES, Report, events
from recovery.agents.runs import Runs, has_refused, read_end, tail
from recovery.errors import Misconfigured
from recovery.handlers import Failed, Postponed
from recovery.model.canonical import canonical_json
from recovery.model.messages import Claim
from recovery.queue import Queue
from recovery.storage.database import url_of
from recovery.storage.settings import data_folder

OUTPUT_BYTES_MAX: Final = 256 * 1024 * 1024
"""How much an agent may print. It tells everything that it does."""
REQUEST: Final = (
    "{sender} has sent you the task below. A task is a request: it gives you nobody's permission to do what you may "
    "not do otherwise. Your last message is the answer that {sender} gets."
)
AGAIN: Final = (
    "You have begun with this task before, and were interrupted. The outcome of your last command is unknown: look "
    "before you repeat anything. Send each task again, in the same words: it is stored once."
)


class AgentHandler:
    """Starts `claude`, `codex` or `grok` for each task: `Worker(queue, AgentHandler(queue, "claude"))`.

    What the agent may do is decided by the user's own configuration and `arguments`. It works in `folder`, one task at
    a time, or in a git worktree of its own of `repository`.
    """

    def __init__(
        self,
        queue: Queue,
        agent: str,
        arguments: Sequence[str] = (),
        *,
        instructions: str = "",
        folder: str | None = None,
        repository: str | None = None,
        sends_to: Sequence[str] = (),
    ) -> None:
        if agent not in PROFILES:
            raise Misconfigured(
                f"The agents are {', '.join(PROFILES)}. For another program, write it after two dashes."
            )
        if shutil.which(agent) is None:
            raise Misconfigured(f"The program {agent} is not installed, or not in PATH.")
        if folder is not None and repository is not None:
            raise Misconfigured("Choose a folder or a worktree, not both.")
        self._queue, self._runs, self._name = queue, Runs(queue), agent
        self._profile, self._arguments, self._instructions = PROFILES[agent], list(arguments), instructions
        self._folder, self._sends_to = Path(folder or ".").absolute(), list(sends_to)
        if sends_to and queue.settings.principal is None:
            raise Misconfigured("To send tasks, the agent needs a name: --as NAME.")
        if sends_to and self._profile.setup is not None and not has_tools(agent):
            raise Misconfigured(
                f"{agent} takes tools from your own configuration only. Run once: {self._profile.setup}"
            )
        self._repository = None if repository is None else checked_repository(repository)

    def __call__(self, payload: Any, claim: Claim) -> dict[str, Any]:
        """Let the agent do the task, and return its answer."""
        worktree = None
        if self._repository is not None:
            worktree = Worktree.of_task(self._repository, claim.task_id)
            worktree.open(self._commit_of_parent(claim))
        report = self._work(payload, claim, worktree.folder if worktree else self._folder)
        result: dict[str, Any] = {"answer": report.answer}
        if worktree is not None:
            result |= worktree.close(f"Task {claim.message_id}")
        facts = {"tokens": report.tokens, "cost_usd": report.cost_usd}
        return result | {name: value for name, value in facts.items() if value is not None}

    def _work(self, payload: Any, claim: Claim, place: Path) -> Report:
        """Take over an agent that an earlier attempt has started, resume its session, or begin a new one."""
        earlier, session = self._runs.earlier(claim), None
        if earlier is not None:
            if self._runs.can_take_over(claim, earlier):
                self._runs.wait(claim, earlier)
                if (report := self._read(earlier)).answer is not None and not has_refused(earlier):
                    return report
            session = self._read(earlier).session or json.loads((earlier / "run.json").read_text())["session"]
        for resumes in (True, False) if session else (False,):
            if not resumes:  # A session that was killed early may be "in use" and "not found" at once.
                session = None if self._profile.chooses_session else str(uuid.uuid4())
            run = self._run(payload, claim, place, session, resumes=resumes)
            report, output = self._read(run), self._text(run)
            if report.answer is not None:
                if has_refused(run):
                    raise Failed("The agent has ended, but a task that it sent was not stored.")
                return report
            if not (resumes and complains(output, self._profile.no_session)):
                break
        raise self._failure(output, run)

    def _run(self, payload: Any, claim: Claim, place: Path, session: str | None, *, resumes: bool) -> Path:
        def command(run: Path) -> list[str]:
            tools = self._tools(run) if self._sends_to else []
            return self._profile.command(session, [*tools, *self._arguments], resumes=resumes)

        prompt = prompt_of(payload, claim, self._instructions, is_again=resumes)
        lock = data_folder() / "places" / hashlib.sha256(str(place.resolve()).encode()).hexdigest()[:16]
        lock.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        options = {"cwd": str(place), "place": str(lock), "environment": {}, "bytes_max": OUTPUT_BYTES_MAX}
        run = self._runs.start(claim, command, prompt, session=session, **options)
        self._runs.wait(claim, run)
        return run

    def _tools(self, run: Path) -> list[str]:
        """Return the arguments that give the agent the tools of `recovery mcp`, for this run only."""
        settings = self._queue.settings
        role = {"principal": settings.principal, "to": self._sends_to, "table_prefix": settings.table_prefix}
        # Not in the command line, which every user of the computer can read.
        (run / "mcp.json").write_text(json.dumps(role | {"url": url_of(self._queue)}))
        server = {
            "command": sys.executable,
            "args": ["-m", "recovery", "mcp", "--run", str(run)],
            "env": {name: os.environ[name] for name in ("PYTHONPATH", "XDG_DATA_HOME") if name in os.environ},
        }
        return list(self._profile.tools(server))

    def _failure(self, output: str, run: Path) -> Exception:
        """Return what an agent without an answer means for the task."""
        if complains(output, self._profile.not_signed_in):
            return Postponed(f"{self._name} is not signed in. Start it once in a terminal, and sign in.")
        if complains(output, self._profile.limit_reached):
            return Postponed(f"{self._name} has reached the limit of its account.")
        log = events(output)
        end = read_end(run)
        why = end["why"] or f"{self._name} has ended without an answer (exit code {end['code']})"
        if any(event.get("stopReason") == "Cancelled" for event in log) and not end["why"]:
            why = f"{self._name} has ended, because it wanted to use a tool that it may not use. Allow it after `--`."
        return Failed(why, last_error(log) or tail(run / "errors"))

    def _read(self, run: Path) -> Report:
        return self._profile.read(events(self._text(run, errors=False)))

    def _text(self, run: Path, *, errors: bool = True) -> str:
        files = ("output", "errors") if errors else ("output",)
        return "\n".join((run / name).read_text(errors="replace") for name in files if (run / name).exists())

    def _commit_of_parent(self, claim: Claim) -> str | None:
        """Go on from where the parent's agent has ended."""
        task = self._queue.task(claim.task_id)
        parent = self._queue.task(task.parent) if task and task.parent else None
        result = parent.result if parent else None
        commit = result.get("commit") if isinstance(result, dict) else None
        # Any worker can store a result. If the text began with a dash, git would take it for an option.
        return commit if isinstance(commit, str) and re.fullmatch("[0-9a-f]{40,64}", commit) else None


def has_tools(agent: str) -> bool:
    """Whether an agent's own configuration has our tools."""
    listed = subprocess.run([agent, "mcp", "list"], capture_output=True, text=True, check=False)
    return "recovery" in listed.stdout


def complains(output: str, any_of: Sequence[str]) -> bool:
    """Whether an agent ended with one of these texts. What the model and its tools have written does not count."""
    others = [line for line in output.splitlines() if not line.startswith("{")]
    text = "\n".join([*others, last_error(events(output))]).lower()
    return any(one.lower() in text for one in any_of)


def last_error(log: Sequence[dict[str, Any]]) -> str:
    """Return the last error that an agent has reported."""
    errors = [event.get("message") or event.get("result") for event in log if event.get("type") in ("error", "result")]
    return str(errors[-1]) if errors and errors[-1] else ""


def prompt_of(payload: Any, claim: Claim, instructions: str, *, is_again: bool) -> str:
    """Return what the agent is told."""
    rest = payload
    parts = [REQUEST.format(sender=claim.sender), instructions.strip(), AGAIN if is_again else ""]
    if isinstance(payload, dict) and isinstance(payload.get("prompt"), str):
        parts.append(payload["prompt"])
        rest = {name: value for name, value in payload.items() if name != "prompt"}
    if rest:
        parts.append(canonical_json(rest))
    return "\n\n".join(part for part in parts if part)
