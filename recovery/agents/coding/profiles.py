"""The coding agents that a worker can start: how each begins and resumes a session, and how it says that it has ended.

Exit codes say little: an agent that was interrupted may exit with 0. So the events that it prints are read.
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
"""How to start the server of our tools: `command`, `args` and `env`."""
STOPS: Final = {
    "refusal": "has refused the task",
    "max_tokens": "has reached its limit of tokens",
    "max_turn_requests": "has reached its limit of requests in one turn",
    "cancelled": "has cancelled its turn",
}


@dataclass(frozen=True, slots=True)
class Profile:
    """One agent. In `start` and `resume`, `{session}` stands for the session id, `{arguments}` for the user's own.

    The texts are what the agent prints when there is no such session, when nobody is signed in, and when its account
    has no allowance left.
    """

    start: tuple[str, ...]
    resume: tuple[str, ...]
    chooses_session: bool
    """Whether the agent makes the session id itself."""
    read: Callable[[Sequence[Event]], Report]
    no_session: tuple[str, ...]
    not_signed_in: tuple[str, ...]
    limit_reached: tuple[str, ...]
    tools: Callable[[Server], Sequence[str]]
    """Returns the arguments that give the agent our tools, and permission to use them."""
    setup: str | None = None
    """What its user has to run once, if it takes tools from its own configuration only."""
    unreachable: tuple[str, ...] = ()
    """What it prints when its model does not answer, and there is no HTTP status."""
    cancel_seconds: float = 0.0
    """How long it gets to cancel its turn after SIGTERM, before the processes that it has started get one too."""
    budget_option: str | None = None
    """The option that limits how many US dollars a run spends."""
    saved_cost: Callable[[str], float | None] = lambda _: None
    """Returns what a session has cost by the agent's own files, for a run that has ended without saying so."""
    no_access: tuple[str, ...] = ()
    """What it prints for a model that does not exist, or is not part of the account's plan."""
    no_key: tuple[str, ...] = ()
    """What it prints when the variable with its key is not set."""
    stops: Mapping[str, str] = field(default_factory=lambda: STOPS)
    """What it has done if its turn ends for one of these reasons."""
    tested: tuple[str, ...] = ()
    """The releases with which `make hosts` has passed."""
    applies_new_arguments: bool = False
    """Whether a resumed session is sure to follow the present arguments, and not those with which it began."""

    def command(self, session: str | None, arguments: Sequence[str], *, resumes: bool) -> list[str]:
        """Return the command line."""
        words: list[str] = []
        for word in self.resume if resumes else self.start:
            words += arguments if word == "{arguments}" else [word.replace("{session}", session or "")]
        return words


def tools_of_claude(server: Server) -> Sequence[str]:
    """As texts in the command line. The user may give `--allowedTools` too, and only the last one would count."""
    settings = {"permissions": {"allow": ["mcp__recovery"]}}
    servers = {"mcpServers": {"recovery": dict(server)}}
    return "--mcp-config", json.dumps(servers), "--settings", json.dumps(settings)


def tools_of_codex(server: Server) -> Sequence[str]:
    """As settings. Without `required`, it does not wait until the server is there."""
    environment = ", ".join(f"{name} = {json.dumps(value)}" for name, value in server["env"].items())
    settings = {
        "command": json.dumps(server["command"]),
        "args": json.dumps(server["args"]),
        "env": f"{{{environment}}}",
        "required": "true",
    }
    return [word for name, value in settings.items() for word in ("-c", f"mcp_servers.recovery.{name}={value}")]


CLAUDE_EVENTS: Final = ("--output-format", "stream-json", "--verbose")
PROFILES: Final[Mapping[str, Profile]] = {
    "claude": Profile(
        start=("claude", "-p", *CLAUDE_EVENTS, "--session-id", "{session}", "{arguments}"),
        resume=("claude", "-p", *CLAUDE_EVENTS, "--resume", "{session}", "{arguments}"),
        chooses_session=False,
        read=read_claude,
        no_session=("No conversation found",),
        not_signed_in=("Not logged in", "Failed to authenticate", "Invalid API key", "OAuth token has expired",
                       "OAuth token revoked", "Login expired"),
        limit_reached=("usage limit", "hour limit", "weekly limit", "session limit", "Opus limit", "Sonnet limit",
                       "spend limit", "(429)", "Credit balance is too low"),
        tools=tools_of_claude,
        budget_option="--max-budget-usd",
        saved_cost=saved_cost_of_claude,
        tested=("claude 2.1.348", "claude 2.1.358"),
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
        # Not "stream disconnected", with which it also reports an answer that was filtered or too long.
        unreachable=("experiencing high demand", "is at capacity", "error sending request", "stream closed before",
                     "idle timeout waiting for", "error decoding response body", "websocket closed"),
        # Of an unknown model, it prints only the provider's own sentence.
        no_access=("To use Codex with your ChatGPT plan", "does not exist or you do not have access",
                   "The requested model", "model is not supported", "Model not found", "model_not_found"),
        no_key=("Missing environment variable",),
        tools=tools_of_codex,
        tested=("codex 0.167.0", "codex 0.177.3"),
    ),
    "grok": Profile(
        start=("grok", "--output-format", "streaming-json", "--session-id", "{session}", "{arguments}",
               "--prompt-file", "/dev/stdin"),
        resume=("grok", "--output-format", "streaming-json", "--resume", "{session}", "{arguments}",
                "--prompt-file", "/dev/stdin"),
        chooses_session=False,
        read=read_grok,
        no_session=("session restore", "not found locally"),
        not_signed_in=("Not signed in", "Unauthorized (401)"),
        limit_reached=("usage limit", "rate limit", "Too Many Requests", "(429)", "out of credits", "spending limit"),
        unreachable=("error sending request",),
        tools=lambda _: ("--allow", "MCPTool(recovery__*)"),
        setup="grok mcp add recovery -- recovery mcp",
        stops={**STOPS, "cancelled": "has wanted a tool that it may not use. Allow it after `--`"},
        tested=("grok 0.2.111", "grok 1.0.41"),
    ),
}  # fmt: skip
