"""A task handler that runs a coding agent. Each task gets one agent session, which is resumed after a crash."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import uuid
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from recovery import handlers
from recovery.agents.coding import acp, codex_server
from recovery.agents.coding.acp import TOOLS_LISTED
from recovery.agents.coding.checks import Check, check_ready_to_commit, end_checks, explain_timeout, failure_of
from recovery.agents.coding.conversation import AGAIN, REQUEST, Conversation, ConversationHistory, prompt_of
from recovery.agents.coding.costs import Spending, refuse_uncounted_budget
from recovery.agents.coding.failures import complains, no_tools, obstacle, protocol_failure, unknown_ending
from recovery.agents.coding.git import OTHER_REPOSITORY, as_commit
from recovery.agents.coding.mentions import escape_mentions
from recovery.agents.coding.places import (
    NAME,
    Worktree,
    check_agent_settings,
    checked_repository,
    commit_message,
    lock_of,
    locked,
    reserved,
    subject_of,
)
from recovery.agents.coding.profiles import PROFILES, Profile, Report, events
from recovery.agents.coding.steps import AgentSteps
from recovery.agents.programs.runs import (
    Runs,
    checkpoint_of,
    has_unstored_sends,
    is_locked,
    read_end,
    read_stream,
    run_prefix,
    tail,
)
from recovery.agents.programs.worker_faults import check_program, release_on_worker_fault
from recovery.agents.reports import last_error
from recovery.errors import Misconfigured
from recovery.handlers import Failed
from recovery.model.encoding.canonical import content_hash
from recovery.model.messages import Claim
from recovery.model.validation import checked_names
from recovery.model.workflows.steps import FIRST_STEP
from recovery.queue import Queue
from recovery.queue.async_queue import AsyncQueue, sync_queue
from recovery.repositories.sql.messages.continuations import earlier_ids
from recovery.short_ids import short_id
from recovery.storage.database import url_of
from recovery.storage.disk import write_synced
from recovery.storage.settings import HIDDEN, SECRET_VARIABLES
from recovery.worker.loop import logger

__all__ = ["AGAIN", "REQUEST", "AgentHandler", "complains", "has_tools", "last_error", "prompt_of"]

NO_BACKGROUND_TASKS: Final = "CLAUDE_CODE_DISABLE_BACKGROUND_TASKS"
"""Set by default, because with background tasks, Claude Code reports success before its work is finished."""
NO_STASH: Final = "Do not use `git stash`: the stash is shared with other worktrees. Use a temporary commit or a copy."
OUTPUT_BYTES_MAX: Final = 256 * 1024 * 1024
"""The limit on an agent's standard output. It is high because the agent prints an event for every action."""
WORK_LOST: Final = "work-lost"
"""A marker file in a run's folder, created if the worktree with the run's work was later found damaged."""
FIRST_COMMIT: Final = "first_commit"
"""The checkpoint key that stores the commit from which the task started."""
NEW_SESSION: Final = (
    "[session] The worker's arguments for the agent have changed, so the task goes on in a new session."
)


class AgentHandler:
    """Starts `claude`, `codex` or `grok` for each task: `Worker(queue, AgentHandler(queue, "claude"))`.

    The user's own agent configuration and `arguments` determine the agent's permissions. The agent works either in
    `folder`, one task at a time, or in a separate git worktree of `repository` for each task. It can send tasks to the
    queues in `sends_to`, and wait for their results. It can ask the people in `asks`. Settings of the project that a
    worktree would lack are refused, unless `committed_settings` accepts that.

    `check` is a shell command that must succeed before the agent's answer is accepted. It runs outside the agent's
    sandbox, either in `folder` or in a temporary checkout of the agent's commit. If it fails, the attempt fails, and
    the next attempt shows the agent the command's output. Git-ignored dependencies are copied into the checkout, and
    `check_copy` names further ignored files and folders to copy.

    With the agent `acp`, `arguments` is the command line of any agent that speaks the Agent Client Protocol. The agent
    may use the kinds of tools in `allow`, and runs in the session mode `mode`.

    With `codex-server`, `arguments` are passed to `codex app-server`. Codex's requests to run a command are refused
    unless `allow` contains `execute`. Its requests to change a file are refused unless `allow` contains `edit`.
    """

    runs_program = True

    def __init__(
        self,
        queue: Queue | AsyncQueue,
        agent: str,
        arguments: Sequence[str] = (),
        *,
        instructions: str = "",
        folder: str | None = None,
        repository: str | None = None,
        sends_to: Sequence[str] = (),
        asks: Sequence[str] = (),
        allow: Sequence[str] = (),
        mode: str | None = None,
        check: str | None = None,
        check_copy: Sequence[str] = (),
        committed_settings: bool = False,
    ) -> None:
        agent, self._profile, self._arguments = choose_agent(agent, arguments, allow, mode)
        check_program(agent, Path(folder or ".").absolute())
        if folder is not None and repository is not None:
            raise Misconfigured("Choose a folder or a worktree, not both.")
        if check_copy and (check is None or repository is None):
            raise Misconfigured("--check-copy needs --check and --worktree.")
        self._fingerprint = content_hash(json.dumps(self._arguments))
        queue = sync_queue(queue)
        self._queue = queue
        self._runs = Runs(queue)
        self._name = Path(agent).name
        self._instructions = instructions if repository is None else f"{NO_STASH}\n\n{instructions}"
        self._check = None if check is None else Check(self._runs, check, url_of(queue), check_copy)
        self._folder = Path(folder or ".").absolute()
        self._sends_to = list(sends_to)
        self._asks = checked_names(asks, "--ask") if asks else ()
        self._has_tools = bool(sends_to or asks)
        if self._has_tools:
            self._check_tools("To send tasks" if sends_to else "To ask people")
        self._repository: Path | None = None
        if repository is not None:
            self._repository = checked_repository(repository)
            if not committed_settings:
                check_agent_settings(self._repository, Path(repository), self._name)

    def _check_tools(self, purpose: str) -> None:
        principal = self._queue.settings.principal
        setup = self._profile.setup
        if principal is None:
            raise Misconfigured(f"{purpose}, the agent needs a name: --as NAME.")
        if principal in self._asks:
            raise Misconfigured("Nobody may answer their own question. Give the agent a different name with --as.")
        self._queue.runtime.check_may_send(self._asks)
        if find_spec("mcp") is None:
            raise Misconfigured(f"{purpose}, the agent needs the mcp package: pip install mcp")
        if setup is not None and not has_tools(self._name):
            raise Misconfigured(f"{self._name} loads tools only from your own configuration. Run this once: {setup}")

    @release_on_worker_fault(began=True)
    def __call__(self, payload: Any, claim: Claim) -> dict[str, Any]:
        """Run the agent on the task, and return its answer as the task's result."""
        if "run" not in checkpoint_of(claim):  # An earlier run is taken over, and only the next one is refused.
            refuse_uncounted_budget(claim, self._profile, self._name)
        if self._repository is None:
            return self._result_in_folder(payload, claim)
        checkpoint = checkpoint_of(claim)
        with ExitStack() as stack:
            # Follow-ups share a worktree, and a cancelled one may still be using it.
            if earlier_ids(checkpoint) and NAME.fullmatch(name := str(checkpoint.get("worktree"))):
                with release_on_worker_fault(began=False):
                    stack.enter_context(locked(self._repository, name))
            return self._result_in_repository(payload, claim, self._repository)

    def _result_in_repository(self, payload: Any, claim: Claim, repository: Path) -> dict[str, Any]:
        with release_on_worker_fault(began=False):
            worktree, claim = self._open_worktree(repository, claim)
            keeps_branch = bool(earlier_ids(checkpoint_of(claim))) and "branch" in self._previous_result(claim)
        try:
            result = self._result_in_worktree(payload, claim, worktree)
            with locked(repository):
                return result | worktree.close(keeps_branch=keeps_branch or bool(result["changed_files"]))
        except Failed as error:
            branch = worktree.current_branch()
            on_branch = f"on the branch {branch}, " if branch else ""
            place = f"; its work is {on_branch}in {worktree.folder}"
            error.args = (error.summary + place + str(error).removeprefix(error.summary),)
            raise

    def _result_in_folder(self, payload: Any, claim: Claim) -> dict[str, Any]:
        earlier = self._earlier_run(claim)
        with ExitStack() as stack:
            try:
                with release_on_worker_fault(began=False):
                    stack.enter_context(reserved(self._folder, earlier))
            except handlers.Stopped:
                explain_timeout("while another task was working in the folder")
                raise
            report, run = self._get_answer(payload, claim, self._folder, earlier)
            if self._check is not None:
                self._check.run_in_folder(claim, run, self._folder)
        return self._result_of(report)

    def _result_in_worktree(self, payload: Any, claim: Claim, worktree: Worktree) -> dict[str, Any]:
        report, run = self._get_answer(payload, claim, worktree.folder, self._earlier_run(claim))
        check_ready_to_commit(run, worktree)
        changes = worktree.commit(commit_message(claim), checkpoint_of(claim)[FIRST_COMMIT])
        if self._check is not None:
            self._check.run_on_commit(claim, run, worktree, changes)
        return self._result_of(report) | changes.as_result()

    def _result_of(self, report: Report) -> dict[str, Any]:
        return result_of(report) | ({} if self._check is None else {"check": self._check.command})

    def _earlier_run(self, claim: Claim) -> Path | None:
        """Return the previous attempt's output folder, if any, after stopping its leftover `--check` commands."""
        if (earlier := self._runs.earlier(claim)) is not None:
            end_checks(self._runs, earlier)
        return earlier

    def _open_worktree(self, repository: Path, claim: Claim) -> tuple[Worktree, Claim]:
        """Open or create the task's git worktree, and record it so that later attempts use the same one.

        Return the worktree and the updated claim.
        """
        checkpoint = checkpoint_of(claim)
        parent_result = self._previous_result(claim)
        commit = as_commit(parent_result.get("commit"))
        if self._check is not None:
            self._check.note_parent_result(parent_result)
        name = str(checkpoint.get("worktree", ""))
        if not name and isinstance(run := checkpoint.get("run"), dict):  # The checkpoint names only its run.
            name = short_id(Path(str(run.get("folder"))).name)
        try:
            with locked(repository):
                if NAME.fullmatch(name):
                    worktree = Worktree.named(repository, name, subject_of(claim))
                else:
                    worktree = Worktree.of_task(repository, claim.task_id, subject_of(claim))
                if worktree.is_damaged():
                    self._discard(claim, worktree)
                # Save the name first, so that the next attempt can find a partially created worktree.
                claim = self._runs.remember(claim, worktree=worktree.folder.name)
                has_lost_files = "run" in checkpoint and not worktree.folder.exists()
                is_new = worktree.open(commit)
            if has_lost_files and self._check is not None and (earlier := self._runs.earlier(claim)) is not None:
                self._check.note_lost_worktree(earlier)
            if is_new or "run" not in checkpoint:
                first_commit = worktree.head()
            else:  # A stored checkpoint may lack this entry.
                first_commit = as_commit(checkpoint.get(FIRST_COMMIT)) or commit or worktree.fork_point()
            claim = self._runs.remember(claim, **{FIRST_COMMIT: first_commit})
        except Failed as error:
            # The task's own branch or commit may be the cause.
            if "run" in checkpoint or earlier_ids(checkpoint) or commit:
                checked_repository(str(repository))
                raise
            raise Misconfigured(f"No worktree can be created: {error}") from error
        return worktree, claim

    def _discard(self, claim: Claim, worktree: Worktree) -> None:
        """Remove a damaged git worktree. If it may have held uncommitted work, make the agent start the task over."""
        # The earlier run's answer and session describe the work that is lost, so they must not be reused.
        if worktree.may_have_work() and (earlier := self._runs.earlier(claim)) is not None:
            self._runs.stop(claim, earlier)
            write_synced(earlier / WORK_LOST, "")
        worktree.discard()

    def _get_answer(self, payload: Any, claim: Claim, place: Path, earlier: Path | None) -> tuple[Report, Path]:
        """Have the agent answer a task, continuing an earlier attempt's work if possible.

        Return the agent's `Report` and its output folder.
        """
        with release_on_worker_fault(began=False):
            conversation = Conversation(self._queue, claim, self._name)
            session = conversation.recorded_session()
        spending = Spending(self._queue, claim, conversation, self._profile, self._name)
        if earlier is not None and _run_options(earlier).get("chain") in (None, conversation.chain):
            if (finished := self._take_over(claim, conversation, spending, earlier)) is not None:
                return finished, earlier
            session = None if (earlier / WORK_LOST).exists() else _session_of(self._read(earlier), earlier)
        if earlier is not None:
            spending.refuse_after_uncounted(earlier)
        if session and self._needs_new_session(conversation, session):
            handlers.log(NEW_SESSION)
            session = None
        for resumes in (True, False) if session else (False,):
            if not resumes:  # Use a new id: a session that was killed early can be both "in use" and "not found".
                session = None if self._profile.chooses_session else str(uuid.uuid4())
            run = self._run(payload, claim, conversation, spending, place, session, resumes=resumes)
            report = self._end_turn(claim, conversation, spending, run)
            if not (resumes and report.answer is None and complains(self._text(run), self._profile.no_session)):
                break
        if (failure := self._failure(report, run)) is not None:
            raise failure
        return report, run

    def _needs_new_session(self, conversation: Conversation, session: str) -> bool:
        """Return whether the agent needs a new session in order to apply changed command-line arguments."""
        return not self._profile.applies_new_arguments and conversation.had_other_arguments(session, self._fingerprint)

    def _take_over(self, claim: Claim, conversation: Conversation, spending: Spending, run: Path) -> Report | None:
        """Wait for an agent that an earlier attempt started, and return its `Report`.

        Return None if the agent has to be started again. Raises Suspended if it asked to wait for other tasks or a
        person, and Failed if another attempt would not help.
        """
        is_usable = self._runs.can_take_over(claim, run)
        if _run_options(run).get("step", FIRST_STEP) != conversation.next_step:
            return None  # The run's step is already stored, so the next turn can start.
        if (failed_check := failure_of(run)) is not None:
            conversation.failed_check = failed_check
            conversation.was_interrupted = False
            self._settle(conversation, spending, run)
            return None
        conversation.failed_check = _run_options(run).get("failed_check")
        conversation.was_interrupted = True
        if not run.name.startswith(run_prefix(claim)):
            self._settle(conversation, spending, run)
            return None
        if is_usable:
            self._wait(claim, conversation, spending, run)
        report = self._end_turn(claim, conversation, spending, run)
        failure = self._failure(report, run)
        if isinstance(failure, Failed) and not failure.retryable:
            raise failure
        return report if is_usable and failure is None else None

    def _end_turn(self, claim: Claim, conversation: Conversation, spending: Spending, run: Path) -> Report:
        """Save the agent's session id and cost after its process has exited, and return its report.

        Raises Failed if the agent reached its spending limit. Otherwise, raises Suspended if the agent asked to wait
        for other tasks or for a person.
        """
        report = self._settle(conversation, spending, run)
        steps = AgentSteps(run, self._sends_to, self._asks)
        if (session := _session_of(report, run)) is not None:
            conversation.record(session)
            conversation.history.record(session)
            self._runs.note(replace(claim, checkpoint=checkpoint_of(claim) | {"session": session}), run, has_ended=True)
        if self._has_tools and self._profile.setup and report.answer is not None and not (run / TOOLS_LISTED).exists():
            # Grok 1.0 waits only two seconds for the tools. The answer may still be valid, so only warn.
            warning = (
                "Warning: %s answered task %s before it had loaded recovery's tools. Check that `recovery mcp` runs."
            )
            logger.warning(warning, self._name, short_id(claim.task_id))
        if report.has_reached_budget:
            raise spending.stop_at_budget(run, report)
        if steps.is_noted() and not has_unstored_sends(run):
            steps.take()
        return report

    def _run(
        self,
        payload: Any,
        claim: Claim,
        conversation: Conversation,
        spending: Spending,
        place: Path,
        session: str | None,
        *,
        resumes: bool,
    ) -> Path:
        def command(run: Path) -> list[str]:
            tools = self._tools(run) if self._has_tools else []
            return self._profile.command(session, [*tools, *arguments], resumes=resumes)

        with release_on_worker_fault(began=False):
            arguments = spending.limited(self._arguments)
            prompt = conversation.prompt(payload, self._instructions, resumes=resumes)
            if self._profile.attaches_files:
                prompt = escape_mentions(prompt, self._instructions.strip(), place)
            lock = lock_of(place)
        options: dict[str, Any] = {"cwd": str(place), "place": str(lock), "environment": {HIDDEN: "1"}}
        options["environment"][NO_BACKGROUND_TASKS] = os.environ.get(NO_BACKGROUND_TASKS, "1")
        options["bytes_max"] = OUTPUT_BYTES_MAX
        options |= {"chain": conversation.chain, "step": conversation.next_step, "arguments": self._fingerprint}
        options |= {"cancel_seconds": self._profile.cancel_seconds, "failed_check": conversation.failed_check}
        unset = [*SECRET_VARIABLES, *(() if self._repository is None else OTHER_REPOSITORY)]
        run = self._runs.start(claim, command, prompt, session=session, unset=unset, syncs_cwd=True, **options)
        self._wait(claim, conversation, spending, run)
        return run

    def _wait(self, claim: Claim, conversation: Conversation, spending: Spending, run: Path) -> None:
        spending.begin(run)
        try:
            self._runs.wait(claim, run)
        except BaseException:
            if not is_locked(run):  # If the run is still alive, a later attempt took it over.
                self._settle(conversation, spending, run)
            raise

    def _settle(self, conversation: Conversation, spending: Spending, run: Path) -> Report:
        """Parse an exited agent's output into a `Report`, and record what it cost and which arguments it ran with."""
        report = self._read(run)
        session = _session_of(report, run)
        if session is not None and (fingerprint := _run_options(run).get("arguments")):
            conversation.record_arguments(session, str(fingerprint))
        if not (run / "lock").exists() or ((run / "end.json").exists() and read_end(run).get("cannot_start")):
            report = replace(report, began=False)
        return replace(report, run_cost_usd=spending.settle(run, report, session))

    def _tools(self, run: Path) -> list[str]:
        """Configure the `recovery mcp` server, and return the command-line arguments that connect the agent to it."""
        settings = self._queue.settings
        role = {"principal": settings.principal, "to": self._sends_to, "table_prefix": settings.table_prefix}
        limits = {"chain_tasks_max": settings.chain_tasks_max, "max_hops": settings.max_hops}
        # The URL goes into a file, because every user of the computer can read the command line.
        (run / "mcp.json").write_text(
            json.dumps(
                role | {"ask": self._asks, "limits": limits, "schema": settings.schema, "url": url_of(self._queue)}
            )
        )
        server = {
            "command": sys.executable,
            "args": ["-P", "-m", "recovery", "mcp", "--run", str(run)],  # -P: import nothing from the project.
            "env": {name: os.environ[name] for name in ("PYTHONPATH", "XDG_DATA_HOME") if name in os.environ},
        }
        return list(self._profile.tools(server))

    def _failure(self, report: Report, run: Path) -> Exception | None:
        """Return the exception to raise if the agent did not complete the task, or None if it did."""
        if report.unknown_ending:
            return unknown_ending(self._name, report, run, self._profile)
        if self._has_tools and report.lacks_our_tools:
            return no_tools(self._name, report)
        if report.answer is not None:
            return (
                Failed("The agent has ended, but a task that it sent was not stored.")
                if has_unstored_sends(run)
                else None
            )
        if not (run / "end.json").exists():
            return Failed("the program was killed")
        end = read_end(run)
        if end["why"] is None and end["code"] >= 0 and not end.get("was_signalled"):
            if end["code"] == 0 and not report.has_ending:
                return unknown_ending(self._name, report, run, self._profile)
            pause = obstacle(self._name, report, self._text(run), self._profile)
            if failure := pause or protocol_failure(self._name, report, run, self._profile):
                return failure
        why = end["why"] or f"{self._name} has ended without an answer (exit code {end['code']})"
        return Failed(why, report.error or tail(run / "errors"))

    def _read(self, run: Path) -> Report:
        return self._profile.read(events(self._text(run, errors=False)))

    def _text(self, run: Path, *, errors: bool = True) -> str:
        files = ("output", "errors") if errors else ("output",)
        return "\n".join(read_stream(run / name) for name in files)

    def _previous_result(self, claim: Claim) -> dict[str, Any]:
        """Return the result of the task that this one builds on, or {} if there is none.

        That is usually the parent task. With `recovery send --continue`, it is the conversation's last successful task.
        """
        task = self._queue.task(claim.task_id)
        parent = self._queue.task(task.parent) if task and task.parent else None
        if earlier := list(ConversationHistory(self._queue, claim, self._name).done_tasks()):
            parent = earlier[-1]
        return parent.result if parent and isinstance(parent.result, dict) else {}


def _run_options(run: Path) -> dict[str, Any]:
    options: dict[str, Any] = json.loads(read_stream(run / "run.json") or "{}")
    return options


def _session_of(report: Report, run: Path) -> str | None:
    return report.session or _run_options(run).get("session")


def has_tools(agent: str) -> bool:
    """Return whether the `recovery` MCP server is registered in the agent's own configuration."""
    listed = subprocess.run(
        [agent, "mcp", "list"], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    return "recovery" in listed.stdout


def result_of(report: Report) -> dict[str, Any]:
    """Convert an agent's `Report` to the task's result, such as `{"answer": "Done.", "cost_usd": 0.12}`."""
    facts = {
        "tokens": report.tokens,
        "cost_usd": report.run_cost_usd,
        "denied_tools": list(report.denied_tools) or None,
    }
    return {"answer": report.answer} | {name: value for name, value in facts.items() if value is not None}


def choose_agent(
    agent: str, arguments: Sequence[str], allow: Sequence[str], mode: str | None
) -> tuple[str, Profile, list[str]]:
    """Return the program, `Profile` and arguments for an `--agent` value such as `claude`.

    Raises Misconfigured for an unknown agent, invalid options or a missing library.
    """
    if agent in PROFILES:
        if allow or mode is not None:
            raise Misconfigured(
                f"--allow is for acp and codex-server, and --mode for acp. Put {agent}'s own options after --."
            )
        return agent, PROFILES[agent], list(arguments)
    if agent == codex_server.NAME:
        if mode is not None:
            raise Misconfigured("--mode is for --agent acp. For Codex, write: -- -c sandbox_mode=workspace-write")
        options = _allow_options(allow, codex_server.KINDS)
        if find_spec("openai_codex") is None:
            raise Misconfigured("--agent codex-server needs OpenAI's library: pip install openai-codex")
        return "codex", codex_server.profile(options), list(arguments)
    if agent != acp.NAME:
        names = ", ".join([*PROFILES, codex_server.NAME])
        raise Misconfigured(
            f"The supported agents are {names} and {acp.NAME}. For another program, put its command after two dashes."
        )
    if not arguments:
        raise Misconfigured("--agent acp needs the agent's command after two dashes, for example: -- grok agent stdio")
    options = _allow_options(allow, acp.KINDS) + ([] if mode is None else [f"--mode={mode}"])
    if find_spec("acp") is None:
        raise Misconfigured("--agent acp needs two libraries: pip install agent-client-protocol mcp")
    is_codex = any(Path(word).name.partition("@")[0] == "codex-acp" for word in arguments)  # It may follow `npx`.
    profile = replace(acp.PROFILE, reports_cost=not is_codex)
    return arguments[0], profile, [*options, "--", *arguments]


def _allow_options(allow: Sequence[str], valid_kinds: Sequence[str]) -> list[str]:
    """Validate the `--allow` values and split them: `read,edit` becomes `--allow=read --allow=edit`."""
    kinds = [kind.strip() for text in ([allow] if isinstance(allow, str) else allow) for kind in text.split(",")]
    if unknown := [kind for kind in kinds if kind not in valid_kinds]:
        raise Misconfigured(
            f"--allow {unknown[0]!r} is not a valid tool kind. Valid kinds are {', '.join(valid_kinds)}."
        )
    return [f"--allow={kind}" for kind in kinds]
