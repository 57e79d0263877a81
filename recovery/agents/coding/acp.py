"""The profile of any agent that speaks the Agent Client Protocol. `acp_client` is the program that talks to it."""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from recovery.agents.coding.profiles import PROFILES, Profile
from recovery.agents.reports import read_acp
from recovery.errors import Misconfigured

NAME: Final = "acp"
KINDS: Final = ("read", "edit", "delete", "move", "search", "execute", "think", "fetch", "switch_mode", "other")
"""The protocol's kinds of tools."""
TOOLS_LISTED: Final = "tools-listed"
"""The file in a run's folder by which `recovery mcp` shows that the agent has asked for its tools."""
CLIENT: Final = (sys.executable, "-P", str(Path(__file__).with_name("acp_client.py")))
PROFILE: Final = Profile(
    start=(*CLIENT, "{arguments}"),
    resume=(*CLIENT, "--session={session}", "{arguments}"),
    chooses_session=True,
    read=read_acp,
    no_session=("The session cannot be loaded",),
    # The protocol has no codes for most of these, and adapters pass on the words of their agents.
    not_signed_in=tuple(text for profile in PROFILES.values() for text in profile.not_signed_in),
    limit_reached=tuple(text for profile in PROFILES.values() for text in profile.limit_reached),
    no_access=tuple(text for profile in PROFILES.values() for text in profile.no_access),
    no_key=tuple(text for profile in PROFILES.values() for text in profile.no_key),
    unreachable=tuple(text for profile in PROFILES.values() for text in profile.unreachable),
    tools=lambda server: ("--server", json.dumps(dict(server)), "--listed", TOOLS_LISTED),
    tested=("claude-agent-acp 0.49.0", "claude-agent-acp 0.101.0", "codex-acp 2.13.0", *PROFILES["grok"].tested),
    cancel_seconds=0.6,  # With the supervisor's own second, this stays below the 2 that a handler has to end.
)


def choose_agent(
    agent: str, arguments: Sequence[str], allow: Sequence[str], mode: str | None
) -> tuple[str, Profile, list[str]]:
    """Return the program that the user has named, its profile, and the arguments for that. Raises Misconfigured."""
    if agent in PROFILES:
        if allow or mode is not None:
            raise Misconfigured(f"--allow and --mode are for --agent acp. Write {agent}'s own options after --.")
        return agent, PROFILES[agent], list(arguments)
    if agent != NAME:
        raise Misconfigured(
            f"The agents are {', '.join(PROFILES)} and {NAME}. For another program, write it after two dashes."
        )
    if not arguments:
        raise Misconfigured("--agent acp needs the agent's command after two dashes, for example: -- grok agent stdio")
    kinds = [kind.strip() for text in ([allow] if isinstance(allow, str) else allow) for kind in text.split(",")]
    if unknown := [kind for kind in kinds if kind not in KINDS]:
        raise Misconfigured(f"--allow {unknown[0]!r} is not a kind of tool. The kinds are {', '.join(KINDS)}.")
    if find_spec("acp") is None:
        raise Misconfigured("--agent acp needs two libraries: pip install agent-client-protocol mcp")
    options = [f"--allow={kind}" for kind in kinds] + ([] if mode is None else [f"--mode={mode}"])
    return arguments[0], PROFILE, [*options, "--", *arguments]
