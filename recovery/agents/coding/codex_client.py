"""Send one prompt to Codex App Server: `python codex_client.py [OPTIONS] -- codex app-server ARGUMENTS`.

This standalone script does not import `recovery`. It reads the prompt from standard input, and prints Codex's activity
in the format of `codex exec --json`, with a few extra fields.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NoReturn

from openai_codex.client import CodexClient, CodexConfig
from openai_codex.errors import CodexError, JsonRpcError
from openai_codex.models import Notification, UnknownNotification
from pydantic import BaseModel, Field, ValidationError

POLL_SECONDS: Final = 0.05
START_SECONDS: Final = 120.0
"""How long to wait for the server to open a conversation thread."""
EXIT_SECONDS: Final = 2.0
"""How long to wait for the server to end an interrupted turn, or to close its output."""
NO_SESSION: Final = "The thread cannot be resumed"
"""The error prefix that makes the worker start a new thread. It must match `no_session` in `codex_server`."""
APPROVALS: Final = {"item/commandExecution/requestApproval": "execute", "item/fileChange/requestApproval": "edit"}
"""Maps each approval request method to the `--allow` value that grants it."""
REFUSALS: Final[dict[str, dict[str, Any]]] = {
    "item/permissions/requestApproval": {"permissions": {}},
    "item/tool/requestUserInput": {"answers": {}},
    "mcpServer/elicitation/request": {"action": "decline"},
}
ITEM_TYPES: Final = {"agentMessage": "agent_message", "commandExecution": "command_execution"}
SANDBOXES: Final = {
    "readOnly": "read-only",
    "workspaceWrite": "workspace-write",
    "dangerFullAccess": "danger-full-access",
}
"""Maps each sandbox name in the server's responses to the name that requests must use."""
PRINTING: Final = threading.Lock()


class Thread(BaseModel):
    """A Codex conversation thread, of which only the id is parsed.

    The Codex library's own class parses every field, and would reject unknown values from a newer server.
    """

    id: str


class Opened(BaseModel):
    """Codex's response to starting or resuming a conversation: its id, and settings such as the model."""

    thread: Thread
    model: str | None = None
    provider: str | None = Field(None, alias="modelProvider")
    effort: Any = Field(None, alias="reasoningEffort")
    tier: Any = Field(None, alias="serviceTier")
    approvals: Any = Field(None, alias="approvalPolicy")
    sandbox: dict[str, Any] | None = None
    profile: dict[str, Any] | None = Field(None, alias="activePermissionProfile")

    def as_request(self) -> dict[str, Any]:
        """Return the parameters that ask Codex to resume a conversation with these settings."""
        settings: dict[str, Any] = {
            "model": self.model,
            "modelProvider": self.provider,
            "approvalPolicy": self.approvals,
        }
        profile = str((self.profile or {}).get("id", ":"))
        if profile.startswith(":"):  # A built-in Codex profile.
            settings["sandbox"] = SANDBOXES.get(str((self.sandbox or {}).get("type")))
        else:
            settings["config"] = {"default_permissions": profile}
        return {name: value for name, value in settings.items() if value is not None}

    def differences(self, other: Opened) -> list[str]:
        """Return the names of the settings in which two Codex conversation threads differ."""
        names = ("model", "provider", "effort", "tier", "approvals", "sandbox")
        return [name for name in names if getattr(self, name) != getattr(other, name)]


class OldSettingsError(Exception):
    """Raised if a resumed Codex conversation kept its old settings instead of using the worker's current ones."""


class CodexTurn:
    """Opens a Codex conversation, and sends it one prompt.

    Calls to the Codex library block, so they are made in background threads.
    """

    def __init__(self, options: argparse.Namespace, command: list[str]) -> None:
        self._options = options
        config = CodexConfig(
            launch_args_override=tuple(command), client_name="recovery", client_title="recovery", experimental_api=False
        )
        # The library's default handler approves everything.
        self._client = CodexClient(config, approval_handler=self._answer)
        self._stage = "start"
        self._is_cancelled = False
        self._is_completed = False
        self._ids: tuple[str, str] | None = None

    def run(self, prompt: str) -> int:
        """Send the prompt, wait for Codex to finish, and return an exit code. SIGTERM or SIGINT interrupts Codex."""
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: setattr(self, "_is_cancelled", True))
        limits = in_background(self._report_limits)
        prompt_thread = in_background(lambda: self._send_prompt(prompt))
        until = time.monotonic() + START_SECONDS
        while prompt_thread.is_alive() and not self._is_cancelled:
            if self._stage != "turn" and time.monotonic() > until:
                emit("error", stage="start", message=f"it has not answered within {START_SECONDS:g} seconds")
                return 1
            prompt_thread.join(POLL_SECONDS)
        if self._is_cancelled and self._ids is not None:
            in_background(self._interrupt)
            prompt_thread.join(EXIT_SECONDS)
        with suppress(OSError):
            self._client.close()  # An interrupted turn's commands keep running until the client is closed.
        if self._is_cancelled:
            return 128 + signal.SIGTERM
        limits.join(EXIT_SECONDS if self._stage == "turn" else 0)
        return 0 if self._is_completed else 1

    def _send_prompt(self, prompt: str) -> None:
        try:
            thread = self._open_thread()
            emit("thread.started", thread_id=thread)
            self._stage = "turn"
            emit("turn.started")
            turn = self._client.turn_start(thread, prompt).turn.id
            self._ids = thread, turn
            self._follow(turn)
        except JsonRpcError as error:
            # A new thread would lack the same MCP server, and the conversation would be lost for nothing.
            is_gone = self._stage == "load" and "MCP server" not in error.message
            self._fail(f"{NO_SESSION}: {error.message}" if is_gone else error.message)
        except OldSettingsError as error:
            self._fail(f"{NO_SESSION}: it keeps its earlier {error}")
        except ValidationError as error:
            if self._stage == "turn":  # The turn may already be running.
                emit("turn.failed", status=f"an invalid {error.title}")
            else:
                self._fail(f"it has sent an invalid {error.title}")
        except (CodexError, OSError) as error:
            errors = str(error).rpartition("stderr_tail=")[2].strip()
            sys.stderr.write(f"{errors}\n")
            self._fail("its server has ended" + (f": {errors}" if errors and self._stage != "turn" else ""))

    def _fail(self, message: str) -> None:
        emit("error", stage="turn" if self._stage == "turn" else "start", message=message)

    def _open_thread(self) -> str:
        self._client.start()
        self._client.initialize()
        if self._options.session is None:
            # A new thread uses the server's folder by default. Passing `cwd` would mark it as trusted in config.toml.
            return self._open("thread/start").thread.id
        # A thread keeps its original settings. Start an ephemeral thread to find out the current settings,
        # including the defaults that no configuration file mentions.
        present = self._open("thread/start", ephemeral=True)
        self._stage = "load"
        resumed = self._open(
            "thread/resume", threadId=self._options.session, cwd=str(Path.cwd()), **present.as_request()
        )
        if kept := resumed.differences(present):
            raise OldSettingsError(" and ".join(kept))
        return resumed.thread.id

    def _open(self, method: str, **parameters: Any) -> Opened:
        # Codex could let another model approve its requests. With "user", they come to this client.
        opened: Opened = self._client.request(
            method, {"approvalsReviewer": "user", **parameters}, response_model=Opened
        )
        return opened

    def _follow(self, turn: str) -> None:
        usage = None
        while True:
            notification = self._client.next_turn_notification(turn)
            match notification.method, parameters_of(notification):
                case "item/started" | "item/completed" as method, {"item": {"type": str(kind)} as item}:
                    report_item(method, kind, item)
                case "thread/tokenUsage/updated", {"tokenUsage": {"total": dict(total)}}:
                    usage = {"input_tokens": total.get("inputTokens"), "output_tokens": total.get("outputTokens")}
                case "error", {"willRetry": True, "error": {"message": message}}:
                    emit("retrying", message=message)
                case "turn/completed", {"turn": {"status": "completed"}}:
                    self._is_completed = True
                    return emit("turn.completed", usage=usage)
                case "turn/completed", parameters:
                    ended = parameters.get("turn", {})
                    return emit("turn.failed", status=ended.get("status"), error=ended.get("error"))

    def _report_limits(self) -> None:
        """Print Codex's updates on the account's usage limits, so that the worker knows when a limit resets."""
        # These updates are not tied to a turn, so they may be printed after the turn has ended.
        with suppress(CodexError, OSError, ValueError):
            while notification := self._client.next_notification():
                if notification.method == "account/rateLimits/updated":
                    emit("limits", limits=parameters_of(notification).get("rateLimits"))

    def _interrupt(self) -> None:
        with suppress(CodexError, OSError):  # The turn has just ended.
            if self._ids is not None:
                self._client.turn_interrupt(*self._ids)

    def _answer(self, method: str, parameters: dict[str, Any] | None) -> dict[str, Any]:
        """Accept or decline a permission request from Codex, depending on the `--allow` option."""
        kind = APPROVALS.get(method, "other")
        asked = parameters or {}
        # An acceptance applies to this one request only.
        if kind in self._options.allow and not self._is_cancelled:
            return {"decision": "accept"}
        emit("denied", kind=kind, title=asked.get("command") or asked.get("reason") or asked.get("serverName") or kind)
        return REFUSALS.get(method, {"decision": "decline"})


def report_item(method: str, kind: str, item: dict[str, Any]) -> None:
    """Print a line of JSON when Codex finishes a message or starts a tool call."""
    if kind == "agentMessage":
        if method == "item/completed":
            emit(
                "item.completed", item={"type": ITEM_TYPES[kind], "text": item.get("text"), "phase": item.get("phase")}
            )
    elif method == "item/started" and kind != "userMessage":
        subject = {name: item[name] for name in ("command", "tool", "query", "path") if name in item}
        emit("item.started", item={"type": ITEM_TYPES.get(kind, kind), **subject})


def parameters_of(notification: Notification) -> dict[str, Any]:
    """Return the contents of a Codex server notification as a dictionary, even if its type is unknown."""
    payload = notification.payload
    if isinstance(payload, UnknownNotification):
        return dict(payload.params)
    return dict(payload.model_dump(mode="json", by_alias=True, warnings=False))


def in_background(function: Callable[[], None]) -> threading.Thread:
    """Run a function in a new daemon thread, and return the thread."""
    thread = threading.Thread(target=function, daemon=True)
    thread.start()
    return thread


def emit(event_type: str, **fields: Any) -> None:
    """Tell the worker what Codex is doing, by printing one line of JSON."""
    with PRINTING:
        print(json.dumps({"type": event_type, **fields}), flush=True)  # noqa: T201 - this is a program


def main() -> NoReturn:
    """Start the Codex server, and send it the prompt."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--session", help="the thread to resume")
    parser.add_argument("--allow", action="append", default=[], help="a kind of approval that is given")
    split = sys.argv.index("--")
    turn = CodexTurn(parser.parse_args(sys.argv[1:split]), sys.argv[split + 1 :])
    code = turn.run(sys.stdin.buffer.read().decode())
    with PRINTING:
        os._exit(code)  # The supervisor terminates any remaining processes.


if __name__ == "__main__":
    main()
