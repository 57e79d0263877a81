"""Run one turn of an agent that speaks the Agent Client Protocol: `python acp_client.py [OPTIONS] -- COMMAND`.

The protocol needs a client at the other end of the agent's pipes, so the client runs under the supervisor and outlives
the worker too. It reads the prompt from standard input, and prints the events that `reports.read_acp` reads. To start
quickly, it imports nothing of `recovery`.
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
"""How long the prompt waits until the agent has listed our tools. Some agents would begin without them."""
EXIT_SECONDS: Final = 2.0
"""How long an agent may take to save its session and exit."""
NO_SESSION: Final = "The session cannot be loaded"
"""As in the profile, which then starts a new session."""
OUR_TOOL: Final = re.compile(r"((mcp__)?recovery__|recovery: )[a-z]+(_[a-z]+)*")
Opened: TypeAlias = schema.NewSessionResponse | schema.LoadSessionResponse | schema.ResumeSessionResponse


class CannotStart(Exception):
    """The agent lacks something that this turn needs."""


class Client:
    """Receives the agent's updates, and answers its requests for permission. It offers no files and no terminal."""

    def __init__(self, allowed_kinds: list[str], *, has_tools: bool) -> None:
        self._allowed_kinds = allowed_kinds
        self._has_tools = has_tools
        self._calls: dict[str, dict[str, Any]] = {}
        self.session: str | None = None
        """None until the prompt is sent: an agent that loads a session first repeats its history."""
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
                emit("model_failed")  # codex-acp then sends the error as a message, and ends with `end_turn`.

    async def request_permission(
        self, tool_call: schema.ToolCallUpdate, options: list[schema.PermissionOption], **_: Any
    ) -> schema.RequestPermissionResponse:
        """Choose only an option that holds once: agents write the others into the user's configuration."""
        call = self._merge_call(tool_call)
        offered = {option.kind: option for option in reversed(options)}
        # The title of a command is the model's own text, so the title alone proves nothing.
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
        """Return the kind and title of a tool call. An update has only the fields that have changed."""
        call = self._calls.setdefault(update.tool_call_id, {"kind": "other", "title": ""})
        is_news = update.title not in (None, call["title"])
        call.update(kind=update.kind or call["kind"], title=update.title or call["title"])
        if is_news:
            emit("tool", **call)
        return call


class Turn:
    """Opens a session, and sends one prompt."""

    def __init__(self, options: argparse.Namespace, process: asyncio.subprocess.Process) -> None:
        self._options = options
        self._process = process
        self._client = Client(options.allow, has_tools=options.server is not None)
        self._agent = acp.connect_to_agent(cast("acp.Client", self._client), process.stdin, process.stdout)
        self._stage = "start"

    async def run(self, prompt: str) -> int:
        """Return the exit code. SIGTERM cancels the turn."""
        client = self._client
        process = self._process
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, setattr, client, "is_cancelled", True)
        talk = asyncio.create_task(self._talk(prompt))
        # The end of its output would not show that it has died: a process that it started may hold the pipe.
        await wait_until(lambda: talk.done() or client.is_cancelled or process.returncode is not None, float("inf"))
        if client.is_cancelled:
            if client.session is not None:
                with suppress(ConnectionError):
                    await self._agent.cancel(session_id=client.session)
                await wait_until(talk.done, EXIT_SECONDS)
            return 128 + signal.SIGTERM
        await wait_until(talk.done, EXIT_SECONDS)
        with suppress(ConnectionError):
            await self._agent.close()
        is_answered = await talk
        cast("asyncio.StreamWriter", process.stdin).close()
        await wait_until(lambda: process.returncode is not None, EXIT_SECONDS)
        code = process.returncode or 1
        return 0 if is_answered else code if code > 0 else 128 - code

    async def _talk(self, prompt: str) -> bool:
        try:
            session = await asyncio.wait_for(self._open_session(), START_SECONDS)
            emit("session", session=session)
            await wait_until(self._has_listed_tools, TOOLS_SECONDS)
            self._client.session = session
            self._stage = "prompt"
            text = schema.TextContentBlock(type="text", text=prompt)
            response = await self._agent.prompt(session_id=session, prompt=[text])
        except acp.RequestError as error:
            needs_sign_in = error.code == acp.RequestError.auth_required().code
            details = "" if error.data is None else f": {json.dumps(error.data, ensure_ascii=False)}"
            self._fail(f"{error}{details}", needs_sign_in=needs_sign_in)
        except CannotStart as error:
            self._fail(str(error))
        except TimeoutError:
            self._fail(f"it has not answered within {START_SECONDS:g} seconds")
        except ValidationError as error:
            if self._stage == "prompt":  # Its turn has ended, but not in a way that this version of ACP has.
                reasons = [fault["input"] for fault in error.errors() if fault["loc"] == ("stopReason",)]
                emit("end", stop_reason=reasons[0] if reasons else f"an invalid {error.title}")
            else:
                self._fail(f"it has sent an invalid {error.title}")
        except ConnectionError:
            self._fail("")  # Its standard error says why.
        else:
            reason = "cancelled" if self._client.is_cancelled else response.stop_reason
            usage = response.usage.model_dump() if response.usage else None
            emit("end", stop_reason=reason, usage=usage, lacks_our_tools=not self._has_listed_tools())
            return reason == "end_turn"
        return False

    def _fail(self, message: str, *, needs_sign_in: bool = False) -> None:
        if self._stage == "load" and not needs_sign_in:
            message = f"{NO_SESSION}: {message}"
        emit("error", stage=self._stage, message=message, needs_sign_in=needs_sign_in)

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
        """Use a config option if one has the mode. The protocol replaces `modes` by them."""
        offered = modes_in_config(opened)
        if mode in offered:
            answer = await self._agent.set_config_option(session_id=session, config_id=offered[mode], value=mode)
            if any(option.id == offered[mode] and option.current_value != mode for option in answer.config_options):
                raise CannotStart(f"it has not switched to --mode {mode}")
            return
        names = [*offered, *(one.id for one in (opened.modes.available_modes if opened.modes else ()))]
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
        if capabilities.session_capabilities and capabilities.session_capabilities.resume:  # It repeats no history.
            return await self._agent.resume_session(session_id=session, **setup)
        if capabilities.load_session:
            return await self._agent.load_session(session_id=session, **setup)
        raise CannotStart("it cannot load sessions")

    def _has_listed_tools(self) -> bool:
        return self._options.server is None or Path(os.environ["RECOVERY_RUN"], self._options.listed).exists()


def modes_in_config(opened: Opened) -> dict[str, str]:
    """Return the id of the config option for each mode. An option need not have a category, and may have groups."""
    option_ids: dict[str, str] = {}
    for option in opened.config_options or ():
        if isinstance(option, schema.SessionConfigOptionSelect) and (option.category or option.id) == "mode":
            for entry in option.options:
                for choice in entry.options if isinstance(entry, schema.SessionConfigSelectGroup) else [entry]:
                    option_ids.setdefault(choice.value, option.id)
    return option_ids


def mcp_servers(server: dict[str, Any] | None) -> list[schema.McpServerStdio]:
    """Return the server of our tools in the protocol's form."""
    if server is None:
        return []
    variables = [schema.EnvVariable(name=name, value=value) for name, value in server["env"].items()]
    return [schema.McpServerStdio(name="recovery", command=server["command"], args=server["args"], env=variables)]


def emit(event_type: str, **fields: Any) -> None:
    """Print an event."""
    print(json.dumps({"type": event_type, **fields}), flush=True)  # noqa: T201 - this is a program


async def wait_until(condition: Callable[[], bool], seconds: float) -> None:
    """Wait until something is true, but not longer than this."""
    until = time.monotonic() + seconds
    while not condition() and time.monotonic() < until:
        await asyncio.sleep(POLL_SECONDS)


async def main() -> NoReturn:
    """Start the agent, and run the turn."""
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
    logging.getLogger("acp").setLevel(logging.CRITICAL)  # It logs a traceback for each notification that we ignore.
    try:
        process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
    except OSError as error:
        emit("error", stage="start", message=error.strerror)
        sys.exit(1)
    os._exit(await Turn(options, process).run(prompt))  # The supervisor ends what still runs, more gently than asyncio.


if __name__ == "__main__":
    asyncio.run(main())
