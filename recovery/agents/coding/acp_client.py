"""Send one prompt to an Agent Client Protocol (ACP) agent: `python acp_client.py [OPTIONS] -- COMMAND`.

This script reads the prompt from standard input, and prints the agent's activity as JSON events. It is a separate
process, so the agent keeps its client connection if the worker crashes. To start quickly, it does not import the
`recovery` package.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import logging
import os
import re
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NoReturn, TypeAlias, cast

import acp
from acp import schema
from pydantic import ValidationError

POLL_SECONDS: Final = 0.05
START_SECONDS: Final = 120.0
"""How long an agent may take to open a session. `npx` may have to download it first."""
TOOLS_SECONDS: Final = 20.0
"""How long to wait for the agent to list the `recovery mcp` tools before sending the prompt.

Some agents would otherwise start the turn without the tools.
"""
EXIT_SECONDS: Final = 2.0
"""How long an agent may take to save its session and exit."""
NO_SESSION: Final = "The session cannot be loaded"
"""The error prefix that makes the worker start a new session. It must match `no_session` in `acp.PROFILE`."""
OUR_TOOL: Final = re.compile(r"((mcp__)?recovery__|recovery: )[a-z]+(_[a-z]+)*")
Opened: TypeAlias = schema.NewSessionResponse | schema.LoadSessionResponse | schema.ResumeSessionResponse


class CannotStart(Exception):
    """Raised if the agent lacks a required feature: the protocol version, a session mode, or resuming sessions."""


class AcpClient:
    """Receives an agent's calls: prints its progress, and answers when it asks for permission to use a tool.

    ACP also lets a client offer file and terminal access to the agent. This client offers neither.
    """

    def __init__(self, allowed_kinds: list[str], *, has_tools: bool) -> None:
        self._allowed_kinds = allowed_kinds
        self._has_tools = has_tools
        self._calls: dict[str, dict[str, Any]] = {}
        self.session: str | None = None
        """The session id, or None until the prompt is sent.

        Updates are ignored while this is None, because an agent replays its history when it loads a session.
        """
        self.is_cancelled = False

    async def session_update(self, session_id: str, update: Any, **_: Any) -> None:
        if session_id != self.session:
            return
        match update.model_dump():
            case {"session_update": "agent_message_chunk", "content": {"text": text}}:
                emit("text", data=text, message_id=update.message_id)
            case {"session_update": "tool_call" | "tool_call_update"}:
                self._merge_call(update)
            case {"session_update": "usage_update", "cost": {"currency": "USD", "amount": amount}}:
                emit("cost", usd=amount)
            case {"field_meta": {"codex": {"threadStatus": {"type": "systemError"}}}}:
                emit("model_failed")  # codex-acp then sends the error as a message, and may end with `end_turn`.

    async def request_permission(
        self, tool_call: schema.ToolCallUpdate, options: list[schema.PermissionOption], **_: Any
    ) -> schema.RequestPermissionResponse:
        """Allow or reject a tool call that the agent wants to make."""
        call = self._merge_call(tool_call)
        # Choose only one-time options, because agents save permanent choices in the user's configuration.
        offered = {option.kind: option for option in reversed(options)}
        # The model writes a command's title, so the title alone cannot identify one of our tools.
        is_ours = self._has_tools and call["kind"] == "other" and OUR_TOOL.fullmatch(call["title"])
        choice = offered.get("allow_once") if is_ours or call["kind"] in self._allowed_kinds else None
        if choice is None:
            emit("denied", **call)
            choice = offered.get("reject_once")
        if choice is None or self.is_cancelled:
            return schema.RequestPermissionResponse(outcome=schema.DeniedOutcome(outcome="cancelled"))
        outcome = schema.AllowedOutcome(outcome="selected", option_id=choice.option_id)
        return schema.RequestPermissionResponse(outcome=outcome)

    def _merge_call(self, update: schema.ToolCallUpdate) -> dict[str, Any]:
        """Return the kind and title of an agent's tool call, filling in omitted fields from earlier updates."""
        call = self._calls.setdefault(update.tool_call_id, {"kind": "other", "title": ""})
        has_new_title = update.title not in (None, call["title"])
        call.update(kind=update.kind or call["kind"], title=update.title or call["title"])
        if has_new_title:
            emit("tool", **call)
        return call


class Turn:
    """Opens a session with the agent, and sends one prompt."""

    def __init__(self, options: argparse.Namespace, process: asyncio.subprocess.Process) -> None:
        self._options = options
        self._process = process
        self._client = AcpClient(options.allow, has_tools=options.server is not None)
        client = cast("acp.Client", self._client)
        self._agent = acp.connect_to_agent(client, process.stdin, process.stdout, observers=[self._notice_usage])
        self._stage = "start"
        self._usage: dict[str, Any] | None = None

    def _notice_usage(self, event: Any) -> None:
        """Read the token counts from a raw message, because each release of the library knows only one of two forms."""
        match event.message:
            case {"result": {"usage": dict(usage)}} | {"params": {"update": {"cumulativeUsage": dict(usage)}}}:
                if self._client.session is not None:
                    self._usage = usage

    async def run(self, prompt: str) -> int:
        """Send the prompt, wait for the agent to finish, and return an exit code.

        On SIGTERM or SIGINT, the agent is asked to cancel its work on the prompt.
        """
        client = self._client
        process = self._process
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, setattr, client, "is_cancelled", True)
        prompt_task = asyncio.create_task(self._send_prompt(prompt))
        # Poll the exit code instead of waiting for EOF, because the agent's subprocesses may keep the pipe open.
        await wait_until(
            lambda: prompt_task.done() or client.is_cancelled or process.returncode is not None, float("inf")
        )
        if client.is_cancelled:
            if client.session is not None:
                with suppress(ConnectionError):
                    await self._agent.cancel(session_id=client.session)
                await wait_until(prompt_task.done, EXIT_SECONDS)
            return 128 + signal.SIGTERM
        await wait_until(prompt_task.done, EXIT_SECONDS)
        with suppress(ConnectionError):
            await self._agent.close()
        is_answered = await prompt_task
        cast("asyncio.StreamWriter", process.stdin).close()
        await wait_until(lambda: process.returncode is not None, EXIT_SECONDS)
        code = process.returncode or 1
        return 0 if is_answered else code if code > 0 else 128 - code

    async def _send_prompt(self, prompt: str) -> bool:
        try:
            session = await asyncio.wait_for(self._open_session(), START_SECONDS)
            emit("session", session=session)
            await wait_until(self._has_listed_tools, TOOLS_SECONDS)
            self._client.session = session
            self._stage = "prompt"
            text = schema.TextContentBlock(type="text", text=prompt)
            # `verbatim` goes into `_meta`. Without it, Grok cuts a long prompt. Other agents ignore it.
            response = await self._agent.prompt(session_id=session, prompt=[text], verbatim=True)
        except acp.RequestError as error:
            needs_sign_in = error.code == acp.RequestError.auth_required().code
            details = "" if error.data is None else f": {json.dumps(error.data, ensure_ascii=False)}"
            codex_error = error.data.get("codexErrorInfo") if isinstance(error.data, dict) else None
            self._fail(f"{error}{details}", needs_sign_in=needs_sign_in, code=error.code, codex_error=codex_error)
        except CannotStart as error:
            self._fail(str(error))
        except TimeoutError:
            self._fail(f"it has not answered within {START_SECONDS:g} seconds")
        except ValidationError as error:
            if self._stage == "prompt":  # The turn ended with a response that this version of ACP does not define.
                reasons = [fault["input"] for fault in error.errors() if fault["loc"] == ("stopReason",)]
                emit("end", stop_reason=reasons[0] if reasons else f"an invalid {error.title}")
            else:
                self._fail(f"it has sent an invalid {error.title}")
        except ConnectionError:
            self._fail("")  # The reason is in the agent's standard error.
        else:
            reason = "cancelled" if self._client.is_cancelled else response.stop_reason
            emit("end", stop_reason=reason, usage=self._usage, lacks_our_tools=not self._has_listed_tools())
            return reason == "end_turn"
        return False

    def _fail(self, message: str, *, needs_sign_in: bool = False, **fields: Any) -> None:
        if self._stage == "load" and not needs_sign_in:
            message = f"{NO_SESSION}: {message}"
        emit("error", stage=self._stage, message=message, needs_sign_in=needs_sign_in, **fields)

    async def _open_session(self) -> str:
        hello = await self._agent.initialize(protocol_version=acp.PROTOCOL_VERSION)
        if hello.protocol_version != acp.PROTOCOL_VERSION:
            raise CannotStart(f"it speaks version {hello.protocol_version} of ACP, not {acp.PROTOCOL_VERSION}")
        setup: dict[str, Any] = {"cwd": str(Path.cwd()), "mcp_servers": mcp_servers(self._options.server)}
        session: str | None = self._options.session
        if session is None:
            created = await self._agent.new_session(**setup)
            opened: Opened = created
            session = created.session_id
        else:
            self._stage = "load"
            opened = await self._load(hello.agent_capabilities or schema.AgentCapabilities(), session, setup)
            self._stage = "start"
        if self._options.mode is not None:
            await self._select_mode(session, self._options.mode, opened)
        return session

    async def _select_mode(self, session: str, mode: str, opened: Opened) -> None:
        """Switch the agent's session to the mode that the user chose with `--mode`."""
        # Prefer a config option that offers the mode, because config options supersede the protocol's `modes` field.
        offered = modes_in_config(opened)
        if mode in offered:
            answer = await self._agent.set_config_option(session_id=session, config_id=offered[mode], value=mode)
            if any(option.id == offered[mode] and option.current_value != mode for option in answer.config_options):
                raise CannotStart(f"it has not switched to --mode {mode}")
            return
        names = [*offered, *(available.id for available in (opened.modes.available_modes if opened.modes else ()))]
        if mode not in names and (names or self._options.session is None):
            raise CannotStart(f"it has no --mode {mode}. Its modes are: {', '.join(dict.fromkeys(names)) or 'none'}")
        try:
            await self._agent.set_session_mode(session_id=session, mode_id=mode)
        except acp.RequestError as error:
            if names or error.code != acp.RequestError.method_not_found("").code:
                raise
            # A loaded session need not list its options, and the turn must not run in another mode.
            raise CannotStart(f"{NO_SESSION}: it offers no --mode {mode}") from error

    async def _load(self, capabilities: schema.AgentCapabilities, session: str, setup: dict[str, Any]) -> Opened:
        # Unlike loading, resuming does not replay the history.
        if capabilities.session_capabilities and capabilities.session_capabilities.resume:
            return await self._agent.resume_session(session_id=session, **setup)
        if capabilities.load_session:
            return await self._agent.load_session(session_id=session, **setup)
        raise CannotStart("it cannot load sessions")

    def _has_listed_tools(self) -> bool:
        return self._options.server is None or Path(os.environ["RECOVERY_RUN"], self._options.listed).exists()


def modes_in_config(opened: Opened) -> dict[str, str]:
    """Map each mode that the agent offers, such as "plan", to the id of the setting that selects it."""
    option_ids: dict[str, str] = {}
    for option in opened.config_options or ():
        # A mode option is identified by its category, or else by its id. Its choices may be grouped.
        if isinstance(option, schema.SessionConfigOptionSelect) and (option.category or option.id) == "mode":
            for entry in option.options:
                for choice in entry.options if isinstance(entry, schema.SessionConfigSelectGroup) else [entry]:
                    option_ids.setdefault(choice.value, option.id)
    return option_ids


def mcp_servers(server: dict[str, Any] | None) -> list[schema.McpServerStdio]:
    """Return the list of MCP servers for the agent to start: only `recovery mcp`, or none if `server` is None."""
    if server is None:
        return []
    variables = [schema.EnvVariable(name=name, value=value) for name, value in server["env"].items()]
    return [schema.McpServerStdio(name="recovery", command=server["command"], args=server["args"], env=variables)]


def emit(event_type: str, **fields: Any) -> None:
    """Tell the worker what the agent is doing, by printing one line of JSON."""
    print(json.dumps({"type": event_type, **fields}), flush=True)  # noqa: T201 - this is a program


async def wait_until(condition: Callable[[], bool], seconds: float) -> None:
    """Poll until `condition` returns True or `seconds` have passed."""
    until = time.monotonic() + seconds
    while not condition() and time.monotonic() < until:
        await asyncio.sleep(POLL_SECONDS)


async def main() -> NoReturn:
    """Start the agent, and send it the prompt."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--session", help="the session to continue")
    parser.add_argument("--mode", help="the session mode to select")
    parser.add_argument("--allow", action="append", default=[], help="a kind of tool that gets permission")
    parser.add_argument("--server", type=json.loads, help="how to start the server of our tools")
    parser.add_argument("--listed", help="the file in the run's folder that shows that the agent has our tools")
    split = sys.argv.index("--")
    options = parser.parse_args(sys.argv[1:split])
    command = sys.argv[split + 1 :]
    prompt = sys.stdin.buffer.read().decode()
    pipe = asyncio.subprocess.PIPE
    # The library logs a traceback for each notification that we ignore.
    logging.getLogger("acp").setLevel(logging.CRITICAL)
    try:
        process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
    except OSError as error:
        emit("error", stage="start", message=error.strerror)
        sys.exit(1)
    # Leave any remaining processes to the supervisor, which stops them more gracefully than asyncio.
    os._exit(await Turn(options, process).run(prompt))


if __name__ == "__main__":
    asyncio.run(main())
