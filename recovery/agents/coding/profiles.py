"""Profiles of the supported coding agents, which describe how to start each agent and how to read its outcome.

The outcome is read from the events that the agent prints. Exit codes are unreliable, because an interrupted agent may
exit with 0.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from recovery.agents.reports import (
    Event,
    Report,
    events,
    read_claude,
    read_codex,
    read_grok,
    saved_cost_of_claude,
    tokens,
)

__all__ = ["PROFILES", "Profile", "Report", "events", "tokens"]

Server = Mapping[str, Any]
"""The launch configuration of the `recovery mcp` server, with the keys `command`, `args` and `env`."""
STOPS: Final = {
    "refusal": "has refused the task",
    "max_tokens": "has reached its limit of tokens",
    "max_turn_requests": "has reached its limit of requests in one turn",
    "cancelled": "has cancelled its turn",
}


@dataclass(frozen=True, slots=True)
class Profile:
    """Describes how to run one kind of coding agent, and how to interpret its output.

    - `start`, `resume`: command line templates, with placeholders for the `{session}` id and the user's `{arguments}`
    - `no_session`: the error phrases that the agent prints if a session does not exist
    - `not_signed_in`: the error phrases that it prints if the user is not signed in
    - `limit_reached`: the error phrases that it prints if the account has reached its usage limit
    """

    start: tuple[str, ...]
    resume: tuple[str, ...]
    chooses_session: bool
    """Whether the agent generates its own session id. If not, the worker generates one."""
    read: Callable[[Sequence[Event]], Report]
    no_session: tuple[str, ...]
    not_signed_in: tuple[str, ...]
    limit_reached: tuple[str, ...]
    tools: Callable[[Server], Sequence[str]]
    """A function that returns the agent arguments for loading the `recovery mcp` tools and allowing their use."""
    setup: str | None = None
    """A one-time command that the user must run if the agent loads MCP servers only from its own configuration."""
    unreachable: tuple[str, ...] = ()
    """The error phrases that the agent prints when its model does not respond and there is no HTTP status."""
    cancel_seconds: float = 0.0
    """How long the agent gets to cancel its turn after SIGTERM, before its subprocesses are terminated too."""
    budget_option: str | None = None
    """The agent's command line option that limits the cost of a run, in US dollars."""
    saved_cost: Callable[[str], float | None] = lambda _: None
    """A function that reads a session's cost from the agent's own files, for runs that did not report a cost."""
    no_access: tuple[str, ...] = ()
    """The error phrases that the agent prints if the model does not exist or is not in the account's plan."""
    no_key: tuple[str, ...] = ()
    """The error phrases that the agent prints if the environment variable for its API key is not set."""
    stops: Mapping[str, str] = field(default_factory=lambda: STOPS)
    """Maps each stop reason of an unsuccessful turn to the phrase that describes it in the error message."""
    tested: tuple[str, ...] = ()
    """The agent versions that have passed the `make hosts` tests."""
    applies_new_arguments: bool = False
    """Whether a resumed session is guaranteed to use the current arguments instead of its original ones."""
    attaches_files: bool = False
    """Whether the agent reads a file that its prompt mentions as `@PATH`, without checking its permissions."""
    reports_cost: bool = True
    """False if the agent never reports dollars, so that a budget cannot stop it."""

    def command(self, session: str | None, arguments: Sequence[str], *, resumes: bool) -> list[str]:
        """Return the command line that starts or resumes a session."""
        words: list[str] = []
        for word in self.resume if resumes else self.start:
            if word != VERBATIM or word not in arguments:
                words += arguments if word == "{arguments}" else [word.replace("{session}", session or "")]
        return words


def tools_of_claude(server: Server) -> Sequence[str]:
    """Return the Claude Code arguments that load the `recovery mcp` server and allow its tools."""
    servers = {"mcpServers": {"recovery": dict(server)}}
    return "--mcp-config", json.dumps(servers), "--allowedTools=mcp__recovery"


def tools_of_codex(server: Server) -> Sequence[str]:
    """Return the Codex arguments that load the `recovery mcp` server."""
    environment = ", ".join(f"{name} = {json.dumps(value)}" for name, value in server["env"].items())
    settings = {
        "command": json.dumps(server["command"]),
        "args": json.dumps(server["args"]),
        "env": f"{{{environment}}}",
        # Without this, Codex does not wait for the server to start.
        "required": "true",
    }
    return [word for name, value in settings.items() for word in ("-c", f"mcp_servers.recovery.{name}={value}")]


CLAUDE_EVENTS: Final = ("--output-format", "stream-json", "--verbose")
# Work in a worktree of Claude's own would be neither committed nor checked.
NO_WORKTREE_TOOL: Final = "--disallowedTools=EnterWorktree"
VERBATIM: Final = "--verbatim"
"""Without this option, Grok cuts the middle out of a long prompt. It may be given only once."""
PROFILES: Final[Mapping[str, Profile]] = {
    "claude": Profile(
        start=("claude", "-p", *CLAUDE_EVENTS, "--session-id", "{session}", NO_WORKTREE_TOOL, "{arguments}"),
        resume=("claude", "-p", *CLAUDE_EVENTS, "--resume", "{session}", NO_WORKTREE_TOOL, "{arguments}"),
        chooses_session=False,
        read=read_claude,
        no_session=("No conversation found",),
        not_signed_in=("Not logged in", "Failed to authenticate", "Invalid API key", "OAuth token has expired",
                       "OAuth token revoked", "Login expired"),
        limit_reached=("usage limit", "hour limit", "weekly limit", "session limit", "Opus limit", "Sonnet limit",
                       "spend limit", "(429)", "Credit balance is too low"),
        tools=tools_of_claude,
        attaches_files=True,
        budget_option="--max-budget-usd",
        saved_cost=saved_cost_of_claude,
        tested=("claude 2.1.348", "claude 2.1.358", "claude 2.1.361"),
    ),
    "codex": Profile(
        start=("codex", "exec", "{arguments}", "--json", "--skip-git-repo-check", "-"),
        resume=("codex", "exec", "{arguments}", "--json", "--skip-git-repo-check", "resume", "{session}", "-"),
        chooses_session=True,
        read=read_codex,
        no_session=("no rollout found",),
        not_signed_in=("401 Unauthorized", "Not logged in", "codex login", "sign in again"),
        limit_reached=("usage limit", "429 Too Many Requests", "Quota exceeded", "out of credits", "spend cap",
                       "rate limit exceeded"),
        # "stream disconnected" is omitted, because Codex also prints it for a filtered or overlong answer.
        unreachable=("experiencing high demand", "is at capacity", "error sending request", "stream closed before",
                     "idle timeout waiting for", "error decoding response body", "websocket closed"),
        # For an unknown model, Codex prints only the provider's own error message.
        no_access=("To use Codex with your ChatGPT plan", "does not exist or you do not have access",
                   "The requested model", "model is not supported", "Model not found", "model_not_found"),
        no_key=("Missing environment variable",),
        tools=tools_of_codex,
        reports_cost=False,
        tested=("codex 0.167.0", "codex 0.173.0", "codex 0.177.4", "codex 0.183.0"),
    ),
    "grok": Profile(
        start=("grok", "--output-format", "streaming-json", "--session-id", "{session}", "{arguments}",
               VERBATIM, "--prompt-file", "/dev/stdin"),
        resume=("grok", "--output-format", "streaming-json", "--resume", "{session}", "{arguments}",
                VERBATIM, "--prompt-file", "/dev/stdin"),
        chooses_session=False,
        read=read_grok,
        no_session=("session restore", "not found locally"),
        not_signed_in=("Not signed in", "Unauthorized (401)"),
        limit_reached=("usage limit", "rate limit", "Too Many Requests", "(429)", "out of credits", "spending limit"),
        unreachable=("error sending request",),
        tools=lambda _: ("--allow", "MCPTool(recovery__*)"),
        attaches_files=True,
        setup="grok mcp add recovery -- recovery mcp",
        stops={**STOPS, "cancelled": "has wanted a tool that it may not use. Allow it after `--`"},
        tested=("grok 0.2.111", "grok 1.0.41"),
    ),
}  # fmt: skip
